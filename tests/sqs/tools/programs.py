"""Runs the installed clients, and reads the state that they leave."""

import os
import subprocess
from pathlib import Path

from harness import Client, Cluster

SOURCES = Path(__file__).parent
INSTALLED = Path(os.environ["BUILD_CACHE"]) / "sqs-tools"


def run(
    cluster: Cluster,
    home: Path,
    *command: str | Path,
    variables: dict[str, str] | None = None,
    status: int = 0,
    timeout: float = 180,
) -> subprocess.CompletedProcess[str]:
    """Only PATH is inherited, so the user's own settings and credentials never reach a client."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(home), "LANG": "C.UTF-8", **cluster.environment(), **(variables or {})}
    result = subprocess.run(
        command, cwd=home, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert result.returncode == status, f"exit status {result.returncode}, expected {status}:\n{result.stdout}{result.stderr}"
    return result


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
