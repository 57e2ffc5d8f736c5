"""Cases that overload one family of routes on the leader of a nearly full cluster."""

import base64
import socket
from collections.abc import Iterable
from itertools import repeat

from clients import HOST, Crowd, frame, put, request, upgrade
from cluster import Cluster, beanstalk_connections
from state import LABELS, RECEIVER_PORT, Contents, batch

# More than an HTTP port, and the admin port, admit with this memory limit.
CLIENTS = 700
ADMIN_CLIENTS = 300
FRAME_BYTES = 1 << 20
LARGE = "x" * 130_000
# Several queues, because each has its own share of the response budget.
LARGE_QUEUES = [f"large{n}" for n in range(4)]
TUBES = 2_000


def prepare(contents: Contents) -> None:
    """Fills the cluster, and then frees about 3% so that writes are not refused before they cost anything."""
    http = contents.cluster.http()
    for queue in ("spare", "sink", "empty", "hook", "pages"):
        contents.create_queue(queue)
    # Lists include bodies of up to 4 KiB.
    http.call_all(repeat(batch("pages", repeat({"body": "x" * 4_000}, 50)), 2))
    http.call_all(repeat(batch("spare", repeat({}, 100)), 60), 8)
    for queue in LARGE_QUEUES:
        contents.create_queue(queue, max_retries=None, retry_delay_s=0, processing_timeout_s=1)
        http.call_all(repeat(batch(queue, repeat({"body": LARGE}, 2)), 150), 4)
    contents.paths = [f"/v1/queues/{n:0200}" for n in range(TUBES)]
    http.call_all(request("PUT", path, {}) for path in contents.paths)
    contents.create_queue("labels")
    http.call_all((batch("labels", ({"labels": LABELS, "key": f"{n:064}{i:064}"} for i in range(100))) for n in range(100)), 8)
    contents.put_until_refused("jobs", lambda _: [put(b"x")])
    contents.delete_queue("spare")


def mixed(requests: list[bytes], clients: int = CLIENTS) -> Iterable[bytes]:
    return (requests[n % len(requests)] for n in range(clients))


def large_pulls() -> list[bytes]:
    return [request("POST", f"/v1/queues/{queue}/pull", {"max": 100}) for queue in LARGE_QUEUES]


def sends(cluster: Cluster, crowd: Crowd) -> None:
    """Followers forward their writes to the leader, so all nodes get producers."""
    batches = [batch("sink", repeat({"body": LARGE}, 2)), batch("sink", repeat({"body": "x" * 2_500, "labels": LABELS}, 100))]
    for node in cluster.nodes:
        crowd.add(node.api, mixed(batches, CLIENTS if node is cluster.leader else 200))
    crowd.run()


def imports(cluster: Cluster, crowd: Crowd) -> None:
    message = {"body_base64": base64.b64encode(bytes(5_200)).decode(), "labels": LABELS, "error": "e" * 200}
    crowd.add(cluster.leader.api, repeat(request("POST", "/v1/queues/sink/import", {"messages": [message] * 100}), CLIENTS))
    crowd.run()


def pulls(cluster: Cluster, crowd: Crowd) -> None:
    """Each worker reads its messages, and then stays connected."""
    crowd.add(cluster.leader.api, mixed(large_pulls()))
    crowd.run()


def stalled_pulls(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.api, mixed([pull * 8 for pull in large_pulls()]), reads=False)
    crowd.run(quiet=5)


def long_polls(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.api, repeat(request("POST", "/v1/queues/empty/pull", {"max": 100, "wait_s": 60}), CLIENTS))
    crowd.add(cluster.leader.adf, (request("GET", f"/queue/pull.json?queue=empty&requestid={n}") for n in range(CLIENTS)))
    crowd.run()


def settles(cluster: Cluster, crowd: Crowd) -> None:
    failures = [{"lease_id": f"{10**9 + n}.1", "error": "e" * 10_000} for n in range(100)]
    crowd.add(cluster.leader.api, repeat(request("POST", "/v1/queues/sink/settle", {"fail": failures}), CLIENTS))
    crowd.run()


def lists(cluster: Cluster, crowd: Crowd) -> None:
    paths = ["queues?sort=backlog", "queues/labels/keys", "queues/labels/messages", "queues/labels/dead-letters", "in-flight", "schedules"]
    crowd.add(cluster.leader.api, mixed([request("GET", f"/v1/{path}") * 4 for path in paths]))
    crowd.run()


