"""FIFO queues: order and deduplication."""

import hashlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import wait_for
from helpers import INVALID, MISSING, Queue, bodies, catch_up, raises, wait_for_long_poll


@pytest.fixture
def fifo(sqs, name) -> Queue:
    return Queue.create(sqs, f"{name}.fifo", ContentBasedDeduplication="true")


def test_the_attributes_of_a_fifo_queue(sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo")
    defaults = {"FifoQueue": "true", "ContentBasedDeduplication": "false", "DeduplicationScope": "queue", "FifoThroughputLimit": "perQueue"}
    assert queue.attributes().items() >= defaults.items()
    with raises("InvalidAttributeValue"):
        queue.set(FifoQueue="false")
    for attribute, value in (("DeduplicationScope", "region"), ("FifoThroughputLimit", "perMessageGroupId")):
        with raises("InvalidAttributeValue"):
            queue.set(**{attribute: value})
    changed = {"ContentBasedDeduplication": "true", "DeduplicationScope": "messageGroup", "FifoThroughputLimit": "perMessageGroupId"}
    queue.set(**changed)
    assert queue.attributes().items() >= changed.items()


def test_a_fifo_queue_needs_the_suffix(sqs, name):
    with raises(INVALID):
        Queue.create(sqs, name, FifoQueue="true")


def test_invalid_messages_are_refused(sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo")
    valid = {"MessageGroupId": "g", "MessageDeduplicationId": "d"}
    for omitted, error in (("MessageGroupId", MISSING), ("MessageDeduplicationId", INVALID)):
        incomplete = {key: value for key, value in valid.items() if key != omitted}
        with raises(error):
            queue.send(**incomplete)
        entries = [{"Id": "a", "MessageBody": "a", **valid}, {"Id": "b", "MessageBody": "b", **incomplete}]
        with raises(INVALID):
            sqs.send_message_batch(QueueUrl=queue.url, Entries=entries)
    for change in ({"DelaySeconds": 1}, {"MessageGroupId": ""}, {"MessageGroupId": "g" * 129}, {"MessageDeduplicationId": "d" * 129}):
        with raises(INVALID):
            queue.send(**valid | change)
    assert queue.counts() == (0, 0, 0)


def test_a_message_has_its_group_deduplication_id_and_sequence_number(fifo):
    longest = "!~".ljust(128, "x")
    sent = [fifo.send("one", MessageGroupId=longest, MessageDeduplicationId=longest), fifo.send("two", MessageGroupId=longest)]
    received = [message["Attributes"] for message in fifo.receive()]
    assert [attributes["MessageGroupId"] for attributes in received] == [longest, longest]
    assert [attributes["MessageDeduplicationId"] for attributes in received] == [longest, hashlib.sha256(b"two").hexdigest()]
    first, second = (message["SequenceNumber"] for message in sent)
    assert [attributes["SequenceNumber"] for attributes in received] == [first, second]
    # Clients compare them as numbers or as strings.
    assert int(first) < int(second)
    assert len(first) == len(second) == 20


def test_a_receive_takes_as_many_messages_of_one_group_as_it_can(fifo):
    a, b = ([f"{group}{i}" for i in range(count)] for group, count in (("a", 7), ("b", 7)))
    for pair in zip(a, b, strict=True):
        for body in pair:
            fifo.send(body, MessageGroupId=body[0])
    assert bodies(fifo.receive()) == a + b[:3]


def test_a_group_is_blocked_until_all_its_messages_in_flight_are_deleted(fifo):
    fifo.send_all(["a1", "a2", "a3"], MessageGroupId="a")
    first, second = fifo.receive(2)
    fifo.send("b1", MessageGroupId="b")
    assert bodies(fifo.receive()) == ["b1"]
    fifo.delete(first)
    assert fifo.receive() == []
    fifo.delete(second)
    assert bodies(fifo.receive()) == ["a3"]


def test_returned_messages_keep_their_order(fifo):
    texts = ["1", "2", "3", "4"]
    fifo.send_all(texts, MessageGroupId="g")
    for message in reversed(fifo.receive(3)):
        assert fifo.receive() == []
        fifo.change_visibility(message, 0)
    assert bodies(fifo.receive(2, VisibilityTimeout=0)) == texts[:2]
    expired = fifo.receive(3, VisibilityTimeout=1)
    assert bodies(expired) == texts[:3]
    fifo.wait_for_counts(4, 0, 0)
    fifo.change_visibility(expired[0], 600)
    assert fifo.receive() == []
    fifo.change_visibility(expired[0], 0)
    assert bodies(fifo.receive()) == texts


def test_a_long_poll_gets_a_group_when_it_is_unblocked(cluster, fifo):
    fifo.send_all(["1", "2", "3"], MessageGroupId="g")
    first = fifo.receive_one()
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(fifo.receive, WaitTimeSeconds=20)
        wait_for_long_poll(cluster, fifo)
        fifo.delete(first)
        assert bodies(poll.result()) == ["2", "3"]


def test_concurrent_consumers_process_each_group_in_order(fifo):
    expected = {group: [f"{group}{i:02}" for i in range(20)] for group in "abc"}
    processed = {group: [] for group in expected}
    for group, texts in expected.items():
        fifo.send_all(texts, MessageGroupId=group)

    def consume() -> bool:
        for message in fifo.receive(3):
            processed[message["Attributes"]["MessageGroupId"]].append(message["Body"])
            fifo.delete(message)
        return sum(map(len, processed.values())) >= 60

    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda _: wait_for("all messages", consume), range(4)))
    assert processed == expected


