"""The data that loads work on. Each function creates its data once, before the backlog takes the remaining memory."""

from functools import cache
from itertools import repeat

from clients import Connection, Failure, put, request
from cluster import Cluster
from state import BACKLOG_TUBE, LABELS, batch

LARGE = "x" * 130_000


@cache
def queue(cluster: Cluster, name: str) -> None:
    cluster.http().call("PUT", f"/v1/queues/{name}", {})


@cache
def tube(cluster: Cluster, name: str, body_bytes: int = 65_535) -> bytes:
    """Creates a plain tube with one job, and returns the command that uses it."""
    use = f"use {name}\r\n".encode()
    replies = Connection(cluster.leader.port).commands([use, put(bytes(body_bytes))])
    if not replies[1].startswith(b"INSERTED"):
        raise Failure(f"a put to {name} got {replies[1].decode()}")
    return use


@cache
def large_queues(cluster: Cluster) -> list[str]:
    """There are several, because each has its own share of the response budget. Their messages return after a second."""
    http = cluster.http()
    names = [f"large{n}" for n in range(4)]
    for name in names:
        http.call("PUT", f"/v1/queues/{name}", {"max_retries": None, "retry_delay_s": 0, "processing_timeout_s": 1})
        http.call_all(repeat(batch(name, repeat({"body": LARGE}, 2)), 150), 4)
    return names


@cache
def many_queues(cluster: Cluster) -> None:
    cluster.http().call_all(request("PUT", f"/v1/queues/m{n:0199}", {}) for n in range(2_000))


@cache
def searchable(cluster: Cluster) -> None:
    tube(cluster, BACKLOG_TUBE, 1)
    queue(cluster, "labels")
    batches = (batch("labels", ({"labels": LABELS, "key": f"{n:064}{i:064}"} for i in range(100))) for n in range(100))
    cluster.http().call_all(batches, 8)
