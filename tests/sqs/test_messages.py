"""Sending, receiving and deleting messages of standard queues."""

import hashlib
import json
import struct
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from harness import ACCOUNT, wait_for
from helpers import (
    INVALID,
    MIB,
    MISSING,
    Json,
    Queue,
    bodies,
    call,
    catch_up,
    failures,
    json_headers,
    long_polls,
    raises,
    sign,
    string,
    wait_for_long_poll,
)

TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1"
ATTRIBUTES = {
    "text": string("grüße 🌍"),
    "Zebra": {"DataType": "String.custom", "StringValue": "sorts before lowercase"},
    "order.count": {"DataType": "Number", "StringValue": "-12.5"},
    "order.image": {"DataType": "Binary.png", "BinaryValue": bytes(range(256))},
}
BATCH_ENTRIES = {
    "send_message_batch": {"MessageBody": "body"},
    "delete_message_batch": {"ReceiptHandle": "handle"},
    "change_message_visibility_batch": {"ReceiptHandle": "handle", "VisibilityTimeout": 1},
}


def md5(text: str) -> str:
    return hashlib.md5(text.encode()).hexdigest()


def md5_of_attributes(attributes: Json) -> str:
    """Follows "Calculating the MD5 message digest for message attributes" in the SQS Developer Guide."""

    def prefixed(data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + data

    digest = hashlib.md5()
    for name, value in sorted(attributes.items()):
        digest.update(prefixed(name.encode()) + prefixed(value["DataType"].encode()))
        if "BinaryValue" in value:
            digest.update(b"\x02" + prefixed(value["BinaryValue"]))
        else:
            digest.update(b"\x01" + prefixed(value["StringValue"].encode()))
    return digest.hexdigest()


def receive_count(message: Json) -> int:
    return int(message["Attributes"]["ApproximateReceiveCount"])


def expire(queue: Queue) -> Json:
    """Returns a message whose visibility timeout has expired."""
    queue.send()
    message = queue.receive_one(VisibilityTimeout=1)
    queue.wait_for_counts(1, 0, 0)
    return message


@pytest.mark.succeeds("SendMessage", "ReceiveMessage", "DeleteMessage")
@pytest.mark.parametrize("body", ["plain", " \t\r\n ", '{"json": "\\"quoted\\""} ', "<&> é \ud7ff \ue000 \ufffd 🌍"], ids=ascii)
def test_a_message_is_sent_received_and_deleted(sqs, queue, body):
    sent = queue.send(body)
    assert set(sent) == {"MessageId", "MD5OfMessageBody", "ResponseMetadata"}
    assert str(uuid.UUID(sent["MessageId"])) == sent["MessageId"]
    assert queue.counts() == (1, 0, 0)
    [message] = sqs.receive_message(QueueUrl=queue.url)["Messages"]
    assert set(message) == {"MessageId", "ReceiptHandle", "Body", "MD5OfBody"}
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], body)
    assert message["MD5OfBody"] == sent["MD5OfMessageBody"] == md5(body)
    assert queue.counts() == (0, 1, 0)
    assert queue.receive() == []
    queue.delete(message)
    assert queue.counts() == (0, 0, 0)


def test_a_receive_returns_one_message_by_default_and_at_most_ten(sqs, queue):
    queue.send_all([str(i) for i in range(15)])
    assert len(sqs.receive_message(QueueUrl=queue.url)["Messages"]) == 1
    assert [len(queue.receive(count)) for count in (10, 3, 10, 10)] == [10, 3, 1, 0]


@pytest.mark.fails("SendMessage", "ReceiveMessage", "DeleteMessage", "ChangeMessageVisibility")
@pytest.mark.fails("SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch")
def test_a_missing_queue_is_reported(sqs, absent):
    message = {"ReceiptHandle": "handle"}
    for request in (absent.send, absent.receive, lambda: absent.delete(message), lambda: absent.change_visibility(message, 1)):
        with raises("QueueDoesNotExist"):
            request()
    for action, entry in BATCH_ENTRIES.items():
        with raises("QueueDoesNotExist"):
            getattr(sqs, action)(QueueUrl=absent.url, Entries=[{"Id": "a", **entry}])


