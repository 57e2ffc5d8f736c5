"""The examples of docs/guides/sqs.md, exactly as written. No variable directs a client, so each must name its endpoint."""

# mypy runs without pytest, so it sees no types for its decorators.
# mypy: allow-untyped-decorators

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Cluster
from tools.programs import AWS_CLIS, INSTALLED, SOURCES, message_count, queue_names, run, spring, terraform

GUIDE = (SOURCES / "../../../docs/guides/sqs.md").read_text()
BLOCKS: list[tuple[str, str]] = re.findall(r"^```(\w+)\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
NO_ENDPOINT = dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_SQS", "AWS_REGION"), "")


def blocks(language: str) -> list[str]:
    return [text for found, text in BLOCKS if found == language]


@pytest.fixture
def local(binary: Path, tmp_path: Path) -> Iterator[Cluster]:
    """Has the port of `make run`, and also requires no token."""
    with Cluster(binary, tmp_path / "cluster", nodes=1, settings={"api_auth": "none"}, port=11303) as started:
        yield started


def test_every_example_has_a_test() -> None:
    assert {language for language, _ in BLOCKS} == {"sh", "text", "toml", "python", "js", "properties", "hcl"}


@pytest.mark.parametrize("cli", AWS_CLIS)
def test_commands(local: Cluster, tmp_path: Path, cli: str) -> None:
    [project] = blocks("toml")
    (tmp_path / "project.toml").write_text(project)
    (tmp_path / "trellis").symlink_to(local.binary)
    variables = dict.fromkeys(local.environment(), "") | {"PATH": f"{tmp_path}:{AWS_CLIS[cli]}:{os.environ['PATH']}"}
    variables["AWS_EC2_METADATA_DISABLED"] = "true"
    output = run(local, tmp_path, "sh", "-ec", "".join(blocks("sh")), variables=variables).stdout
    assert output.splitlines()[1] == blocks("text")[0].splitlines()[1]
    assert queue_names(local.client(), "") == {"orders", "orders-dead", "events.fifo", "invoices"}


def test_boto3(local: Cluster, tmp_path: Path) -> None:
    [example] = blocks("python")
    run(local, tmp_path, sys.executable, "-c", example, variables=NO_ENDPOINT)
    assert message_count(local.client(), "orders") == 1


def test_sqs_consumer(local: Cluster, tmp_path: Path) -> None:
    sqs = local.client()
    sqs.send_message(QueueUrl=sqs.create_queue(QueueName="orders")["QueueUrl"], MessageBody="hello")
    [example] = blocks("js")
    program = example + 'consumer.on("message_processed", () => process.exit());'
    variables = NO_ENDPOINT | {"NODE_PATH": str(INSTALLED / "node/node_modules")}
    assert run(local, tmp_path, "node", "-e", program, variables=variables, timeout=60).stdout == "hello\n"
    assert message_count(sqs, "orders") == 0


def test_spring(local: Cluster, tmp_path: Path) -> None:
    [example] = blocks("properties")
    (tmp_path / "guide.properties").write_text(example)
    spring(local, tmp_path, NO_ENDPOINT, "--spring.config.location=file:guide.properties", "--check.prefix=guide")
    assert queue_names(local.client(), "guide")


def test_terraform(local: Cluster, tmp_path: Path) -> None:
    (tmp_path / "main.tf").write_text("".join(blocks("hcl")))
    terraform(local, tmp_path, NO_ENDPOINT, "init")
    terraform(local, tmp_path, NO_ENDPOINT, "apply", "-auto-approve")
    assert queue_names(local.client(), "") == {"orders"}
