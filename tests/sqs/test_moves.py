"""Tasks that move messages out of a dead-letter queue."""

import time

import pytest

from harness import wait_for
from helpers import INVALID, Json, Queue, bodies, raises, string


@pytest.fixture
def dead(sqs, name) -> Queue:
    return Queue.create(sqs, f"{name}-dead")


@pytest.fixture
def source(sqs, name, dead) -> Queue:
    return Queue.create(sqs, f"{name}-source", RedrivePolicy=dead.as_target(1))


def dead_letter(source: Queue, texts: list[str], **parameters: object) -> None:
    source.send_all(texts, **parameters)
    wait_for("an empty source", lambda: not source.receive(VisibilityTimeout=0))


def start(dead: Queue, **parameters: object) -> str:
    return dead.sqs.start_message_move_task(SourceArn=dead.arn, **parameters)["TaskHandle"]


def latest(dead: Queue) -> Json:
    [task] = dead.sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"]
    return task


def finished(dead: Queue) -> Json:
    wait_for("the end of the task", lambda: latest(dead)["Status"] != "RUNNING")
    return latest(dead)


@pytest.mark.succeeds("StartMessageMoveTask", "ListMessageMoveTasks")
def test_a_redrive_returns_each_message_to_its_source(sqs, name, dead, source):
    other = Queue.create(sqs, f"{name}-other", RedrivePolicy=dead.as_target(1))
    dead_letter(source, ["a", "b"])
    dead_letter(other, ["c"], MessageAttributes={"name": string("value")})
    assert sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"] == []
    start(dead)
    task = finished(dead)
    assert task.pop("StartedTimestamp") == pytest.approx(time.time() * 1000, abs=60_000)
    assert task == {
        "Status": "COMPLETED",
        "SourceArn": dead.arn,
        "ApproximateNumberOfMessagesMoved": 3,
        "ApproximateNumberOfMessagesToMove": 3,
    }
    assert dead.counts() == (0, 0, 0)
    assert sorted(bodies(source.drain())) == ["a", "b"]
    [message] = other.receive()
    assert (message["Body"], message["MessageAttributes"]) == ("c", {"name": string("value")})
    assert message["Attributes"]["ApproximateReceiveCount"] == "1"
    assert "DeadLetterQueueSourceArn" not in message["Attributes"]


def test_a_redrive_finds_a_source_that_was_created_again(sqs, dead, source):
    dead_letter(source, ["a"])
    sqs.delete_queue(QueueUrl=source.url)
    Queue.create(sqs, source.name, RedrivePolicy=dead.as_target(1))
    start(dead)
    assert finished(dead)["Status"] == "COMPLETED"
    assert bodies(source.drain()) == ["a"]