def test_invalid_messages_are_refused(queue):
    with raises(MISSING):
        queue.send("")
    for character in "\x00\x08\x0b\x1f\ufffe\uffff":
        with raises("InvalidMessageContents"):
            queue.send(f"a{character}b")
    invalid = [{"DelaySeconds": -1}, {"DelaySeconds": 901}, {"MessageDeduplicationId": "id"}, {"MessageGroupId": "a b"}]
    for parameters in invalid:
        with raises(INVALID):
            queue.send(**parameters)
    assert queue.counts() == (0, 0, 0)


def test_invalid_receives_are_refused(sqs, queue):
    limits = {"MaxNumberOfMessages": (0, 11), "VisibilityTimeout": (-1, 43_201), "WaitTimeSeconds": (-1, 21)}
    for parameter, values in limits.items():
        for value in values:
            with raises(INVALID):
                sqs.receive_message(QueueUrl=queue.url, **{parameter: value})


# boto3 escapes the second body to three times its size.
@pytest.mark.parametrize("character", ["x", "é"], ids=["ascii", "escaped"])
def test_a_body_may_have_one_mebibyte(queue, character):
    body = character * (MIB // len(character.encode()))
    assert queue.send(body)["MD5OfMessageBody"] == md5(body)
    with raises(INVALID):
        queue.send(body + "x")
    assert [md5(received) for received in bodies(queue.drain())] == [md5(body)]


def test_attributes_count_towards_the_size_limit(sqs, name):
    queue = Queue.create(sqs, name, MaximumMessageSize=1024)
    attributes = {"name": string("value"), "b": {"DataType": "Binary", "BinaryValue": b"1234"}}
    remaining = 1024 - len("name" + "String" + "value" + "b" + "Binary" + "1234")
    queue.send("x" * remaining, MessageAttributes=attributes, MessageSystemAttributes={"AWSTraceHeader": string(TRACE)})
    with raises(INVALID):
        queue.send("x" * (remaining + 1), MessageAttributes=attributes)
    assert queue.counts() == (1, 0, 0)


def test_message_attributes_arrive_with_their_checksum(queue):
    sent = queue.send("body", MessageAttributes=ATTRIBUTES)
    message = queue.receive_one()
    assert (message["Body"], message["MD5OfBody"]) == ("body", md5("body"))
    assert message["MessageAttributes"] == ATTRIBUTES
    assert message["MD5OfMessageAttributes"] == sent["MD5OfMessageAttributes"] == md5_of_attributes(ATTRIBUTES)


def test_the_checksum_covers_only_the_requested_attributes(queue):
    queue.send(MessageAttributes=ATTRIBUTES)
    filters = [
        (["*"], ATTRIBUTES),
        (["ALL"], ATTRIBUTES),
        ([".*"], ATTRIBUTES),
        (["order.*"], ["order.count", "order.image"]),
        (["text", "Zebra", "unknown"], ["text", "Zebra"]),
        (["order"], []),
        ([], []),
    ]
    for patterns, names in filters:
        message = queue.receive_one(MessageAttributeNames=patterns, VisibilityTimeout=0)
        expected = {name: ATTRIBUTES[name] for name in names}
        assert message.get("MessageAttributes", {}) == expected, patterns
        assert message.get("MD5OfMessageAttributes") == (md5_of_attributes(expected) if expected else None)


def test_invalid_message_attributes_are_refused(queue):
    names = ["", "AWS.a", "amazon.a", ".a", "a.", "a..b", "a b", "a" * 257]
    values = [
        string(""),
        string("\x00"),
        {"DataType": "Date", "StringValue": "today"},
        {"DataType": "Number", "StringValue": "ten"},
        {"DataType": "Number", "StringValue": "1" * 39},
        {"DataType": "Binary", "StringValue": "text"},
        {"DataType": "String"},
    ]
    eleven = {f"a{i}": string("v") for i in range(11)}
    for attributes in [*({name: string("v")} for name in names), *({"a": value} for value in values), eleven]:
        with raises(INVALID):
            queue.send(MessageAttributes=attributes)
    with raises("UnsupportedOperation"):
        queue.send(MessageAttributes={"a": {"DataType": "String", "StringListValues": ["v"]}})
    with raises(INVALID):
        queue.send(MessageSystemAttributes={"SenderId": string("v")})
    assert queue.counts() == (0, 0, 0)


def test_system_attributes_describe_the_first_and_the_current_receive(queue):
    queue.send()
    first = queue.receive_one(VisibilityTimeout=1)["Attributes"]
    second = queue.receive_one()["Attributes"]
    assert set(first) == {"ApproximateFirstReceiveTimestamp", "ApproximateReceiveCount", "SenderId", "SentTimestamp"}
    assert (first["SenderId"], first["ApproximateReceiveCount"], second["ApproximateReceiveCount"]) == (ACCOUNT, "1", "2")
    for timestamp in ("SentTimestamp", "ApproximateFirstReceiveTimestamp"):
        assert int(first[timestamp]) == pytest.approx(time.time() * 1000, abs=60_000)
        # Each node converts the cluster's time with its own clock. The receives are at least a second apart.
        assert int(second[timestamp]) == pytest.approx(int(first[timestamp]), abs=500)


@pytest.mark.parametrize("parameter", ["AttributeNames", "MessageSystemAttributeNames"])
def test_only_the_requested_system_attributes_are_returned(sqs, queue, parameter):
    queue.send()
    [message] = sqs.receive_message(QueueUrl=queue.url, **{parameter: ["ApproximateReceiveCount"]})["Messages"]
    assert message["Attributes"] == {"ApproximateReceiveCount": "1"}


def test_all_system_attributes_are_returned_for_the_spelling_of_celery(sqs, queue):
    queue.send()
    [message] = sqs.receive_message(QueueUrl=queue.url, AttributeNames=["ALL"])["Messages"]
    assert message["Attributes"]["ApproximateReceiveCount"] == "1"


def test_a_trace_header_comes_from_the_message_or_the_request(cluster, queue):
    system = {"AWSTraceHeader": string(TRACE)}
    sent = queue.send(MessageSystemAttributes=system)
    assert sent["MD5OfMessageSystemAttributes"] == md5_of_attributes(system)
    assert "MD5OfMessageAttributes" not in sent
    call(cluster, "SendMessage", {"QueueUrl": queue.url, "MessageBody": "body"}, headers={"X-Amzn-Trace-Id": TRACE})
    assert [message["Attributes"]["AWSTraceHeader"] for message in queue.receive()] == [TRACE, TRACE]


def test_the_delay_of_a_message_overrides_that_of_its_queue(sqs, name):
    queue = Queue.create(sqs, name, DelaySeconds=900)
    queue.send("queue's delay")
    queue.send("no delay", DelaySeconds=0)
    assert queue.counts() == (1, 0, 1)
    assert bodies(queue.drain()) == ["no delay"]
    start = time.monotonic()
    queue.send("own delay", DelaySeconds=1)
    assert queue.receive_one()["Body"] == "own delay"
    assert time.monotonic() - start > 0.9


def test_a_long_poll_returns_as_soon_as_a_message_arrives(cluster, queue):
    with ThreadPoolExecutor() as pool:
        start = time.monotonic()
        poll = pool.submit(queue.receive, WaitTimeSeconds=20, VisibilityTimeout=600)
        wait_for_long_poll(cluster, queue)
        queue.send("awaited")
        [message] = poll.result()
    assert time.monotonic() - start < 15
    assert (message["Body"], receive_count(message)) == ("awaited", 1)
    assert queue.counts() == (0, 1, 0)
    queue.delete(message)
    assert queue.counts() == (0, 0, 0)


def test_an_abandoned_long_poll_takes_no_message(cluster, queue):
    body = json.dumps({"QueueUrl": queue.url, "WaitTimeSeconds": 20, "VisibilityTimeout": 600}).encode()
    headers = sign(cluster.key, f"{cluster.endpoint}/", json_headers("ReceiveMessage"), body)
    with closing(HTTPConnection(cluster.endpoint.removeprefix("http://"))) as connection:
        connection.request("POST", "/", body, headers)
        wait_for_long_poll(cluster, queue)
    wait_for("the end of the long poll", lambda: long_polls(cluster, queue) == 0, 10)
    queue.send()
    assert [receive_count(message) for message in queue.receive()] == [1]


def test_deleting_a_queue_ends_its_long_polls(cluster, sqs, queue):
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(queue.receive, WaitTimeSeconds=20)
        wait_for_long_poll(cluster, queue)
        sqs.delete_queue(QueueUrl=queue.url)
        with raises("QueueDoesNotExist"):
            poll.result()


def test_the_wait_time_of_a_request_overrides_that_of_its_queue(sqs, name):
    def duration(**parameters: int) -> float:
        start = time.monotonic()
        assert queue.receive(**parameters) == []
        return time.monotonic() - start

    queue = Queue.create(sqs, name, ReceiveMessageWaitTimeSeconds=1)
    assert 0.9 < duration() < 15
    queue = Queue.create(sqs, f"{name}-long", ReceiveMessageWaitTimeSeconds=20)
    assert duration(WaitTimeSeconds=0) < 15


def test_concurrent_consumers_get_each_message_once(queue):
    texts = [f"{i:03}" for i in range(120)]
    queue.send_all(texts)
    with ThreadPoolExecutor() as pool:
        drained = list(pool.map(lambda _: bodies(queue.drain()), range(4)))
    assert sorted(body for part in drained for body in part) == texts


def test_a_message_returns_after_the_current_timeout_of_its_queue(cluster, sqs, name):
    queue = Queue.create(sqs, name, VisibilityTimeout=600)
    queue.send()
    queue.set(VisibilityTimeout=1)
    catch_up(cluster, queue)
    start = time.monotonic()
    first, second = queue.receive_one(), queue.receive_one()
    assert time.monotonic() - start > 0.9
    assert first["MessageId"] == second["MessageId"]
    assert first["ReceiptHandle"] != second["ReceiptHandle"]


def test_a_timeout_of_zero_leaves_a_message_visible_indefinitely(sqs, name):
    queue = Queue.create(sqs, name, VisibilityTimeout=0)
    queue.send()
    # More receives than the default retry limit of a managed queue allows.
    messages = [message for _ in range(8) for message in queue.receive()]
    assert [receive_count(message) for message in messages] == list(range(1, 9))
    assert queue.counts() == (1, 0, 0)
    queue.delete(messages[-1])
    assert queue.counts() == (0, 0, 0)


@pytest.mark.succeeds("ChangeMessageVisibility")
def test_visibility_can_be_shortened_or_ended(queue):
    queue.send()
    queue.change_visibility(queue.receive_one(VisibilityTimeout=600), 1)
    queue.change_visibility(queue.receive_one(VisibilityTimeout=600), 0)
    assert [receive_count(message) for message in queue.receive()] == [3]


def test_visibility_can_be_extended(queue):
    queue.send_all(["one", "two"])
    extended, other = queue.receive(VisibilityTimeout=3)
    queue.change_visibility(extended, 43_200)
    assert queue.receive_one()["MessageId"] == other["MessageId"]
    assert queue.counts() == (0, 2, 0)
    for seconds in (-1, 43_201):
        with raises(INVALID):
            queue.change_visibility(extended, seconds)


def test_an_expired_handle_hides_the_message_again(queue):
    message = expire(queue)
    queue.change_visibility(message, 600)
    assert (queue.counts(), queue.receive()) == ((0, 1, 0), [])
    queue.change_visibility(message, 0)
    assert receive_count(queue.receive_one()) == 2


def test_an_expired_handle_deletes(queue):
    queue.delete(expire(queue))
    assert queue.counts() == (0, 0, 0)


def test_a_superseded_handle_deletes_but_does_not_change_the_visibility(queue):
    old = expire(queue)
    assert receive_count(queue.receive_one(VisibilityTimeout=600)) == 2
    for seconds in (30, 0):
        queue.change_visibility(old, seconds)
    assert queue.counts() == (0, 1, 0)
    queue.delete(old)
    assert queue.counts() == (0, 0, 0)


def test_an_attribute_name_may_have_any_letters(queue):
    attributes = {"größe": string("1"), "大小": string("2"), "z": string("3")}
    sent = queue.send(MessageAttributes=attributes)
    assert (queue.receive_one()["MessageAttributes"], sent["MD5OfMessageAttributes"]) == (attributes, md5_of_attributes(attributes))


def test_a_deleted_message_can_be_deleted_again_but_not_changed(queue):
    queue.send()
    message = queue.receive_one()
    queue.delete(message)
    queue.delete(message)
    for seconds in (0, 30):
        with raises(INVALID):
            queue.change_visibility(message, seconds)


def test_a_damaged_or_foreign_handle_is_refused(sqs, queue, name):
    other = Queue.create(sqs, f"{name}-other")
    queue.send()
    handle = queue.receive_one()["ReceiptHandle"]
    changed = handle[:4] + ("B" if handle[4] == "A" else "A") + handle[5:]
    for target, invalid in ((queue, "nonsense"), (queue, handle[:-2]), (queue, changed), (other, handle)):
        with raises("ReceiptHandleIsInvalid"):
            target.delete({"ReceiptHandle": invalid})
        with raises("ReceiptHandleIsInvalid"):
            target.change_visibility({"ReceiptHandle": invalid}, 0)
    assert queue.counts() == (0, 1, 0)


@pytest.mark.succeeds("SendMessageBatch")
def test_a_send_batch_reports_each_entry(sqs, queue):
    entries = [
        {"Id": "invalid", "MessageBody": "\x00"},
        {"Id": "first", "MessageBody": "one", "MessageAttributes": ATTRIBUTES},
        {"Id": "late", "MessageBody": "body", "DelaySeconds": 901},
        {"Id": "second", "MessageBody": "two"},
        {"Id": "delayed", "MessageBody": "three", "DelaySeconds": 900},
    ]
    result = sqs.send_message_batch(QueueUrl=queue.url, Entries=entries)
    assert failures(result) == {"invalid": "InvalidMessageContents", "late": INVALID}
    sent = {entry["Id"]: entry for entry in result["Successful"]}
    assert {id_: entry["MD5OfMessageBody"] for id_, entry in sent.items()} == {
        "first": md5("one"),
        "second": md5("two"),
        "delayed": md5("three"),
    }
    assert sent["first"]["MD5OfMessageAttributes"] == md5_of_attributes(ATTRIBUTES)
    received = {message["Body"]: message["MessageId"] for message in queue.receive()}
    assert received == {"one": sent["first"]["MessageId"], "two": sent["second"]["MessageId"]}
    assert queue.counts() == (0, 2, 1)


@pytest.mark.succeeds("DeleteMessageBatch", "ChangeMessageVisibilityBatch")
def test_visibility_and_delete_batches_report_each_entry(sqs, queue):
    queue.send_all(["a", "b", "c"])
    handles = {"invalid": "nonsense"} | {message["Body"]: message["ReceiptHandle"] for message in queue.receive()}
    timeouts = {"invalid": 0, "a": 0, "b": 43_201, "c": 600}
    entries = [{"Id": id_, "ReceiptHandle": handles[id_], "VisibilityTimeout": seconds} for id_, seconds in timeouts.items()]
    changed = sqs.change_message_visibility_batch(QueueUrl=queue.url, Entries=entries)
    assert changed["Successful"] == [{"Id": "a"}, {"Id": "c"}]
    assert failures(changed) == {"invalid": "ReceiptHandleIsInvalid", "b": INVALID}
    assert queue.counts() == (1, 2, 0)

    entries = [{"Id": id_, "ReceiptHandle": handles[id_]} for id_ in ("b", "invalid", "c")]
    deleted = sqs.delete_message_batch(QueueUrl=queue.url, Entries=entries)
    assert deleted["Successful"] == [{"Id": "b"}, {"Id": "c"}]
    assert failures(deleted) == {"invalid": "ReceiptHandleIsInvalid"}
    assert queue.counts() == (1, 0, 0)
    assert bodies(queue.receive()) == ["a"]


@pytest.mark.parametrize("action", BATCH_ENTRIES)
def test_invalid_batches_are_refused(sqs, queue, action):
    cases = [
        ([], "EmptyBatchRequest"),
        ([str(i) for i in range(11)], "TooManyEntriesInBatchRequest"),
        (["a", "b", "a"], "BatchEntryIdsNotDistinct"),
        (["a", "a.b"], "InvalidBatchEntryId"),
        (["a" * 81], "InvalidBatchEntryId"),
    ]
    for ids, error in cases:
        with raises(error):
            getattr(sqs, action)(QueueUrl=queue.url, Entries=[{"Id": id_, **BATCH_ENTRIES[action]} for id_ in ids])
    assert queue.counts() == (0, 0, 0)


def test_a_batch_may_have_one_mebibyte_in_total(queue):
    half = "x" * (MIB // 2)
    with raises("BatchRequestTooLong"):
        queue.send_all([half, half, "x"])
    queue.send_all([half, half])
    assert [len(body) for body in bodies(queue.drain())] == [len(half)] * 2


def test_a_message_moves_to_the_dead_letter_queue_after_its_last_receive(sqs, queue, name):
    source = Queue.create(sqs, f"{name}-source", RedrivePolicy=queue.as_target(3))
    sent = source.send("poison", MessageAttributes=ATTRIBUTES)
    # Each of the three ways in which a receive can fail counts.
    first = source.receive_one(VisibilityTimeout=0)
    second = source.receive_one()
    source.change_visibility(second, 0)
    assert queue.counts() == (0, 0, 0)
    third = source.receive_one(VisibilityTimeout=1)
    dead = queue.receive_one()
    assert [receive_count(message) for message in (first, second, third, dead)] == [1, 2, 3, 4]
    assert (dead["MessageId"], dead["Body"], dead["MessageAttributes"]) == (sent["MessageId"], "poison", ATTRIBUTES)
    assert dead["Attributes"]["DeadLetterQueueSourceArn"] == source.arn
    assert "DeadLetterQueueSourceArn" not in third["Attributes"]
    assert source.counts() == (0, 0, 0)
    queue.change_visibility(dead, 0)
    assert receive_count(queue.receive_one()) == 5


def test_a_late_delete_removes_the_dead_letter(sqs, queue, name):
    source = Queue.create(sqs, f"{name}-source", RedrivePolicy=queue.as_target(1))
    source.send()
    message = source.receive_one(VisibilityTimeout=1)
    queue.wait_for_counts(1, 0, 0)
    source.change_visibility(message, 30)
    assert queue.counts() == (1, 0, 0)
    source.delete(message)
    assert queue.counts() == (0, 0, 0)


@pytest.mark.parametrize("backlog", [{"MessageGroupId": "noisy"}, {}], ids=["grouped", "ungrouped"])
def test_a_backlog_does_not_delay_another_group(queue, backlog):
    queue.send_all(["noisy"] * 40, **backlog)
    queue.send_all(["quiet"] * 3, MessageGroupId="quiet")
    messages = [queue.receive_one() for _ in range(10)]
    groups = [(message["Body"], message["Attributes"].get("MessageGroupId")) for message in messages]
    # Unlike in a FIFO queue, messages in flight do not block their group.
    assert sorted(groups) == [("noisy", backlog.get("MessageGroupId"))] * 7 + [("quiet", "quiet")] * 3
