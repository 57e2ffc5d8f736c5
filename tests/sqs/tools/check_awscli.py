"""The AWS CLI in version 2, and the distribution's AWS CLI and boto3."""

# mypy runs without pytest, so it sees no types for its decorators.
# mypy: allow-untyped-decorators

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from harness import ACCOUNT, Client, Cluster, wait_for
from tools.programs import AWS_CLIS, message_count, queue_names, run

SERVICE_ERROR = 254


@dataclass
class Aws:
    cluster: Cluster
    home: Path
    program: Path

    def __call__(self, *arguments: str) -> Any:
        return json.loads(run(self.cluster, self.home, *self._command(arguments)).stdout or "{}")

    def error(self, *arguments: str, **variables: str) -> str:
        return run(self.cluster, self.home, *self._command(arguments), variables=variables, status=SERVICE_ERROR).stderr

    def _command(self, arguments: tuple[str, ...]) -> list[str]:
        return [str(self.program), f"--endpoint-url={self.cluster.endpoint}", "sqs", *arguments]


@pytest.fixture(params=["version-2", "distribution"])
def aws(cluster: Cluster, tmp_path: Path, request: pytest.FixtureRequest) -> Aws:
    if request.param not in AWS_CLIS:
        pytest.skip("this distribution has no package awscli")
    return Aws(cluster, tmp_path, AWS_CLIS[request.param] / "aws")


def test_message_life_cycle(aws: Aws, cluster: Cluster, sqs: Client, name: str) -> None:
    url = aws("create-queue", f"--queue-name={name}", "--attributes=VisibilityTimeout=300")["QueueUrl"]
    assert url == f"{cluster.endpoint}/{ACCOUNT}/{name}"
    assert aws("list-queues", f"--queue-name-prefix={name}")["QueueUrls"] == [url]

    queue = f"--queue-url={url}"
    attributes = {"tenant": {"DataType": "String", "StringValue": "grün"}}
    sent = aws("send-message", queue, "--message-body=héllo 世界", f"--message-attributes={json.dumps(attributes)}")
    [message] = aws("receive-message", queue, "--wait-time-seconds=20", "--message-attribute-names=All")["Messages"]
    assert (message["MessageId"], message["Body"], message["MessageAttributes"]) == (sent["MessageId"], "héllo 世界", attributes)

    aws("delete-message", queue, f"--receipt-handle={message['ReceiptHandle']}")
    assert message_count(sqs, name) == 0


def test_purge_and_delete_queue(aws: Aws, sqs: Client, name: str) -> None:
    queue = f"--queue-url={sqs.create_queue(QueueName=name)['QueueUrl']}"
    aws("send-message-batch", queue, "--entries", "Id=a,MessageBody=now", "Id=b,MessageBody=later,DelaySeconds=900")
    assert message_count(sqs, name) == 2

    aws("purge-queue", queue)
    wait_for("an empty queue", lambda: message_count(sqs, name) == 0)
    assert aws("receive-message", queue) == {}

    aws("delete-queue", queue)
    assert queue_names(sqs, name) == set()


def test_missing_queue(aws: Aws, name: str) -> None:
    assert "(AWS.SimpleQueueService.NonExistentQueue)" in aws.error("get-queue-url", f"--queue-name={name}")


def test_wrong_secret(aws: Aws) -> None:
    assert "(SignatureDoesNotMatch)" in aws.error("list-queues", AWS_SECRET_ACCESS_KEY="wrong")


def test_the_distributions_boto3(cluster: Cluster, sqs: Client, name: str, tmp_path: Path) -> None:
    program = """
import sys, boto3
queue = boto3.resource("sqs", endpoint_url=sys.argv[1]).create_queue(QueueName=sys.argv[2])
attributes = {"bytes": {"DataType": "Binary", "BinaryValue": b"\\0\\xff"}}
queue.send_messages(Entries=[{"Id": "a", "MessageBody": "<é>\\r", "MessageAttributes": attributes}])
[message] = queue.receive_messages(MessageAttributeNames=["All"], WaitTimeSeconds=20)
assert (message.body, message.message_attributes) == ("<é>\\r", attributes)
message.change_visibility(VisibilityTimeout=600)
message.delete()
"""
    run(cluster, tmp_path, "/usr/bin/python3", "-c", program, cluster.endpoint, name)
    assert message_count(sqs, name) == 0
