"""SQS requests that reach a node outside the group (shard) of their queue."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from harness import ACCOUNT, Client, Cluster, wait_for
from native import (
    ATTRIBUTES,
    MIB,
    Json,
    arn,
    create,
    depth,
    finished_task,
    latest_task,
    receive,
    redrive_policy,
    send_all,
    status_and_code,
    v1,
)

MISSING = (400, "AWS.SimpleQueueService.NonExistentQueue")
INVALID = (400, "InvalidParameterValue")


@contextmanager
def two_groups(binary: Path, directory: Path, settings: dict[str, str] | None = None) -> Iterator[list[Cluster]]:
    """Group 1 owns the names that start with `g1-`. Each group has its own access file."""
    with Cluster(binary, directory / "g0", 1, settings) as first, Cluster(binary, directory / "g1", 1, settings) as second:
        first.cli("group", "add", second.nodes[0].peer)
        first.cli("tubes", "place", "g1-*", "--group=1")
        for group in (first, second):
            group.wait_ready()
        yield [first, second]


@pytest.fixture(scope="module")
def groups(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Cluster]]:
    with two_groups(binary, tmp_path_factory.mktemp("groups")) as started:
        yield started


@dataclass
class Route:
    """A queue name that `owner` owns, and a client of `entry`."""

    entry: Cluster
    owner: Cluster
    sqs: Client
    name: str
    name_at_entry: str


@pytest.fixture(params=[0, 1], ids=["from-0-to-1", "from-1-to-0"])
def route(request: pytest.FixtureRequest, groups: list[Cluster], name: str) -> Route:
    entry, owner = request.param, 1 - request.param
    return Route(groups[entry], groups[owner], groups[entry].client(), f"g{owner}-{name}", f"g{entry}-{name}")


def refusal(sqs: Client, action: str, **members: object) -> tuple[int, str]:
    with pytest.raises(ClientError) as refused:
        getattr(sqs, action)(**members)
    return status_and_code(refused.value)


def test_queue_actions(route: Route) -> None:
    sqs, name = route.sqs, route.name
    url = sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": "45"}, tags={"a": "1"})["QueueUrl"]
    assert url == f"{route.entry.endpoint}/{ACCOUNT}/{name}"
    assert sqs.get_queue_url(QueueName=name)["QueueUrl"] == url
    assert f"SQS CreateQueue {name}" in route.owner.nodes[0].log.read_text()

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "9"})
    attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["VisibilityTimeout", "DelaySeconds", "QueueArn"])["Attributes"]
    assert attributes == {"VisibilityTimeout": "45", "DelaySeconds": "9", "QueueArn": arn(name)}
    sqs.tag_queue(QueueUrl=url, Tags={"b": "2"})
    sqs.untag_queue(QueueUrl=url, TagKeys=["a"])
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"b": "2"}

    send_all(sqs, url, ["a", "b"])
    assert depth(route.owner.client(), url) == 2
    sqs.purge_queue(QueueUrl=url)
    assert depth(sqs, url) == 0
    sqs.delete_queue(QueueUrl=url)
    assert refusal(sqs, "get_queue_url", QueueName=name) == MISSING


def test_message_actions(route: Route) -> None:
    sqs = route.sqs
    url = create(sqs, route.name)
    sent = sqs.send_message(QueueUrl=url, MessageBody="one", MessageAttributes=ATTRIBUTES)
    [message] = receive(sqs, url)
    assert (message["MessageId"], message["Body"], message["MessageAttributes"]) == (sent["MessageId"], "one", ATTRIBUTES)
    assert v1(route.entry, "GET", f"/messages/{sent['MessageId']}")["message"]["queue"] == route.name
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    # A receipt handle is valid at any node.
    [message] = receive(route.owner.client(), url)
    assert (message["MessageId"], message["Attributes"]["ApproximateReceiveCount"]) == (sent["MessageId"], "2")
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    send_all(sqs, url, ["a", "b", "c"])
    handles = [{"Id": message["Body"], "ReceiptHandle": message["ReceiptHandle"]} for message in receive(sqs, url, 3)]
    changed = sqs.change_message_visibility_batch(QueueUrl=url, Entries=[{**entry, "VisibilityTimeout": 60} for entry in handles])
    assert len(changed["Successful"]) == 3
    deleted = sqs.delete_message_batch(QueueUrl=url, Entries=[*handles, {"Id": "bad", "ReceiptHandle": "bad"}])
    assert [(entry["Id"], entry["Code"]) for entry in deleted["Failed"]] == [("bad", "ReceiptHandleIsInvalid")]
    assert depth(sqs, url) == 0


def test_fifo_queue(route: Route) -> None:
    url = create(route.sqs, f"{route.name}.fifo", ContentBasedDeduplication="true")
    send_all(route.sqs, url, ["c", "a", "c", "b"], MessageGroupId="group")
    assert depth(route.sqs, url) == 3
    first, repeated = (receive(route.sqs, url, 3, ReceiveRequestAttemptId="attempt") for _ in range(2))
    assert [message["Body"] for message in first] == [message["Body"] for message in repeated] == ["c", "a", "b"]


def test_largest_messages(route: Route) -> None:
    url = create(route.sqs, route.name)
    # JSON escapes triple the first body in the request, and double the others in both directions.
    bodies = ["é" * (MIB // 2), *["\n" * MIB] * 3]
    for body in bodies:
        route.sqs.send_message(QueueUrl=url, MessageBody=body)
    assert [message["Body"] for message in receive(route.sqs, url, len(bodies))] == bodies


def test_long_poll(route: Route) -> None:
    url = create(route.sqs, route.name)
    assert "Messages" not in route.sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1)
    wait_for("the end of the first receive", lambda: not v1(route.owner, "GET", f"/queues/{route.name}")["waiting"])
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(receive, route.sqs, url)
        wait_for("a waiting receive", lambda: v1(route.owner, "GET", f"/queues/{route.name}")["waiting"])
        route.owner.client().send_message(QueueUrl=url, MessageBody="late", MessageAttributes=ATTRIBUTES)
        [message] = waiting.result()
    assert (message["Body"], message["MessageAttributes"]) == ("late", ATTRIBUTES)


def test_errors_keep_their_types(route: Route) -> None:
    sqs, name = route.sqs, route.name
    assert refusal(sqs, "send_message", QueueUrl=name, MessageBody="x") == MISSING
    assert refusal(sqs, "receive_message", QueueUrl=name, WaitTimeSeconds=20) == MISSING
    assert refusal(sqs, "list_message_move_tasks", SourceArn=arn(name)) == (404, "ResourceNotFoundException")
    url = create(sqs, name)
    assert refusal(sqs, "create_queue", QueueName=name, Attributes={"DelaySeconds": "1"}) == (400, "QueueAlreadyExists")
    assert refusal(sqs, "send_message", QueueUrl=url, MessageBody="\0") == (400, "InvalidMessageContents")
    assert refusal(sqs, "send_message", QueueUrl=url, MessageBody="x" * (MIB + 1)) == INVALID
    assert refusal(sqs, "delete_message", QueueUrl=url, ReceiptHandle="bad") == (400, "ReceiptHandleIsInvalid")
    assert refusal(sqs, "remove_permission", QueueUrl=url, Label="x") == (400, "AWS.SimpleQueueService.UnsupportedOperation")
    # The exception class depends on the body, and the code on a header.
    with pytest.raises(sqs.exceptions.EmptyBatchRequest) as refused:
        sqs.send_message_batch(QueueUrl=url, Entries=[])
    assert status_and_code(refused.value) == (400, "AWS.SimpleQueueService.EmptyBatchRequest")


def test_list_queues_merges_the_groups(route: Route) -> None:
    sqs = route.sqs
    urls = {name: create(sqs, name) for name in (route.name, route.name_at_entry)}
    listed = sqs.list_queues()["QueueUrls"]
    assert listed == sorted(set(listed))
    assert set(urls.values()) <= set(listed)
    assert [
        url for page in sqs.get_paginator("list_queues").paginate(PaginationConfig={"PageSize": 1}) for url in page["QueueUrls"]
    ] == listed
    assert sqs.list_queues(QueueNamePrefix=route.name)["QueueUrls"] == [urls[route.name]]


def test_dead_letters_and_move_tasks(route: Route) -> None:
    sqs, dead = route.sqs, f"{route.name}-dead"
    dead_url = create(sqs, dead)
    url = create(sqs, route.name, RedrivePolicy=redrive_policy(dead))
    assert sqs.list_dead_letter_source_queues(QueueUrl=dead_url)["queueUrls"] == [url]
    sqs.send_message(QueueUrl=url, MessageBody="poison", MessageAttributes=ATTRIBUTES)
    receive(sqs, url, VisibilityTimeout=0)
    wait_for("the dead letter", lambda: depth(sqs, dead_url))
    sqs.start_message_move_task(SourceArn=arn(dead))
    assert finished_task(sqs, dead)["Status"] == "COMPLETED"
    assert receive(sqs, url)[0]["MessageAttributes"] == ATTRIBUTES

    send_all(sqs, dead_url, ["x"] * 60)
    task = sqs.start_message_move_task(SourceArn=arn(dead), DestinationArn=arn(route.name), MaxNumberOfMessagesPerSecond=1)
    sqs.cancel_message_move_task(TaskHandle=task["TaskHandle"])
    assert latest_task(sqs, dead)["Status"] == "CANCELLED"


def test_messages_cannot_leave_their_group(route: Route) -> None:
    sqs, dead = route.sqs, f"{route.name}-dead"
    create(sqs, route.name_at_entry)
    across = {"RedrivePolicy": redrive_policy(route.name_at_entry)}
    assert refusal(sqs, "create_queue", QueueName=route.name, Attributes=across) == INVALID
    assert refusal(sqs, "get_queue_url", QueueName=route.name) == MISSING
    create(sqs, dead)
    url = create(sqs, route.name, RedrivePolicy=redrive_policy(dead))
    with pytest.raises(ClientError, match=r"InvalidParameterValue.*shard"):
        sqs.set_queue_attributes(QueueUrl=url, Attributes=across)
    with pytest.raises(ClientError, match=r"InvalidParameterValue.*shard"):
        sqs.start_message_move_task(SourceArn=arn(dead), DestinationArn=arn(route.name_at_entry))


def test_replicated_key_has_its_permissions_in_both_groups(route: Route) -> None:
    url = create(route.sqs, route.name)
    hidden = create(route.sqs, f"{route.name}-hidden")
    key = route.entry.create_key([f"produce:{route.name}"])
    for group in (route.entry, route.owner):
        sqs = group.client(key)
        sqs.send_message(QueueUrl=url, MessageBody="x")
        assert sqs.list_queues()["QueueUrls"] == [f"{group.endpoint}/{ACCOUNT}/{route.name}"]
        assert refusal(sqs, "receive_message", QueueUrl=url) == (403, "AccessDenied")
        assert refusal(sqs, "send_message", QueueUrl=hidden, MessageBody="x") == (403, "AccessDenied")
    assert depth(route.sqs, url) == 2


@pytest.mark.parametrize("dead", [0, 1])
def test_dead_group_is_unavailable_and_its_queues_are_not_missing(binary: Path, tmp_path: Path, dead: int) -> None:
    with two_groups(binary, tmp_path, {"commit_timeout_ms": "2000"}) as groups:
        entry, owner, name = groups[1 - dead], groups[dead], f"g{dead}-queue"
        sqs = entry.client(endpoint=entry.nodes[0].api, max_pool_connections=20)
        url, own_url = create(sqs, name), create(sqs, f"g{1 - dead}-queue")
        sqs.send_message(QueueUrl=url, MessageBody="kept")
        handle = receive(sqs, url, VisibilityTimeout=0)[0]["ReceiptHandle"]
        owner.kill(0)

        requests: dict[str, Json] = {
            "list_queues": {},
            "create_queue": {"QueueName": name},
            "get_queue_url": {"QueueName": name},
            "send_message": {"QueueUrl": url, "MessageBody": "refused"},
            "delete_message": {"QueueUrl": url, "ReceiptHandle": handle},
            "list_message_move_tasks": {"SourceArn": arn(name)},
            **{action: {"QueueUrl": url} for action in ("receive_message", "list_queue_tags", "purge_queue", "delete_queue")},
        }
        # A request on the broken connection has an unknown outcome, which is a different error.
        assert refusal(sqs, "get_queue_attributes", QueueUrl=url)[0] in (500, 503)
        with ThreadPoolExecutor(len(requests)) as pool:
            errors = dict(zip(requests, pool.map(lambda action: refusal(sqs, action, **requests[action]), requests), strict=True))
        assert errors == dict.fromkeys(requests, (503, "ServiceUnavailable"))
        sqs.send_message(QueueUrl=own_url, MessageBody="unaffected")
        assert receive(sqs, own_url)[0]["Body"] == "unaffected"

        owner.start(0)
        owner.wait_ready()
        patient = entry.client(retries={"mode": "standard", "total_max_attempts": 6})
        assert depth(patient, url) == 1
        assert receive(patient, url)[0]["Body"] == "kept"
