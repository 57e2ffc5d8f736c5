"""Clients of Trellis's other protocols, and the SQS steps that tests across protocols share."""

import http.client
import json
import socket
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from harness import ACCOUNT, REGION, Client, Cluster, wait_for

Json = dict[str, Any]

MIB = 1024 * 1024
ATTRIBUTES: Json = {
    "text": {"DataType": "String", "StringValue": 'grüß "dich"\r\n'},
    "number": {"DataType": "Number.int", "StringValue": "42"},
    "bytes": {"DataType": "Binary", "BinaryValue": b"\x00\xff\r\n"},
}
ATTRIBUTES_IN_V1: Json = {
    "text": {"type": "String", "value": 'grüß "dich"\r\n'},
    "number": {"type": "Number.int", "value": "42"},
    "bytes": {"type": "Binary", "value": "AP8NCg=="},
}


class Beanstalk:
    """A beanstalkd connection that uses and watches one tube."""

    def __init__(self, address: tuple[str, int], tube: str) -> None:
        self._socket = socket.create_connection(address, timeout=30)
        self._reader = self._socket.makefile("rb")
        assert self.command(f"use {tube}") == f"USING {tube}"
        assert self.command(f"watch {tube}") == "WATCHING 2"
        assert self.command("ignore default") == "WATCHING 1"

    def __enter__(self) -> Beanstalk:
        return self

    def __exit__(self, *_: object) -> None:
        self._reader.close()
        self._socket.close()

    def command(self, line: str, data: bytes = b"") -> str:
        self._socket.sendall(line.encode() + b"\r\n" + data)
        return self._reader.readline().decode().removesuffix("\r\n")

    def put(self, body: bytes) -> int:
        reply = self.command(f"put 1024 0 60 {len(body)}", body + b"\r\n")
        assert reply.startswith("INSERTED "), reply
        return int(reply.split()[1])

    def job(self, line: str) -> tuple[int, bytes]:
        """Sends a command that returns a job, and returns its ID and body."""
        reply = self.command(line)
        assert reply.startswith(("RESERVED ", "FOUND ")), f"{line}: {reply}"
        _, job, size = reply.split()
        body = self._reader.read(int(size))
        assert self._reader.read(2) == b"\r\n", f"{line}: the body is longer than announced"
        return int(job), body


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


def request(method: str, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Response:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=30)
    try:
        connection.request(method, url.removeprefix(f"http://{parts.netloc}"), body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
    finally:
        connection.close()


def v1(cluster: Cluster, method: str, path: str, body: Json | None = None, status: int = 200) -> Any:
    """Calls the native HTTP API with the admin token, and checks the status."""
    data = None if body is None else json.dumps(body).encode()
    response = request(method, f"{cluster.endpoint}/v1{path}", data, {"Authorization": f"Bearer {cluster.admin_token}"})
    assert response.status == status, f"{method} {path}: {response.status} {response.body[:500]!r}"
    return response.json() if response.body else None


def arn(name: str) -> str:
    return f"arn:aws:sqs:{REGION}:{ACCOUNT}:{name}"


def create(sqs: Client, name: str, **attributes: str) -> str:
    """Creates a queue, which is FIFO if its name says so, and returns its URL."""
    if name.endswith(".fifo"):
        attributes["FifoQueue"] = "true"
    return str(sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"])


def redrive_policy(dead_letter_queue: str, receives: int = 1) -> str:
    return json.dumps({"deadLetterTargetArn": arn(dead_letter_queue), "maxReceiveCount": receives})


def send_all(sqs: Client, url: str, bodies: list[str], **members: Any) -> None:
    for start in range(0, len(bodies), 10):
        entries = [{"Id": str(i), "MessageBody": body, **members} for i, body in enumerate(bodies[start : start + 10])]
        assert not sqs.send_message_batch(QueueUrl=url, Entries=entries).get("Failed")


def receive(sqs: Client, url: str, count: int = 1, **members: Any) -> list[Json]:
    """Receives exactly `count` messages with all their attributes, and leaves them in flight."""
    messages: list[Json] = []
    members = {"MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"], "WaitTimeSeconds": 20, **members}
    while len(messages) < count:
        response = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=min(10, count - len(messages)), **members)
        assert "Messages" in response, f"received {len(messages)} of {count} messages from {url}"
        messages += response["Messages"]
    return messages


def depth(sqs: Client, url: str) -> int:
    """The number of messages in all states."""
    names = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible", "Delayed")]
    return sum(map(int, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"].values()))


def latest_task(sqs: Client, source: str) -> Json:
    task: Json = sqs.list_message_move_tasks(SourceArn=arn(source))["Results"][0]
    return task


def finished_task(sqs: Client, source: str) -> Json:
    return wait_for("the end of the move task", lambda: task if (task := latest_task(sqs, source))["Status"] != "RUNNING" else None, 60)


def status_and_code(error: Any) -> tuple[int, str]:
    """Of a botocore `ClientError`."""
    return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]
