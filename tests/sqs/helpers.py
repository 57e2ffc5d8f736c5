"""Shorthands for queues, expected errors, and requests that boto3 cannot send."""

import http.client
import json
import urllib.parse
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from harness import ACCOUNT, PROTOCOL, REGION, Client, Cluster, Key, wait_for

Json = dict[str, Any]

MIB = 1 << 20
INVALID = "InvalidParameterValue"
MISSING = "MissingParameter"

_LEGACY = "AWS.SimpleQueueService."
# The exception classes of botocore's model that Trellis uses, with the code that AWS sends for each.
_MODELLED = {
    "BatchEntryIdsNotDistinct": _LEGACY + "BatchEntryIdsNotDistinct",
    "BatchRequestTooLong": _LEGACY + "BatchRequestTooLong",
    "EmptyBatchRequest": _LEGACY + "EmptyBatchRequest",
    "InvalidAttributeName": "InvalidAttributeName",
    "InvalidAttributeValue": "InvalidAttributeValue",
    "InvalidBatchEntryId": _LEGACY + "InvalidBatchEntryId",
    "InvalidMessageContents": "InvalidMessageContents",
    "QueueDoesNotExist": _LEGACY + "NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
    "ReceiptHandleIsInvalid": "ReceiptHandleIsInvalid",
    "ResourceNotFoundException": "ResourceNotFoundException",
    "TooManyEntriesInBatchRequest": _LEGACY + "TooManyEntriesInBatchRequest",
    "UnsupportedOperation": _LEGACY + "UnsupportedOperation",
}
_STATUSES = {"AccessDenied": 403, "InvalidClientTokenId": 403, "SignatureDoesNotMatch": 403, "ResourceNotFoundException": 404}


@contextmanager
def raises(error: str) -> Iterator[None]:
    """`error` is the name of an exception class in the model, or the code of an error that has none."""
    with pytest.raises(ClientError) as caught:
        yield
    response = caught.value.response
    assert response["Error"]["Code"] == _MODELLED.get(error, error), response["Error"]
    has_class = error in _MODELLED and (PROTOCOL, error) != ("query", "InvalidAttributeValue")
    assert type(caught.value).__name__ == (error if has_class else "ClientError")
    assert response["ResponseMetadata"]["HTTPStatusCode"] == _STATUSES.get(error, 400)
    assert response["Error"]["Message"]
    assert response["ResponseMetadata"]["RequestId"]


def bodies(messages: list[Json]) -> list[str]:
    return [message["Body"] for message in messages]


def failures(batch_result: Json) -> dict[str, str]:
    assert all(entry["SenderFault"] and entry["Message"] for entry in batch_result["Failed"])
    return {entry["Id"]: entry["Code"] for entry in batch_result["Failed"]}


def string(value: str) -> Json:
    return {"DataType": "String", "StringValue": value}


