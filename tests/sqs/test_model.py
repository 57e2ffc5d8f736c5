"""The protocol as a whole: coverage of botocore's service model, and requests that boto3 does not send."""

import importlib
from pathlib import Path

import botocore.session
import pytest

from harness import ACCOUNT
from helpers import INVALID, MIB, MISSING, Queue, call

MODEL = botocore.session.get_session().get_service_model("sqs")


def marked(kind: str) -> set[str]:
    """Reads the modules, not the session's tests, so that the result does not depend on which tests are selected."""
    modules = [importlib.import_module(path.stem) for path in Path(__file__).parent.glob("test_*.py")]
    tests = [value for module in modules for name, value in vars(module).items() if name.startswith("test_")]
    return {action for test in tests for mark in getattr(test, "pytestmark", []) if mark.name == kind for action in mark.args}


def test_every_action_has_a_test_of_its_success_or_refusal():
    assert marked("succeeds") | marked("unsupported") == set(MODEL.operation_names)


def test_every_action_has_a_test_of_its_errors():
    assert marked("fails") == set(MODEL.operation_names)


def test_every_queue_attribute_of_the_model_can_be_read(sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo")
    names = MODEL.shape_for("QueueAttributeName").enum
    found = sqs.get_queue_attributes(QueueUrl=queue.url, AttributeNames=[name for name in names if name != "All"])["Attributes"]
    assert found == queue.attributes()
    assert set(found) <= set(names)


@pytest.mark.parametrize("action", sorted(set(MODEL.operation_names) - {"AddPermission", "RemovePermission", "ListQueues"}))
def test_required_members_are_required(cluster, action):
    assert call(cluster, action, {}).error == (400, MISSING)


@pytest.mark.parametrize(
    ("action", "members"),
    [
        ("SendMessage", {"MessageBody": "body"}),
        ("SendMessageBatch", {"Entries": [{"Id": "a", "MessageBody": "body"}]}),
        ("ReceiveMessage", {}),
        ("GetQueueAttributes", {}),
        ("PurgeQueue", {}),
        ("DeleteQueue", {}),
    ],
)
def test_an_unknown_member_is_refused_without_effect(cluster, queue, action, members):
    queue.send()
    response = call(cluster, action, {"QueueUrl": queue.url, "Surprise": "1", **members})
    assert response.error == (400, INVALID)
    assert "Surprise" in response.json()["message"]
    assert queue.counts() == (1, 0, 0)


def test_numbered_attribute_names_of_kombu_are_accepted(cluster, queue):
    queue.send()
    counted = call(cluster, "GetQueueAttributes", {"QueueUrl": queue.url, "AttributeName.1": "ApproximateNumberOfMessages"})
    assert counted.json() == {"Attributes": {"ApproximateNumberOfMessages": "1"}}
    # Kombu also posts to the queue's URL instead of the endpoint.
    received = call(cluster, "ReceiveMessage", {"QueueUrl": queue.url, "AttributeName.1": "ApproximateReceiveCount"}, url=queue.url)
    assert received.json()["Messages"][0]["Attributes"] == {"ApproximateReceiveCount": "1"}


def test_empty_collections_are_accepted_and_omitted(cluster, queue, absent):
    empty = {"AttributeNames": [], "MessageAttributeNames": [], "MessageSystemAttributeNames": []}
    assert call(cluster, "ReceiveMessage", {"QueueUrl": queue.url, **empty}).json() == {}
    assert call(cluster, "ListQueueTags", {"QueueUrl": queue.url}).json() == {}
    assert call(cluster, "ListQueues", {"QueueNamePrefix": absent.name}).json() == {}
    attribute = {"DataType": "String", "StringValue": "x", "StringListValues": [], "BinaryListValues": []}
    message = {"MessageBody": "body", "MessageAttributes": {"a": attribute}, "MessageSystemAttributes": {}}
    assert call(cluster, "SendMessage", {"QueueUrl": queue.url, **message}).status == 200


def test_the_format_of_responses(cluster, absent):
    error, success = call(cluster, "GetQueueUrl", {"QueueName": absent.name}), call(cluster, "ListQueues", {})
    assert (error.status, success.status) == (400, 200)
    assert error.json()["__type"] == "com.amazonaws.sqs#QueueDoesNotExist"
    assert error.headers["x-amzn-query-error"] == "AWS.SimpleQueueService.NonExistentQueue;Sender"
    # Spring Cloud AWS does not create a missing queue if this header has a qualified name.
    assert "X-Amzn-ErrorType" not in error.headers
    assert error.headers["Content-Type"] == success.headers["Content-Type"] == "application/x-amz-json-1.0"
    assert len({error.headers["x-amzn-RequestId"], success.headers["x-amzn-RequestId"]} - {None}) == 2


def test_an_unknown_action_is_refused(cluster):
    assert call(cluster, "Publish", {}).error == (400, "InvalidAction")


@pytest.mark.parametrize("body", [b"{", b"[]", b"\xff", b'{"MaxResults": "ten"}', b"{} {}"])
def test_malformed_json_is_refused(cluster, body):
    assert call(cluster, "ListQueues", body).error == (400, "SerializationException")


def test_a_body_with_an_unpaired_surrogate_is_refused(cluster, queue):
    assert call(cluster, "SendMessage", {"QueueUrl": queue.url, "MessageBody": "a\ud800b"}).error == (400, "InvalidMessageContents")


def test_a_batch_at_the_size_limit_fits_in_a_request_when_fully_escaped(cluster, queue):
    body = b'{"QueueUrl": "%s", "Entries": [{"Id": "a", "MessageBody": "%s"}]}' % (queue.url.encode(), b"\\u003c" * MIB)
    assert call(cluster, "SendMessageBatch", body).json()["Failed"] == []
    assert queue.receive_one()["Body"] == "<" * MIB


def test_a_null_member_is_absent(cluster, queue):
    attribute = {"DataType": "String", "StringValue": "x", "BinaryValue": None, "StringListValues": None}
    message = {"MessageBody": "body", "MessageAttributes": {"a": attribute, "b": None}, "MessageSystemAttributes": None}
    assert call(cluster, "SendMessage", {"QueueUrl": queue.url, **message}).status == 200
    received = call(cluster, "ReceiveMessage", {"QueueUrl": queue.url, "AttributeNames": None, "MessageAttributeNames": ["All"]})
    assert list(received.json()["Messages"][0]["MessageAttributes"]) == ["a"]
    assert call(cluster, "SendMessage", {"QueueUrl": queue.url, "MessageBody": None}).error == (400, MISSING)


@pytest.mark.parametrize("path", ["/queue/{}", "/{}", f"/prefix/{ACCOUNT}/{{}}"])
def test_a_client_may_post_to_a_queue_url_of_any_form(cluster, queue, path):
    url = cluster.endpoint + path.format(queue.name)
    assert call(cluster, "SendMessage", {"QueueUrl": url, "MessageBody": "body"}, url=url).status == 200
    assert (
        call(cluster, "SendMessage", {"QueueUrl": url + "x", "MessageBody": "body"}, url=url)
        .json()["__type"]
        .endswith("#QueueDoesNotExist")
    )
    assert queue.counts() == (1, 0, 0)


def test_queue_urls_use_the_host_and_scheme_that_the_client_used(cluster, queue):
    headers = {"Host": "queues.test", "X-Forwarded-Proto": "https"}
    response = call(cluster, "GetQueueUrl", {"QueueName": queue.name}, headers=headers)
    assert response.json() == {"QueueUrl": f"https://queues.test/{ACCOUNT}/{queue.name}"}
