"""Loads, each of which overloads one family of routes or commands. A load creates its fixtures and describes its clients."""

import base64
import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import repeat

import fixtures
from clients import HOST, frame, put, request, upgrade
from cluster import REMOTE_TUBE, Cluster, Port
from crowd import Script
from fixtures import LARGE
from state import BACKLOG_TUBE, LABELS, RECEIVER_PORT, batch

FRAME_BYTES = 1 << 20
BLOCK = b"watch empty\r\nignore default\r\nreserve\r\n"


@dataclass(frozen=True)
class Group:
    """Clients of one port, which use the scripts in turn."""

    port: Port
    scripts: Iterable[Script]
    # By default, there are more clients than the port admits.
    count: int | None = None
    # The leader's position is 0.
    position: int = 0


Load = Callable[[Cluster], Iterator[Group]]


def noisy_put(size: int = 65_535) -> bytes:
    """The body does not compress."""
    return put(random.Random(size).randbytes(size))


def pipeline(command: bytes, count: int, reads: bool = True) -> Script:
    return Script(command * count, count, reads)


def unfinished(payload: bytes, handshake: bytes = b"") -> Script:
    return Script(payload[:-3], is_unfinished=True, handshake=handshake)


def websocket(path: str, frames: bytes, reads: bool = True) -> Script:
    return Script(frames, 0, reads, handshake=upgrade(path))


def large_pulls(cluster: Cluster) -> list[bytes]:
    return [request("POST", f"/v1/queues/{queue}/pull", {"max": 100}) for queue in fixtures.large_queues(cluster)]


def subscriptions(cluster: Cluster) -> list[bytes]:
    return [frame({"queue": queue, "max_batch_size": 100, "max_batch_wait_ms": 0}) for queue in fixtures.large_queues(cluster)]


def use_sink(cluster: Cluster) -> bytes:
    fixtures.queue(cluster, "sink")
    return b"use sink\r\n"


def sends(cluster: Cluster) -> Iterator[Group]:
    """Followers forward their writes to the leader, so all nodes get producers."""
    fixtures.queue(cluster, "sink")
    batches = [batch("sink", repeat({"body": LARGE}, 2)), batch("sink", repeat({"body": "x" * 2_500, "labels": LABELS}, 100))]
    yield Group(Port.API, map(Script, batches))
    for position in range(1, len(cluster.nodes)):
        yield Group(Port.API, map(Script, batches), 200, position)


def sqs_sends(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "sink")
    headers = "X-Amz-Target: AmazonSQS.SendMessage\r\nContent-Type: application/x-amz-json-1.0\r\n"
    message = {"QueueUrl": f"http://{HOST}/000000000000/sink", "MessageBody": "x" * 900_000}
    yield Group(Port.API, [Script(request("POST", "/", message, headers))], 300)


def imports(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "sink")
    message = {"body_base64": base64.b64encode(bytes(5_200)).decode(), "labels": LABELS, "error": "e" * 200}
    yield Group(Port.API, [Script(request("POST", "/v1/queues/sink/import", {"messages": [message] * 100}))])


def pulls(cluster: Cluster) -> Iterator[Group]:
    """Each worker reads its messages, and then stays connected."""
    yield Group(Port.API, map(Script, large_pulls(cluster)))


def stalled_pulls(cluster: Cluster) -> Iterator[Group]:
    yield Group(Port.API, [pipeline(pull, 8, reads=False) for pull in large_pulls(cluster)])


def long_polls(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "empty")
    yield Group(Port.API, [Script(request("POST", "/v1/queues/empty/pull", {"max": 100, "wait_s": 60}), 0)])
    yield Group(Port.ADF, (Script(request("GET", f"/queue/pull.json?queue=empty&requestid={n}"), 0) for n in range(10_000)))


def settles(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "sink")
    failures = [{"lease_id": f"{10**9 + n}.1", "error": "e" * 10_000} for n in range(100)]
    yield Group(Port.API, [Script(request("POST", "/v1/queues/sink/settle", {"fail": failures}))])


def lists(cluster: Cluster) -> Iterator[Group]:
    fixtures.many_queues(cluster)
    fixtures.searchable(cluster)
    paths = ["queues?sort=backlog", "queues/labels/keys", "queues/labels/messages", "queues/labels/dead-letters", "in-flight", "schedules"]
    yield Group(Port.API, [pipeline(request("GET", f"/v1/{path}"), 4) for path in paths])


