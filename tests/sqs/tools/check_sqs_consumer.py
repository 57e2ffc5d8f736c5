"""sqs-consumer on the AWS SDK for JavaScript. The scenarios and their assertions are in node/scenarios.cjs."""

# mypy runs without pytest, so it sees no types for its decorators.
# mypy: allow-untyped-decorators

import json
from pathlib import Path

import pytest

from harness import Client, Cluster
from tools.programs import INSTALLED, SOURCES, attributes, message_count, run


def run_scenario(cluster: Cluster, home: Path, scenario: str, *urls: str) -> None:
    variables = {"NODE_PATH": str(INSTALLED / "node/node_modules")}
    run(cluster, home, "node", SOURCES / "node/scenarios.cjs", cluster.endpoint, scenario, *urls, variables=variables, timeout=90)


def create(sqs: Client, name: str, **settings: str) -> str:
    fifo = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
    return str(sqs.create_queue(QueueName=name, Attributes=settings | fifo)["QueueUrl"])


@pytest.mark.parametrize(
    ("scenario", "suffix"), [("standard", ""), ("batches", ""), ("fifo", ".fifo"), ("heartbeat", ""), ("batchHeartbeat", "")]
)
def test_consumer(cluster: Cluster, sqs: Client, name: str, tmp_path: Path, scenario: str, suffix: str) -> None:
    run_scenario(cluster, tmp_path, scenario, create(sqs, name + suffix))
    assert message_count(sqs, name + suffix) == 0


@pytest.mark.parametrize("suffix", ["", ".fifo"], ids=["standard", "fifo"])
@pytest.mark.parametrize("scenario", ["failure", "failureByTimeout"])
def test_dead_letter_queue(cluster: Cluster, sqs: Client, name: str, tmp_path: Path, scenario: str, suffix: str) -> None:
    source, dead = name + suffix, f"{name}-dead{suffix}"
    dead_url = create(sqs, dead)
    policy = {"deadLetterTargetArn": attributes(sqs, dead)["QueueArn"], "maxReceiveCount": 3}
    run_scenario(cluster, tmp_path, scenario, create(sqs, source, RedrivePolicy=json.dumps(policy)), dead_url)
    assert (message_count(sqs, source), message_count(sqs, dead)) == (0, 0)