def test_a_duplicate_gets_the_first_id_and_its_own_checksum(fifo):
    first = fifo.send("first", MessageGroupId="a", MessageDeduplicationId="id")
    duplicate = fifo.send("second", MessageGroupId="b", MessageDeduplicationId="id")
    assert (duplicate["MessageId"], duplicate["SequenceNumber"]) == (first["MessageId"], first["SequenceNumber"])
    assert duplicate["MD5OfMessageBody"] == hashlib.md5(b"second").hexdigest()
    assert bodies(fifo.drain()) == ["first"]


def test_content_is_deduplicated_unless_an_id_is_given(fifo):
    fifo.send_all(["same", "other", "same"], MessageGroupId="g")
    fifo.send("same", MessageGroupId="g")
    fifo.send("equal hash", MessageGroupId="g", MessageDeduplicationId=hashlib.sha256(b"same").hexdigest())
    fifo.send("same", MessageGroupId="g", MessageDeduplicationId="id")
    assert bodies(fifo.drain()) == ["same", "other", "same"]


def test_deduplication_can_be_limited_to_a_group(sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo", DeduplicationScope="messageGroup")
    for body, group, id_ in (("1", "a", "bc"), ("duplicate", "a", "bc"), ("2", "b", "bc"), ("3", "ab", "c")):
        queue.send(body, MessageGroupId=group, MessageDeduplicationId=id_)
    assert sorted(bodies(queue.drain())) == ["1", "2", "3"]


def test_queues_do_not_share_deduplication(sqs, fifo, name):
    other = Queue.create(sqs, f"{name}-other.fifo", ContentBasedDeduplication="true")
    for queue in (fifo, other):
        queue.send(MessageGroupId="g")
        assert queue.counts() == (1, 0, 0)


def test_deduplication_outlasts_the_deletion_of_a_message(fifo):
    first = fifo.send(MessageGroupId="g")
    fifo.delete(fifo.receive_one())
    assert fifo.send(MessageGroupId="g")["MessageId"] == first["MessageId"]
    assert fifo.counts() == (0, 0, 0)


def test_purging_a_message_clears_its_deduplication(sqs, fifo):
    first = fifo.send(MessageGroupId="g")
    sqs.purge_queue(QueueUrl=fifo.url)
    assert fifo.send(MessageGroupId="g")["MessageId"] != first["MessageId"]
    assert fifo.counts() == (1, 0, 0)


def test_a_queue_that_is_created_again_has_no_deduplication_records(sqs, fifo):
    fifo.send(MessageGroupId="g")
    fifo.delete(fifo.receive_one())
    sqs.delete_queue(QueueUrl=fifo.url)
    Queue.create(sqs, fifo.name, ContentBasedDeduplication="true").send(MessageGroupId="g")
    assert fifo.counts() == (1, 0, 0)


def test_a_dead_letter_unblocks_its_group_and_is_still_deduplicated(sqs, fifo, name):
    source = Queue.create(sqs, f"{name}-source.fifo", ContentBasedDeduplication="true", RedrivePolicy=fifo.as_target(1))
    source.send_all(["poison", "next"], MessageGroupId="g")
    source.change_visibility(source.receive_one(), 0)
    source.send("poison", MessageGroupId="g")
    assert bodies(source.drain()) == ["next"]
    dead = fifo.receive_one()
    assert (dead["Body"], dead["Attributes"]["MessageGroupId"]) == ("poison", "g")


def test_lowering_the_delay_does_not_reorder_a_group(cluster, sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo", ContentBasedDeduplication="true", DelaySeconds=900)
    queue.send("first", MessageGroupId="a", DelaySeconds=0)
    queue.set(DelaySeconds=0)
    catch_up(cluster, queue)
    queue.send("second", MessageGroupId="a")
    queue.send("other group", MessageGroupId="b")
    assert bodies(queue.drain()) == ["other group"]
    assert queue.counts() == (0, 0, 2)


def test_messages_with_different_delays_arrive_in_order(sqs, name):
    queue = Queue.create(sqs, f"{name}.fifo", ContentBasedDeduplication="true", DelaySeconds=2)
    queue.send_all(["1", "2"], MessageGroupId="g")
    queue.set(DelaySeconds=0)
    queue.send_all(["3", "4"], MessageGroupId="g")
    queue.wait_for_counts(4, 0, 0)
    assert bodies(queue.drain()) == ["1", "2", "3", "4"]


def test_a_repeated_receive_attempt_returns_the_same_messages_at_any_node(cluster, fifo):
    def receive(attempt: str) -> list[tuple[str, ...]]:
        messages = fifo.receive(2, ReceiveRequestAttemptId=attempt)
        return [(message["Body"], message["ReceiptHandle"], message["Attributes"]["ApproximateReceiveCount"]) for message in messages]

    fifo.send_all(["1", "2", "3"], MessageGroupId="g")
    first = receive("attempt")
    assert [body for body, *_ in first] == ["1", "2"]
    assert [receive("attempt") for _ in cluster.nodes] == [first] * 3
    assert receive("another") == []
    with raises(INVALID):
        receive("a" * 129)


def test_a_repeated_receive_attempt_restarts_the_visibility_timeout(fifo):
    fifo.send(MessageGroupId="g")
    first = fifo.receive_one(ReceiveRequestAttemptId="attempt", VisibilityTimeout=600)
    assert fifo.receive_one(ReceiveRequestAttemptId="attempt", VisibilityTimeout=1)["ReceiptHandle"] == first["ReceiptHandle"]
    fifo.wait_for_counts(1, 0, 0)


def test_a_repeated_receive_attempt_does_not_return_a_deleted_message(fifo):
    fifo.send(MessageGroupId="g")
    fifo.delete(fifo.receive_one(ReceiveRequestAttemptId="attempt"))
    assert fifo.receive(1, ReceiveRequestAttemptId="attempt") == []


def test_a_consumer_may_reuse_one_receive_attempt_id(fifo):
    fifo.send_all(["1", "2"], MessageGroupId="g")
    for body in ("1", "2"):
        message = fifo.receive_one(ReceiveRequestAttemptId="attempt")
        assert message["Body"] == body
        fifo.delete(message)


def test_a_standard_queue_ignores_a_receive_attempt_id(queue):
    queue.send_all(["1", "2"])
    assert [queue.receive_one(ReceiveRequestAttemptId="attempt")["Body"] for _ in range(2)] == ["1", "2"]


def test_a_superseded_handle_does_not_delete(fifo):
    fifo.send(MessageGroupId="g")
    old = fifo.receive_one(VisibilityTimeout=1)
    fifo.receive_one(VisibilityTimeout=600)
    fifo.delete(old)
    assert fifo.counts() == (0, 1, 0)


def test_a_dead_letter_can_be_sent_back_with_its_deduplication_id(sqs, fifo, name):
    source = Queue.create(sqs, f"{name}-source.fifo", RedrivePolicy=fifo.as_target(1))
    source.send("poison", MessageGroupId="g", MessageDeduplicationId="original")
    source.change_visibility(source.receive_one(), 0)
    dead = fifo.receive_one()
    assert dead["Attributes"]["MessageDeduplicationId"] == dead["MessageId"]
    source.send(dead["Body"], MessageGroupId="g", MessageDeduplicationId=dead["MessageId"])
    assert source.receive_one()["Body"] == "poison"