class Queue:
    """A queue by name. It need not exist."""

    def __init__(self, sqs: Client, name: str) -> None:
        self.sqs = sqs
        self.name = name
        self.url = f"{sqs.meta.endpoint_url}/{ACCOUNT}/{name}"
        self.arn = f"arn:aws:sqs:{REGION}:{ACCOUNT}:{name}"

    @classmethod
    def create(cls, sqs: Client, name: str, **attributes: object) -> Queue:
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        sqs.create_queue(QueueName=name, Attributes={key: str(value) for key, value in attributes.items()})
        return cls(sqs, name)

    def as_target(self, receive_count: int | str = 1) -> str:
        """A RedrivePolicy that names this queue."""
        return json.dumps({"deadLetterTargetArn": self.arn, "maxReceiveCount": receive_count})

    def set(self, **attributes: object) -> None:
        self.sqs.set_queue_attributes(QueueUrl=self.url, Attributes={key: str(value) for key, value in attributes.items()})

    def attributes(self) -> dict[str, str]:
        return dict(self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["All"])["Attributes"])

    def counts(self) -> tuple[int, ...]:
        """The numbers of visible, in-flight and delayed messages."""
        attributes = self.attributes()
        return tuple(int(attributes[f"ApproximateNumberOfMessages{suffix}"]) for suffix in ("", "NotVisible", "Delayed"))

    def wait_for_counts(self, *counts: int) -> None:
        wait_for(f"the counts {counts} in {self.name}", lambda: self.counts() == counts)

    def send(self, body: str = "body", **parameters: object) -> Json:
        return dict(self.sqs.send_message(QueueUrl=self.url, MessageBody=body, **parameters))

    def send_all(self, texts: list[str], **parameters: object) -> None:
        for start in range(0, len(texts), 10):
            entries = [{"Id": str(i), "MessageBody": text, **parameters} for i, text in enumerate(texts[start : start + 10])]
            assert self.sqs.send_message_batch(QueueUrl=self.url, Entries=entries)["Failed"] == []

    def receive(self, count: int = 10, **parameters: object) -> list[Json]:
        parameters = {"MessageSystemAttributeNames": ["All"], "MessageAttributeNames": ["All"], **parameters}
        return list(self.sqs.receive_message(QueueUrl=self.url, MaxNumberOfMessages=count, **parameters).get("Messages", []))

    def receive_one(self, **parameters: object) -> Json:
        [message] = self.receive(1, WaitTimeSeconds=20, **parameters)
        return message

    def delete(self, message: Json) -> None:
        self.sqs.delete_message(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"])

    def change_visibility(self, message: Json, seconds: int) -> None:
        self.sqs.change_message_visibility(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)

    def drain(self) -> list[Json]:
        """Receives and deletes all visible messages."""
        drained: list[Json] = []
        while messages := self.receive():
            entries = [{"Id": str(i), "ReceiptHandle": message["ReceiptHandle"]} for i, message in enumerate(messages)]
            assert self.sqs.delete_message_batch(QueueUrl=self.url, Entries=entries)["Failed"] == []
            drained += messages
        return drained


def unique_name() -> str:
    return f"q{uuid.uuid4().hex[:12]}"


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Json:
        return dict(json.loads(self.body))

    @property
    def error(self) -> tuple[int, str]:
        return self.status, self.headers.get("x-amzn-query-error", "").partition(";")[0]


def send_http(method: str, url: str, headers: dict[str, str], body: bytes = b"") -> Response:
    parts = urllib.parse.urlsplit(url)
    with closing(http.client.HTTPConnection(parts.netloc, timeout=60)) as connection:
        connection.request(method, url.removeprefix(f"http://{parts.netloc}") or "/", body, headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def json_headers(action: str) -> dict[str, str]:
    return {"Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": f"AmazonSQS.{action}"}


def sign(key: Key, url: str, headers: dict[str, str], body: bytes, service: str = "sqs") -> dict[str, str]:
    request = AWSRequest("POST", url, headers, body)
    SigV4Auth(Credentials(key.id, key.secret), service, REGION).add_auth(request)
    return dict(request.headers.items())


def call(cluster: Cluster, action: str, request: Json | bytes, url: str | None = None, headers: dict[str, str] | None = None) -> Response:
    """Sends a signed request without boto3's validation."""
    url = url or f"{cluster.endpoint}/"
    body = request if isinstance(request, bytes) else json.dumps(request).encode()
    return send_http("POST", url, sign(cluster.key, url, json_headers(action) | (headers or {}), body), body)


def catch_up(cluster: Cluster, queue: Queue) -> None:
    """A node sends and receives with the settings that it has applied. Reading them makes it apply the latest ones."""
    for node in cluster.nodes:
        assert call(cluster, "GetQueueAttributes", {"QueueUrl": queue.url}, url=f"{node.api}/").status == 200


def long_polls(cluster: Cluster, queue: Queue) -> int:
    view = send_http("GET", f"{cluster.endpoint}/v1/queues/{queue.name}", {"Authorization": f"Bearer {cluster.admin_token}"})
    return int(view.json()["waiting"])


def wait_for_long_poll(cluster: Cluster, queue: Queue) -> None:
    wait_for(f"a long poll on {queue.name}", lambda: long_polls(cluster, queue))
