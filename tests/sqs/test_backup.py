"""What SQS clients find after a backup is restored or imported."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from harness import Client, Cluster, Key, wait_for
from native import ATTRIBUTES, MIB, Beanstalk, Json, arn, create, depth, latest_task, receive, redrive_policy, send_all, status_and_code

TAGS = {"team": "büro", "empty": ""}
TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793"
CONTENTS = [("first\r\n", ATTRIBUTES), ("without attributes", {}), ("grüß " * 1000, ATTRIBUTES)]
LARGE = "x" * (MIB - 100)
ORDERED = [(f"g{i % 2}", f"m{i}") for i in range(8)]
# At one message a second, the task outlasts the tests.
TO_MOVE = 300


@dataclass
class Backup:
    path: Path
    key: Key
    queue_attributes: dict[str, Json]
    sequence_numbers: list[str]
    first_receive: Json
    task_handle: str


class RestoredCluster(Cluster):
    def __init__(self, binary: Path, directory: Path, backup: Path) -> None:
        super().__init__(binary, directory, nodes=1)
        self.backup = backup

    def start(self, i: int) -> None:
        node = self.nodes[i]
        if not node.data.exists():
            identity = (f"--name={node.name}", f"--peer-listen={node.peer}", f"--initial-members={node.name}={node.peer}")
            self.cli("restore", str(self.backup), f"--data-dir={node.data}", *identity)
        super().start(i)


def queue_attributes(sqs: Client, name: str) -> Json:
    return dict(sqs.get_queue_attributes(QueueUrl=name, AttributeNames=["All"])["Attributes"])


def send_ordered(sqs: Client, group: str, body: str) -> Json:
    return dict(sqs.send_message(QueueUrl="ordered.fifo", MessageBody=body, MessageGroupId=group, MessageDeduplicationId=f"id-{body}"))


def check_contents(sqs: Client) -> None:
    messages = receive(sqs, "contents", len(CONTENTS))
    assert [(message["Body"], message.get("MessageAttributes", {})) for message in messages] == CONTENTS
    assert {message["Attributes"]["AWSTraceHeader"] for message in messages} == {TRACE}


def check_order(messages: list[Json]) -> None:
    found = [(message["Attributes"]["MessageGroupId"], message["Body"]) for message in messages]
    assert sorted(found, key=lambda pair: pair[0]) == sorted(ORDERED)
    assert all(message["Attributes"]["MessageDeduplicationId"] == f"id-{message['Body']}" for message in messages)


@pytest.fixture(scope="module")
def backup(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Backup:
    directory = tmp_path_factory.mktemp("backup")
    with Cluster(binary, directory, nodes=1) as source:
        sqs = source.client()
        for name in ("contents", "large", "retried", "ordered.fifo", "moving"):
            create(sqs, name)
        create(sqs, "dead", RedriveAllowPolicy=json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [arn("settings")]}))
        numbers = {"DelaySeconds": "7", "MaximumMessageSize": "2048", "MessageRetentionPeriod": "600", "ReceiveMessageWaitTimeSeconds": "3"}
        create(sqs, "settings", VisibilityTimeout="0", RedrivePolicy=redrive_policy("dead", 4), **numbers)
        create(sqs, "settings.fifo", ContentBasedDeduplication="true", DeduplicationScope="messageGroup")
        sqs.tag_queue(QueueUrl="settings", Tags=TAGS)

        trace = {"AWSTraceHeader": {"DataType": "String", "StringValue": TRACE}}
        for body, attributes in CONTENTS:
            sqs.send_message(QueueUrl="contents", MessageBody=body, MessageAttributes=attributes, MessageSystemAttributes=trace)
        sqs.send_message(QueueUrl="large", MessageBody=LARGE, MessageAttributes=ATTRIBUTES)

        send_ordered(sqs, "g0", "deleted")
        sqs.delete_message(QueueUrl="ordered.fifo", ReceiptHandle=receive(sqs, "ordered.fifo")[0]["ReceiptHandle"])
        sequence_numbers = [send_ordered(sqs, group, body)["SequenceNumber"] for group, body in ORDERED]

        sqs.send_message(QueueUrl="retried", MessageBody="received twice")
        first_receive, _ = (receive(sqs, "retried", VisibilityTimeout=0)[0]["Attributes"] for _ in range(2))

        create(sqs, "moved", RedrivePolicy=redrive_policy("moving"))
        send_all(sqs, "moving", [f"m{i}" for i in range(TO_MOVE)])
        task = sqs.start_message_move_task(SourceArn=arn("moving"), DestinationArn=arn("moved"), MaxNumberOfMessagesPerSecond=1)

        key = source.create_key(["read:settings"])
        settings = {name: queue_attributes(sqs, name) for name in ("settings", "settings.fifo", "dead")}
        path = directory / "jobs.trellis"
        source.cli("backup", "save", str(path))
        source.cli("backup", "verify", str(path))
    return Backup(path, key, settings, sequence_numbers, first_receive, task["TaskHandle"])


@pytest.fixture(scope="module")
def restored(binary: Path, tmp_path_factory: pytest.TempPathFactory, backup: Backup) -> Iterator[Cluster]:
    with RestoredCluster(binary, tmp_path_factory.mktemp("restored"), backup.path) as started:
        yield started


@pytest.fixture
def target(binary: Path, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(binary, tmp_path, nodes=1, settings={"body_bytes_max": str(MIB)}) as started:
        yield started


def import_backup(target: Cluster, backup: Backup, *args: str) -> Json:
    host, port = target.nodes[0].beanstalk
    return dict(json.loads(target.cli("import", "--backup", str(backup.path), "--to", f"{host}:{port}", "--yes", "--json", *args)))


def test_restore_keeps_message_attributes(restored: Cluster) -> None:
    sqs = restored.client()
    check_contents(sqs)
    [large] = receive(sqs, "large")
    assert (large["Body"], large["MessageAttributes"]) == (LARGE, ATTRIBUTES)


def test_restore_keeps_queue_attributes_and_tags(restored: Cluster, backup: Backup) -> None:
    sqs = restored.client()
    assert {name: queue_attributes(sqs, name) for name in backup.queue_attributes} == backup.queue_attributes
    assert sqs.list_queue_tags(QueueUrl="settings")["Tags"] == TAGS


def test_restore_keeps_fifo_order_and_the_deduplication_window(restored: Cluster, backup: Backup) -> None:
    sqs = restored.client()
    assert [send_ordered(sqs, group, body)["SequenceNumber"] for group, body in reversed(ORDERED)] == backup.sequence_numbers[::-1]
    send_ordered(sqs, "g0", "deleted")
    assert depth(sqs, "ordered.fifo") == len(ORDERED)
    check_order(receive(sqs, "ordered.fifo", len(ORDERED)))
    assert int(send_ordered(sqs, "g0", "new")["SequenceNumber"]) > int(backup.sequence_numbers[-1])


def test_restore_keeps_the_receive_count_and_times(restored: Cluster, backup: Backup) -> None:
    after = receive(restored.client(), "retried")[0]["Attributes"]
    assert after["ApproximateReceiveCount"] == "3"
    # Cluster time is converted to wall time at each request, and the conversion varies slightly.
    for name in ("SentTimestamp", "ApproximateFirstReceiveTimestamp"):
        assert int(after[name]) == pytest.approx(int(backup.first_receive[name]), abs=1000), name
    waited = [int(times["ApproximateFirstReceiveTimestamp"]) - int(times["SentTimestamp"]) for times in (backup.first_receive, after)]
    assert waited[1] == pytest.approx(waited[0], abs=1)


def test_restore_continues_a_move_task(restored: Cluster, backup: Backup) -> None:
    sqs = restored.client()
    task = latest_task(sqs, "moving")
    assert (task["Status"], task["TaskHandle"], task["MaxNumberOfMessagesPerSecond"]) == ("RUNNING", backup.task_handle, 1)
    moved = depth(sqs, "moved")
    wait_for("a moved message", lambda: depth(sqs, "moved") > moved)
    sqs.cancel_message_move_task(TaskHandle=backup.task_handle)
    assert latest_task(sqs, "moving")["Status"] == "CANCELLED"
    wait_for("all messages in the two queues", lambda: depth(sqs, "moving") + depth(sqs, "moved") == TO_MOVE)


def test_restore_keeps_access_keys_and_their_permissions(restored: Cluster, backup: Backup) -> None:
    sqs = restored.client(backup.key)
    assert sqs.list_queue_tags(QueueUrl="settings")["Tags"] == TAGS
    with pytest.raises(ClientError) as refused:
        sqs.send_message(QueueUrl="settings", MessageBody="x")
    assert status_and_code(refused.value) == (403, "AccessDenied")


def test_import_keeps_message_attributes_and_fifo_order(target: Cluster, backup: Backup) -> None:
    report = import_backup(target, backup, "--tube=contents", "--tube=ordered.fifo")
    assert "SQS attributes" not in str(report.get("lost"))
    sqs = target.client()
    check_contents(sqs)
    check_order(receive(sqs, "ordered.fifo", len(ORDERED)))


def test_import_keeps_the_largest_message_whole(target: Cluster, backup: Backup) -> None:
    import_backup(target, backup, "--tube=large")
    [large] = receive(target.client(), "large", 1)
    assert (large["Body"], large["MessageAttributes"]) == (LARGE, ATTRIBUTES)


def test_plain_copy_has_exact_bodies_and_reports_the_loss(target: Cluster, backup: Backup) -> None:
    tube, bodies = "contents", [body for body, _ in CONTENTS]
    report = import_backup(target, backup, f"--tube={tube}", "--jobs-only")
    [loss] = [line for line in report["lost"] if "SQS attributes" in line]
    assert tube in loss
    assert str(len(bodies)) in loss
    with Beanstalk(target.nodes[0].beanstalk, tube) as worker:
        assert [worker.job("reserve-with-timeout 20")[1].decode() for _ in bodies] == bodies
        assert worker.command("peek-ready") == "NOT_FOUND"
