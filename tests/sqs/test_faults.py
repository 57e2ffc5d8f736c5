"""SQS clients while nodes are killed or frozen.

SQS_MESSAGES sets the number of messages per queue. SQS_SEED repeats the groups, victims and kill points of an earlier run,
but not the scheduling of its threads. Pass `-s` to see the counts.
"""

import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError, HTTPClientError
from botocore.exceptions import ConnectionError as ConnectError

from harness import Client, Cluster, wait_for
from native import ATTRIBUTES, Json, arn, create, depth, finished_task, latest_task, receive, redrive_policy, send_all, status_and_code, v1

MESSAGES = int(os.environ.get("SQS_MESSAGES", "2000"))
BATCH = 10
PRODUCERS = 3
CONSUMERS = 3
GROUPS_PER_PRODUCER = 16
KILLS = min(12, 4 + MESSAGES // 10_000)
# How long the test tolerates no progress.
STALL_S = 90


@pytest.fixture
def cluster(binary: Path, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(binary, tmp_path) as started:
        yield started
    assert not [line for node in started.nodes for line in node.log.read_text().splitlines() if "panicked" in line]


def find_leader(cluster: Cluster) -> int:
    name = wait_for("a leader", lambda: v1(cluster, "GET", "/cluster").get("leader"))
    return [node.name for node in cluster.nodes].index(name)


def is_polled(cluster: Cluster, queue: str) -> bool:
    return bool(v1(cluster, "GET", f"/queues/{queue}")["waiting"])


def retry(call: Callable[[], Any], errors: Counter[str]) -> Any:
    """Repeats a request after the errors that SDKs retry. Any other, such as QueueDoesNotExist, fails the test."""
    deadline = time.monotonic() + STALL_S
    while True:
        try:
            return call()
        except (ClientError, ConnectError, HTTPClientError) as error:
            status, code = status_and_code(error) if isinstance(error, ClientError) else (500, type(error).__name__)
            if status < 500 or time.monotonic() > deadline:
                raise
            errors[code] += 1
            time.sleep(0.05)


def attributes_of(body: str) -> Json:
    return {"body": {"DataType": "Binary", "BinaryValue": b"\xff" + body.encode()}}


class Progress:
    """Limits the producers, so that every kill happens under load however fast the machine is."""

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.allowed = 0
        self.started = 0
        self.sent = 0
        self.stopped = False

    def allow(self, messages: int) -> None:
        with self.changed:
            self.allowed = messages
            self.changed.notify_all()

    def start_batch(self, size: int) -> bool:
        with self.changed:
            self.changed.wait_for(lambda: self.stopped or self.started < self.allowed)
            self.started += size
            return not self.stopped

    def finish_batch(self, size: int) -> None:
        with self.changed:
            self.sent += size
            self.changed.notify_all()

    def wait_until_sent(self, messages: int) -> None:
        with self.changed:
            while self.sent < messages and not self.stopped:
                assert self.changed.wait(STALL_S), f"sends stalled at {self.sent}"

    def stop(self) -> None:
        with self.changed:
            self.stopped = True
            self.changed.notify_all()


class Workload:
    """The producers and consumers of one queue. A body is a group and the message's position in it."""

    def __init__(self, cluster: Cluster, name: str, progress: Progress, seed: int) -> None:
        self.name, self.progress, self.seed = name, progress, seed
        self.is_fifo = name.endswith(".fifo")
        self.sqs = cluster.client(parameter_validation=False, max_pool_connections=PRODUCERS + CONSUMERS + 1)
        self.url = create(self.sqs, name, VisibilityTimeout="3")
        self.errors: Counter[str] = Counter()
        self.lock = threading.Lock()
        # Bodies by MessageId.
        self.acknowledged: dict[str, str] = {}
        self.received: dict[str, str] = {}
        self.deliveries = 0
        # Per group: the next new position, and the latest start of a delivery with the time at which it was seen.
        self.expected: Counter[str] = Counter()
        self.head: dict[str, tuple[int, float]] = {}

    def call(self, action: str, **members: Any) -> Json:
        response: Json = retry(lambda: getattr(self.sqs, action)(QueueUrl=self.url, **members), self.errors)
        assert not response.get("Failed"), f"{action}: {response}"
        return response

    def produce(self, producer: int) -> None:
        choices = random.Random(f"{self.seed} {self.name} {producer}")
        positions: Counter[str] = Counter()
        for start in range(producer * BATCH, MESSAGES, PRODUCERS * BATCH):
            entries: list[Json] = []
            for i in range(min(BATCH, MESSAGES - start)):
                group = f"g{producer}-{choices.randrange(GROUPS_PER_PRODUCER)}"
                body = f"{group}:{positions[group]}"
                positions[group] += 1
                order = {"MessageGroupId": group, "MessageDeduplicationId": body} if self.is_fifo else {}
                entries.append({"Id": str(i), "MessageBody": body, "MessageAttributes": attributes_of(body), **order})
            if not self.progress.start_batch(len(entries)):
                return
            results = self.call("send_message_batch", Entries=entries)["Successful"]
            with self.lock:
                self.acknowledged.update((result["MessageId"], entries[int(result["Id"])]["MessageBody"]) for result in results)
            self.progress.finish_batch(len(entries))

    def consume(self) -> None:
        while not self.progress.stopped:
            started = time.monotonic()
            response = self.call("receive_message", MaxNumberOfMessages=BATCH, WaitTimeSeconds=1, MessageAttributeNames=["All"])
            if messages := response.get("Messages"):
                with self.lock:
                    self.record(messages, started)
                entries = [{"Id": str(i), "ReceiptHandle": message["ReceiptHandle"]} for i, message in enumerate(messages)]
                self.call("delete_message_batch", Entries=entries)

    def record(self, messages: list[Json], started: float) -> None:
        runs: dict[str, list[int]] = {}
        for message in messages:
            body = message["Body"]
            assert message["MessageAttributes"] == attributes_of(body)
            assert self.received.setdefault(message["MessageId"], body) == body
            group, position = body.split(":")
            runs.setdefault(group, []).append(int(position))
        self.deliveries += len(messages)
        if self.is_fifo:
            for group, run in runs.items():
                self.check_order(group, run, started)

    def check_order(self, group: str, run: list[int], started: float) -> None:
        assert run == list(range(run[0], run[0] + len(run))), f"{group}: one response has {run}"
        assert run[0] <= self.expected[group], f"{group}: {run} overtook {self.expected[group]}"
        self.expected[group] = max(self.expected[group], run[-1] + 1)
        # A run starts only when its predecessors are deleted, so no later request may return one of them.
        head, seen = self.head.get(group, (0, 0.0))
        assert run[0] >= head or started < seen, f"{group}: {run} came back after the delivery of {head}"
        if run[0] > head:
            self.head[group] = (run[0], time.monotonic())

    def drain(self) -> None:
        def left() -> int:
            return 0 if self.progress.stopped else retry(lambda: depth(self.sqs, self.url), self.errors)

        while before := left():
            wait_for(f"progress with the last {before} messages of {self.name}", lambda: left() < before, STALL_S)
            # Frequent counting would slow the consumers.
            time.sleep(0.2)

    def check(self) -> None:
        lost = self.acknowledged.keys() - self.received.keys()
        duplicates = len(self.received) - len(set(self.received.values()))
        print(
            f"{self.name}: {len(self.acknowledged)} acknowledged, {len(lost)} lost, {duplicates} duplicated by a repeated send, "
            f"{self.deliveries - len(self.received)} redelivered; retried errors: {dict(self.errors)}"
        )
        assert len(self.acknowledged) == MESSAGES
        assert not lost
        assert self.acknowledged.items() <= self.received.items()
        assert set(self.received.values()) == set(self.acknowledged.values())
        assert not (self.is_fifo and duplicates)


def kill_nodes(cluster: Cluster, progress: Progress, total: int, choices: random.Random) -> None:
    """Divides the sends into rounds. In each, a node is killed, sends succeed without it, and it returns."""
    for number in range(KILLS):
        first, last = total * number // KILLS, total * (number + 1) // KILLS
        leader = find_leader(cluster)
        victim = leader if number % 2 == 0 else (leader + choices.choice([1, 2])) % 3
        progress.allow(first + (last - first) * 3 // 4)
        progress.wait_until_sent(first + int((last - first) * choices.uniform(0.1, 0.4)))
        if progress.stopped:
            return
        cluster.kill(victim)
        print(f"killed n{victim} ({'leader' if victim == leader else 'follower'}) after {progress.sent} of {total} sends")
        progress.allow(last)
        progress.wait_until_sent(first + (last - first) * 7 // 8)
        cluster.start(victim)
        cluster.wait_ready()
    progress.wait_until_sent(total)


def test_kills_neither_lose_nor_reorder_messages(cluster: Cluster) -> None:
    seed = int(os.environ.get("SQS_SEED", random.randrange(2**32)))
    print(f"\nreplay: SQS_SEED={seed} SQS_MESSAGES={MESSAGES} sh tests/sqs/run.sh BINARY test_faults.py -s")
    started, cpu_before = time.monotonic(), time.process_time()
    progress = Progress()
    workloads = [Workload(cluster, name, progress, seed) for name in ("standard", "ordered.fifo")]

    def stop_on_failure(client: Future[None]) -> None:
        if client.exception():
            progress.stop()

    with ThreadPoolExecutor(len(workloads) * (PRODUCERS + CONSUMERS)) as pool:
        clients = [pool.submit(workload.produce, i) for workload in workloads for i in range(PRODUCERS)]
        clients += [pool.submit(workload.consume) for workload in workloads for _ in range(CONSUMERS)]
        for client in clients:
            client.add_done_callback(stop_on_failure)
        try:
            kill_nodes(cluster, progress, len(workloads) * MESSAGES, random.Random(seed))
            for workload in workloads:
                workload.drain()
        finally:
            progress.stop()
    for client in clients:
        client.result()
    print(f"{KILLS} kills in {time.monotonic() - started:.0f} s; the clients used {time.process_time() - cpu_before:.1f} s of CPU")
    for workload in workloads:
        workload.check()


def test_move_task_finishes_after_its_leader_is_killed(cluster: Cluster) -> None:
    sqs: Client = cluster.client()
    dead = create(sqs, "dead")
    target = create(sqs, "target", RedrivePolicy=redrive_policy("dead"))
    bodies = [f"m{i}" for i in range(100)]
    send_all(sqs, dead, bodies, MessageAttributes=ATTRIBUTES)
    leader = find_leader(cluster)
    sqs.start_message_move_task(SourceArn=arn("dead"), DestinationArn=arn("target"), MaxNumberOfMessagesPerSecond=20)
    sqs.send_message(QueueUrl=dead, MessageBody="sent after the start")
    wait_for("the first moved messages", lambda: latest_task(sqs, "dead")["ApproximateNumberOfMessagesMoved"])

    cluster.kill(leader)
    sqs = cluster.client(endpoint=cluster.nodes[leader - 1].api)
    assert retry(lambda: latest_task(sqs, "dead"), Counter())["Status"] == "RUNNING"
    task = finished_task(sqs, "dead")
    assert (task["Status"], task["ApproximateNumberOfMessagesToMove"]) == ("COMPLETED", 100)
    # The leader may have died between moving one second's messages and counting them.
    assert 80 <= task["ApproximateNumberOfMessagesMoved"] <= 100
    assert (depth(sqs, dead), depth(sqs, target)) == (1, 100)
    moved = receive(sqs, target, 100)
    assert sorted(message["Body"] for message in moved) == sorted(bodies)
    assert all(message["MessageAttributes"] == ATTRIBUTES for message in moved)
    assert receive(sqs, dead)[0]["Body"] == "sent after the start"


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_long_polls_of_a_frozen_node_hide_no_message(cluster: Cluster, role: str) -> None:
    """A frozen node closes no connections, like one that has lost power. Each of its polls takes a message."""
    leader = find_leader(cluster)
    victim = cluster.nodes[leader if role == "leader" else leader - 1]
    assert victim.process
    frozen, sqs = cluster.client(endpoint=victim.api), cluster.client(endpoint=cluster.nodes[leader - 2].api)
    names = ["standard", "ordered.fifo", "replayed.fifo"]
    urls = [create(sqs, name, VisibilityTimeout="43200") for name in names]
    with ThreadPoolExecutor(len(urls)) as pool:
        polls = [pool.submit(frozen.receive_message, QueueUrl=url, WaitTimeSeconds=20, ReceiveRequestAttemptId="first") for url in urls]
        for name in names:
            wait_for(f"the poll of {name}", partial(is_polled, cluster, name))
        victim.process.send_signal(signal.SIGSTOP)
        # On a busy machine, the node's threads can run long enough after the signal to deliver a message.
        os.waitid(os.P_PID, victim.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        stopped = time.monotonic()
        try:
            for url in urls:
                for body in "ab":
                    order = {"MessageGroupId": "g", "MessageDeduplicationId": body} if url.endswith(".fifo") else {}
                    sqs.send_message(QueueUrl=url, MessageBody=body, **order)
            assert receive(sqs, urls[2], ReceiveRequestAttemptId="first")[0]["Body"] == "a"
            replayed = time.monotonic()
            standard, ordered = receive(sqs, urls[0], 2), receive(sqs, urls[1], 2)
            print(f"the messages returned {time.monotonic() - stopped:.1f} s after the {role} froze")
            assert time.monotonic() - stopped < 15
        finally:
            victim.process.send_signal(signal.SIGCONT)
        for poll in polls[:2]:
            assert poll.exception() or "Messages" not in poll.result(), "the thawed node delivered a message again"
    assert [message["Body"] for message in ordered] == ["a", "b"]
    assert {message["Attributes"]["ApproximateReceiveCount"] for message in standard + ordered} == {"1"}
    # The replayed lease outlasts a provisional one.
    assert "Messages" not in sqs.receive_message(QueueUrl=urls[2], WaitTimeSeconds=max(1, round(replayed + 10 - time.monotonic())))