def exports(cluster: Cluster) -> Iterator[Group]:
    """An export reads pages of messages with their whole bodies, and single messages."""
    fixtures.queue(cluster, "pages")
    cluster.http().call_all(repeat(batch("pages", repeat({"body": "x" * 4_000}, 50)), 2))
    large = cluster.http().call("POST", "/v1/queues/pages/messages", {"body": LARGE})
    paths = ["messages", f"messages/{large['messages'][0]['id']}"]
    pages = [request("GET", f"/v1/queues/pages/{path}?encoding=base64") for path in paths]
    yield Group(Port.API, [pipeline(page, 8, reads) for page in pages for reads in (True, False)])


def searches(cluster: Cluster) -> Iterator[Group]:
    fixtures.searchable(cluster)
    paths = ["labels/messages?label.label0=none", f"{BACKLOG_TUBE}/messages?older_s=86400"]
    yield Group(Port.API, [Script(request("GET", f"/v1/queues/{path}")) for path in paths])


def selections(cluster: Cluster) -> Iterator[Group]:
    fixtures.searchable(cluster)
    queues = [BACKLOG_TUBE, "labels", fixtures.large_queues(cluster)[0]]
    requests = [request("POST", f"/v1/queues/{queue}/selections", {"all": True}) for queue in queues]
    requests.append(request("POST", "/v1/queues/labels/actions", {"action": "retry", "all": True}))
    requests.append(request("POST", "/v1/queues/labels/preview", {}))
    yield Group(Port.API, map(Script, requests))


def stats(cluster: Cluster) -> Iterator[Group]:
    fixtures.many_queues(cluster)
    fixtures.searchable(cluster)
    paths = ["queues/labels/stats", "queues/labels/observability?range=7d", "usage?days=35", "cluster", "openapi.json"]
    yield Group(Port.API, [pipeline(request("GET", f"/v1/{path}"), 4) for path in paths])


def metrics(cluster: Cluster) -> Iterator[Group]:
    fixtures.many_queues(cluster)
    yield Group(Port.ADMIN, [pipeline(request("GET", path), 8, reads=False) for path in ("/metrics", "/v1/queues", "/v1/status")])


def backups(_: Cluster) -> Iterator[Group]:
    yield Group(Port.ADMIN, [Script(request("GET", "/v1/backup"), reads=reads) for reads in (True, False)])


def unfinished_headers(_: Cluster) -> Iterator[Group]:
    for port in (Port.API, Port.ADF, Port.ADMIN):
        yield Group(port, [unfinished(b"GET / HTTP/1.1\r\nCookie: ".ljust(32_000, b"x"))])


def unfinished_bodies(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "sink")
    yield Group(Port.API, [unfinished(request("POST", "/v1/queues/sink/messages", "x" * 1_000_000))])
    yield Group(Port.ADF, [unfinished(request("POST", "/queue/rpush.json?queue=sink&requestid=1", LARGE))])


def worker_frames(cluster: Cluster) -> Iterator[Group]:
    """Half of the frames are unfinished. The other workers are idle after theirs."""
    fixtures.queue(cluster, "empty")
    whole = frame({"queue": "empty"}, FRAME_BYTES)
    yield Group(Port.API, [websocket("/v1/work", whole), unfinished(whole, upgrade("/v1/work"))])


def stalled_workers(cluster: Cluster) -> Iterator[Group]:
    yield Group(Port.API, [websocket("/v1/work", subscription * 2, reads=False) for subscription in subscriptions(cluster)])


def idle_workers(cluster: Cluster) -> Iterator[Group]:
    """Each worker reads one large batch, and never settles it."""
    yield Group(Port.API, [websocket("/v1/work", subscription) for subscription in subscriptions(cluster)])


def adf_frames(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "sink")
    push = frame({"action": "rpush", "queue": "sink", "requestid": "1", "body": LARGE})
    padded = frame({"action": "count", "queue": "sink", "requestid": "1"}, FRAME_BYTES)
    yield Group(Port.ADF, [websocket("/queue/json", push * 4), unfinished(padded, upgrade("/queue/json"))])


def adf_pulls(cluster: Cluster) -> Iterator[Group]:
    queues = fixtures.large_queues(cluster)
    pairs = [b"".join(frame({"action": "pull", "queue": queue, "requestid": str(n)}) for n in range(2)) for queue in queues]
    yield Group(Port.ADF, [websocket("/queue/json", pair, reads) for pair in pairs for reads in (True, False)])


def adf_http_pulls(cluster: Cluster) -> Iterator[Group]:
    queues = fixtures.large_queues(cluster)
    paths = (f"/queue/pull.json?queue={queues[n % len(queues)]}&requestid=stalled{n}" for n in range(10_000))
    yield Group(Port.ADF, (Script(b"".join(request("GET", f"{path}-{n}") for n in range(8)), reads=False) for path in paths))