def test_a_task_moves_all_messages_to_its_destination(dead, source, queue):
    dead_letter(source, ["dead"])
    # More than one command of the task can move.
    dead.send_all(["direct"] * 300)
    start(dead, DestinationArn=queue.arn)
    task = finished(dead)
    assert (task["Status"], task["DestinationArn"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", queue.arn, 301)
    assert [it.counts() for it in (queue, dead, source)] == [(301, 0, 0), (0, 0, 0), (0, 0, 0)]


def test_a_task_keeps_its_rate_and_leaves_later_messages(dead, source):
    dead_letter(source, [str(i) for i in range(6)])
    begin = time.monotonic()
    start(dead, MaxNumberOfMessagesPerSecond=2)
    dead.send("later")
    source.wait_for_counts(6, 0, 0)
    assert time.monotonic() - begin > 1.9
    task = finished(dead)
    assert (task["Status"], task["MaxNumberOfMessagesPerSecond"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", 2, 6)
    assert bodies(dead.drain()) == ["later"]


@pytest.mark.succeeds("CancelMessageMoveTask")
@pytest.mark.fails("CancelMessageMoveTask", "StartMessageMoveTask")
def test_a_cancelled_task_stops_and_allows_another(sqs, dead, source, queue):
    dead_letter(source, [str(i) for i in range(60)])
    handle = start(dead, MaxNumberOfMessagesPerSecond=1)
    wait_for("the first move", lambda: latest(dead)["ApproximateNumberOfMessagesMoved"])
    assert latest(dead).items() >= {"Status": "RUNNING", "TaskHandle": handle}.items()
    with raises(INVALID):
        start(dead)
    moved = sqs.cancel_message_move_task(TaskHandle=handle)["ApproximateNumberOfMessagesMoved"]
    with raises("ResourceNotFoundException"):
        sqs.cancel_message_move_task(TaskHandle=handle)

    start(dead, DestinationArn=queue.arn)
    finished(dead)
    second, first = sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=10)["Results"]
    assert (first["Status"], second["Status"]) == ("CANCELLED", "COMPLETED")
    assert "TaskHandle" not in first
    # A step that had begun before the cancellation may finish.
    total = first["ApproximateNumberOfMessagesMoved"]
    assert 1 <= moved <= total <= moved + 1
    assert [it.counts() for it in (source, queue, dead)] == [(total, 0, 0), (60 - total, 0, 0), (0, 0, 0)]


def test_a_redrive_fails_if_a_message_has_no_source(dead, source):
    dead.send("direct")
    dead_letter(source, ["dead"])
    start(dead)
    task = finished(dead)
    assert (task["Status"], task["ApproximateNumberOfMessagesMoved"]) == ("FAILED", 1)
    assert "DestinationArn" in task["FailureReason"]
    assert (bodies(source.drain()), bodies(dead.drain())) == (["dead"], ["direct"])


@pytest.mark.usefixtures("source")
def test_a_task_fails_if_its_destination_is_deleted(sqs, dead, queue):
    dead.send_all(["body"] * 60)
    start(dead, DestinationArn=queue.arn, MaxNumberOfMessagesPerSecond=1)
    sqs.delete_queue(QueueUrl=queue.url)
    task = finished(dead)
    assert task["Status"] == "FAILED"
    assert queue.name in task["FailureReason"]
    assert dead.counts() == (60 - task["ApproximateNumberOfMessagesMoved"], 0, 0)


def test_redriven_fifo_messages_keep_their_order_and_precede_later_ones(sqs, name):
    dead = Queue.create(sqs, f"{name}-dead.fifo")
    source = Queue.create(sqs, f"{name}.fifo", ContentBasedDeduplication="true", RedrivePolicy=dead.as_target(1))
    texts = [str(i) for i in range(15)]
    dead_letter(source, texts, MessageGroupId="g")
    source.send("waiting", MessageGroupId="g")
    start(dead)
    assert finished(dead)["Status"] == "COMPLETED"
    source.send("later", MessageGroupId="g")
    assert bodies(source.drain()) == ["waiting", *texts, "later"]


@pytest.mark.usefixtures("source")
def test_the_last_ten_tasks_are_kept_until_the_queue_is_deleted(sqs, dead, queue):
    # Enough that no task ends before it is cancelled.
    dead.send_all(["body"] * 200)
    for rate in range(1, 12):
        handle = start(dead, DestinationArn=queue.arn, MaxNumberOfMessagesPerSecond=rate)
        sqs.cancel_message_move_task(TaskHandle=handle)
    tasks = sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=10)["Results"]
    assert [task["MaxNumberOfMessagesPerSecond"] for task in tasks] == list(range(11, 1, -1))
    sqs.delete_queue(QueueUrl=dead.url)
    sqs.create_queue(QueueName=dead.name)
    assert sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"] == []


@pytest.mark.fails("StartMessageMoveTask", "ListMessageMoveTasks", "CancelMessageMoveTask")
def test_invalid_requests_are_refused(sqs, name, dead, source, absent):
    fifo = Queue.create(sqs, f"{name}.fifo")
    for request in (lambda: start(absent), lambda: start(dead, DestinationArn=absent.arn), lambda: latest(absent)):
        with raises("ResourceNotFoundException"):
            request()
    invalid = [
        lambda: start(source),
        lambda: start(dead, DestinationArn=dead.arn),
        lambda: start(dead, DestinationArn=fifo.arn),
        lambda: start(dead, DestinationArn=source.url),
        lambda: start(dead, MaxNumberOfMessagesPerSecond=0),
        lambda: start(dead, MaxNumberOfMessagesPerSecond=501),
        lambda: sqs.list_message_move_tasks(SourceArn=dead.arn, MaxResults=11),
        lambda: sqs.cancel_message_move_task(TaskHandle="nonsense"),
    ]
    for request in invalid:
        with raises(INVALID):
            request()
    assert sqs.list_message_move_tasks(SourceArn=dead.arn)["Results"] == []


def test_a_task_returns_for_a_message_that_was_in_flight(dead, source):
    dead_letter(source, [str(i) for i in range(5)])
    inspected = dead.receive_one(VisibilityTimeout=600)
    start(dead, MaxNumberOfMessagesPerSecond=1)
    # The search has then passed the oldest message.
    wait_for("a moved message", lambda: latest(dead)["ApproximateNumberOfMessagesMoved"] > 0)
    dead.change_visibility(inspected, 0)
    assert finished(dead)["Status"] == "COMPLETED"
    assert source.counts() == (5, 0, 0)