def exports(cluster: Cluster, crowd: Crowd) -> None:
    """An export reads pages of messages, and each long body separately."""
    [large] = cluster.http().call_all([request("POST", "/v1/queues/pages/messages", {"body": LARGE})])
    paths = ["messages", f"messages/{large['messages'][0]['id']}"]
    pages = [request("GET", f"/v1/queues/pages/{path}?encoding=base64") * 8 for path in paths]
    crowd.add(cluster.leader.api, mixed(pages, CLIENTS // 2))
    crowd.add(cluster.leader.api, mixed(pages, CLIENTS // 2), reads=False)
    crowd.run()


def searches(cluster: Cluster, crowd: Crowd) -> None:
    paths = ["labels/messages?label.label0=none", "default/messages?older_s=86400"]
    crowd.add(cluster.leader.api, mixed([request("GET", f"/v1/queues/{path}") for path in paths]))
    crowd.run()


def selections(cluster: Cluster, crowd: Crowd) -> None:
    requests = [request("POST", f"/v1/queues/{queue}/selections", {"all": True}) for queue in ("default", "labels", "large0")]
    requests.append(request("POST", "/v1/queues/labels/actions", {"action": "retry", "all": True}))
    requests.append(request("POST", "/v1/queues/labels/preview", {}))
    crowd.add(cluster.leader.api, mixed(requests))
    crowd.run()


def stats(cluster: Cluster, crowd: Crowd) -> None:
    paths = ["queues/labels/stats", "queues/labels/observability?range=7d", "usage?days=35", "cluster", "openapi.json"]
    crowd.add(cluster.leader.api, mixed([request("GET", f"/v1/{path}") * 4 for path in paths]))
    crowd.run()


def metrics(cluster: Cluster, crowd: Crowd) -> None:
    requests = [request("GET", path) * 8 for path in ("/metrics", "/v1/queues", "/v1/status")]
    crowd.add(cluster.leader.admin, mixed(requests, ADMIN_CLIENTS), reads=False)
    crowd.run(quiet=6)


def backups(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.admin, repeat(request("GET", "/v1/backup"), ADMIN_CLIENTS // 2))
    crowd.add(cluster.leader.admin, repeat(request("GET", "/v1/backup"), ADMIN_CLIENTS // 2), reads=False)
    crowd.run()


def unfinished_headers(cluster: Cluster, crowd: Crowd) -> None:
    head, leader = b"GET / HTTP/1.1\r\nCookie: ".ljust(32_000, b"x"), cluster.leader
    for port, clients in ((leader.api, CLIENTS), (leader.adf, CLIENTS), (leader.admin, ADMIN_CLIENTS)):
        crowd.add(port, repeat(head, clients))
    crowd.run()


def unfinished_bodies(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.api, repeat(request("POST", "/v1/queues/sink/messages", "x" * 1_000_000)[:-1], CLIENTS))
    crowd.add(cluster.leader.adf, repeat(request("POST", "/queue/rpush.json?queue=sink&requestid=1", LARGE)[:-1], CLIENTS))
    crowd.run(5)


def worker_frames(cluster: Cluster, crowd: Crowd) -> None:
    """Half of the frames lack their last byte. The other workers are idle after theirs."""
    whole = frame({"queue": "empty"}, FRAME_BYTES)
    crowd.add(cluster.leader.api, mixed([whole, whole[:-1]]), handshake=upgrade("/v1/work"))
    crowd.run()


def stalled_workers(cluster: Cluster, crowd: Crowd) -> None:
    subscriptions = [frame({"queue": queue, "max_batch_size": 100, "max_batch_wait_ms": 0}) * 2 for queue in LARGE_QUEUES]
    crowd.add(cluster.leader.api, mixed(subscriptions), reads=False, handshake=upgrade("/v1/work"))
    crowd.run(quiet=6)


def idle_workers(cluster: Cluster, crowd: Crowd) -> None:
    """Each worker reads one large batch, and never settles it."""
    subscriptions = [frame({"queue": queue, "max_batch_size": 100, "max_batch_wait_ms": 0}) for queue in LARGE_QUEUES]
    crowd.add(cluster.leader.api, mixed(subscriptions), handshake=upgrade("/v1/work"))
    crowd.run()


def adf_frames(cluster: Cluster, crowd: Crowd) -> None:
    push = frame({"action": "rpush", "queue": "sink", "requestid": "1", "body": LARGE})
    unfinished = frame({"action": "count", "queue": "sink", "requestid": "1"}, FRAME_BYTES)[:-1]
    crowd.add(cluster.leader.adf, mixed([push * 4, unfinished]), handshake=upgrade("/queue/json"))
    crowd.run()


def adf_pulls(cluster: Cluster, crowd: Crowd) -> None:
    pulls = [b"".join(frame({"action": "pull", "queue": queue, "requestid": str(n)}) for n in range(2)) for queue in LARGE_QUEUES]
    crowd.add(cluster.leader.adf, mixed(pulls, CLIENTS // 2), handshake=upgrade("/queue/json"))
    crowd.add(cluster.leader.adf, mixed(pulls, CLIENTS // 2), reads=False, handshake=upgrade("/queue/json"))
    crowd.run()


def adf_http_pulls(cluster: Cluster, crowd: Crowd) -> None:
    paths = (f"/queue/pull.json?queue={LARGE_QUEUES[n % len(LARGE_QUEUES)]}&requestid=stalled{n}" for n in range(CLIENTS))
    crowd.add(cluster.leader.adf, (b"".join(request("GET", f"{path}-{n}") for n in range(8)) for path in paths), reads=False)
    crowd.run(quiet=6)


def beanstalk_idle(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.port, repeat(b"watch empty\r\nignore default\r\nreserve\r\n", beanstalk_connections() + 100))
    crowd.run()


def beanstalk_puts(cluster: Cluster, crowd: Crowd) -> None:
    """Half of the bodies are unfinished."""
    command = b"use sink\r\n" + put(bytes(65_535))
    crowd.add(cluster.leader.port, mixed([command, command[:-3]], 5_000))
    crowd.run()


def waiting_puts(cluster: Cluster, crowd: Crowd) -> None:
    """Each put is pipelined behind a reserve that never gets a job."""
    command = b"use sink\r\nwatch empty\r\nignore default\r\nreserve\r\n" + put(bytes(65_535))
    crowd.add(cluster.leader.port, repeat(command, 4_000))
    crowd.run()


def puts_behind_reads(cluster: Cluster, crowd: Crowd) -> None:
    """A put is not submitted until the read before it has been answered."""
    command = b"use sink\r\n" + (b"stats-tube sink\r\n" + put(bytes(65_535))) * 4
    # Twice as many clients exceed this node's memory; see docs/operations/capacity.md.
    crowd.add(cluster.leader.port, repeat(command, 2_000))
    crowd.run()


def beanstalk_stalled(cluster: Cluster, crowd: Crowd) -> None:
    commands = [b"use large0\r\n" + b"peek-ready\r\n" * 500, b"list-tubes\r\n" * 100, b"stats\r\n" * 10_000]
    crowd.add(cluster.leader.port, mixed(commands, 3_000), reads=False)
    crowd.run(quiet=6)


def beanstalk_watches(cluster: Cluster, crowd: Crowd) -> None:
    """Watch lists are replicated, so they grow on every node."""
    crowd.add(cluster.leader.port, repeat(b"".join(b"watch %0200d\r\n" % n for n in range(1_023)), 2_000))
    crowd.run(20)


def deliveries(cluster: Cluster, crowd: Crowd) -> None:
    """The receiver of the webhooks never responds."""
    crowd.sockets.append(socket.create_server((HOST, RECEIVER_PORT), backlog=4096))
    http = cluster.http()
    http.call_all(repeat(batch("hook", repeat({"body": LARGE}, 2)), 300), 4)
    http.call("PUT", "/v1/queues/hook/consumer", {"kind": "url", "url": f"http://{HOST}:{RECEIVER_PORT}/", "concurrency": 10_000})
    crowd.run(quiet=4)
    http.call("DELETE", "/v1/queues/hook/consumer")


# The cases that write come last, because they use up the free memory.
CASES = [
    *(pulls, stalled_pulls, long_polls, settles, lists, exports, searches, selections, stats, metrics, backups),
    *(unfinished_headers, unfinished_bodies, worker_frames, stalled_workers, idle_workers, adf_pulls),
    *(beanstalk_idle, beanstalk_stalled, beanstalk_watches),
    *(deliveries, adf_frames, adf_http_pulls, waiting_puts, puts_behind_reads, beanstalk_puts, imports, sends),
]
