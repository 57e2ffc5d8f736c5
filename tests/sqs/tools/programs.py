"""Runs the installed clients, and reads the state that they leave."""

import os
import subprocess
from pathlib import Path

from harness import Client, Cluster

SOURCES = Path(__file__).parent
INSTALLED = Path(os.environ["BUILD_CACHE"]) / "sqs-tools"

# The directory of each AWS CLI.
AWS_CLIS = {"version-2": INSTALLED / "awscli/bin", "version-1": INSTALLED / "awscli_1/bin"}
# The one of Debian 12 speaks the Query protocol. Ubuntu 24.04 has none.
if Path("/usr/bin/aws").exists():
    AWS_CLIS["distribution"] = Path("/usr/bin")


def run(
    cluster: Cluster,
    home: Path,
    *command: str | Path,
    variables: dict[str, str] | None = None,
    status: int = 0,
    timeout: float = 180,
) -> subprocess.CompletedProcess[str]:
    """Only PATH is inherited, so the user's own settings and credentials never reach a client. An empty value removes a variable."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "LANG": "C.UTF-8", **cluster.environment(), **(variables or {})}
    environment = {name: value for name, value in environment.items() if value}
    result = subprocess.run(
        command, cwd=home, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert result.returncode == status, f"exit status {result.returncode}, expected {status}:\n{result.stdout}{result.stderr}"
    return result


def terraform(cluster: Cluster, home: Path, variables: dict[str, str], *arguments: str) -> str:
    # With a mirror as its only installation method, Terraform contacts no registry.
    settings = home / "terraform.rc"
    settings.write_text(f'provider_installation {{\n  filesystem_mirror {{\n    path = "{INSTALLED}/terraform/plugins"\n  }}\n}}\n')
    variables = variables | {"CHECKPOINT_DISABLE": "1", "TF_CLI_CONFIG_FILE": str(settings)}
    command = (f"{INSTALLED}/terraform/bin/terraform", *arguments, "-no-color", "-input=false")
    return run(cluster, home, *command, variables=variables, timeout=600).stdout


def spring(cluster: Cluster, home: Path, variables: dict[str, str], *arguments: str) -> str:
    class_path = f"{INSTALLED}/spring/classes:{INSTALLED}/spring/lib/*"
    # The JVM ignores HOME. Without its optimizing compiler, a short run needs less processor time.
    java = ("java", f"-Duser.home={home}", "-XX:TieredStopAtLevel=1", "-cp", class_path)
    return run(cluster, home, *java, "check.Scenarios", *arguments, variables=variables).stdout


def attributes(sqs: Client, name: str) -> dict[str, str]:
    return dict(sqs.get_queue_attributes(QueueUrl=queue_url(sqs, name), AttributeNames=["All"])["Attributes"])


def queue_url(sqs: Client, name: str) -> str:
    return str(sqs.get_queue_url(QueueName=name)["QueueUrl"])


def queue_names(sqs: Client, prefix: str) -> set[str]:
    return {url.rpartition("/")[2] for url in sqs.list_queues(QueueNamePrefix=prefix).get("QueueUrls", [])}


def message_count(sqs: Client, name: str) -> int:
    """Includes messages that are in flight or delayed."""
    found = attributes(sqs, name)
    return sum(int(found[f"ApproximateNumberOfMessages{state}"]) for state in ("", "NotVisible", "Delayed"))