def deliveries(cluster: Cluster) -> Iterator[Group]:
    """The receiver of the webhooks never responds."""
    fixtures.queue(cluster, "hook")
    cluster.http().call_all(repeat(batch("hook", repeat({"body": LARGE}, 2)), 300), 4)
    consumer = {"kind": "url", "url": f"http://{HOST}:{RECEIVER_PORT}/", "concurrency": 10_000}
    yield Group(Port.API, [Script(request("PUT", "/v1/queues/hook/consumer", consumer))], 1)


def beanstalk_idle(cluster: Cluster) -> Iterator[Group]:
    fixtures.queue(cluster, "empty")
    yield Group(Port.BEANSTALK, [Script(BLOCK, 2)])


def beanstalk_puts(cluster: Cluster) -> Iterator[Group]:
    """Half of the bodies are unfinished."""
    command = use_sink(cluster) + noisy_put()
    yield Group(Port.BEANSTALK, [Script(command), unfinished(command)], 5_000)


def waiting_puts(cluster: Cluster) -> Iterator[Group]:
    """Each put is pipelined behind a reserve that never gets a job."""
    fixtures.queue(cluster, "empty")
    yield Group(Port.BEANSTALK, [Script(use_sink(cluster) + BLOCK + noisy_put(), 2)], 4_000)


def puts_behind_reads(cluster: Cluster) -> Iterator[Group]:
    """A put is not submitted until the read before it has been answered."""
    yield Group(Port.BEANSTALK, [Script(use_sink(cluster) + (b"stats-tube sink\r\n" + noisy_put()) * 4, 8)], 4_000)


def beanstalk_stalled(cluster: Cluster) -> Iterator[Group]:
    fixtures.many_queues(cluster)
    commands = [fixtures.tube(cluster, "local") + b"peek-ready\r\n" * 500, b"list-tubes\r\n" * 100, b"stats\r\n" * 10_000]
    yield Group(Port.BEANSTALK, [Script(command, reads=False) for command in commands], 3_000)


def beanstalk_watches(cluster: Cluster) -> Iterator[Group]:
    """Watch lists are replicated, so they grow on every node."""
    fixtures.many_queues(cluster)
    yield Group(Port.BEANSTALK, [Script(b"".join(b"watch m%0199d\r\n" % n for n in range(1_023)), 1_023)], 2_000)


def largest_jobs(cluster: Cluster) -> Iterator[Group]:
    """Producers put jobs of `body_bytes_max` into each shard, while workers reserve them."""
    command = noisy_put(cluster.body_bytes_max)
    count = min(150, (256 << 20) // cluster.body_bytes_max)
    tubes = ["local", REMOTE_TUBE] if cluster.other_shard else ["local"]
    yield Group(Port.BEANSTALK, [Script(command * 2, 2, handshake=fixtures.tube(cluster, tube)) for tube in tubes], count)
    workers = [Script(f"watch {tube}\r\n".encode() + b"reserve-with-timeout 1\r\n" * 4, 5) for tube in tubes]
    yield Group(Port.BEANSTALK, workers, count // 2)


def local_puts(cluster: Cluster) -> Iterator[Group]:
    """With a second shard, even the clients of local tubes have a router."""
    yield Group(Port.BEANSTALK, [Script(noisy_put(), handshake=fixtures.tube(cluster, "local"))], 3_000)


def remote_puts(cluster: Cluster) -> Iterator[Group]:
    yield Group(Port.BEANSTALK, [Script(noisy_put(), handshake=fixtures.tube(cluster, REMOTE_TUBE))], 3_000)


def remote_pipelines(cluster: Cluster) -> Iterator[Group]:
    yield Group(Port.BEANSTALK, [Script(fixtures.tube(cluster, REMOTE_TUBE) + noisy_put(30_000) * 8, 8)], 3_000)


def remote_peeks(cluster: Cluster) -> Iterator[Group]:
    """The clients do not read the bodies that the other shard returns."""
    yield Group(Port.BEANSTALK, [Script(fixtures.tube(cluster, REMOTE_TUBE) + b"peek-ready\r\n" * 100, reads=False)])


ONE_SHARD: list[Load] = [
    *(sends, sqs_sends, imports, pulls, stalled_pulls, long_polls, settles, lists, exports, searches, selections, stats, metrics, backups),
    *(unfinished_headers, unfinished_bodies, worker_frames, stalled_workers, idle_workers, adf_frames, adf_pulls, adf_http_pulls),
    *(deliveries, beanstalk_idle, beanstalk_puts, waiting_puts, puts_behind_reads, beanstalk_stalled, beanstalk_watches, largest_jobs),
]
TWO_SHARDS: list[Load] = [local_puts, remote_puts, remote_pipelines, remote_peeks]
LOADS = ONE_SHARD + TWO_SHARDS
