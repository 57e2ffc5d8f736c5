"""Backlogs, each of which fills a cluster with one kind of replicated state."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import count, islice, repeat
from typing import Any

from clients import HOST, Connection, Failure, chunks, put, request
from cluster import Cluster, wait_for

REFUSALS = {"memory_full", "storage_low", "OUT_OF_MEMORY"}
RECEIVER_PORT = 11400
BACKLOG_TUBE = "backlog"
# A backlog of either size grows until it is refused. A nearly full cluster then frees some memory, so that it accepts writes.
FULL = 1.0
NEARLY_FULL = 0.97
ALERT_FRACTION = 0.8
LABELS = {f"label{n}": "v" * 58 for n in range(8)}

Backlog = Callable[["Contents"], None]


@dataclass
class Contents:
    """What the cluster has acknowledged, and so must have after a restart."""

    cluster: Cluster
    fraction: float
    refusals: list[str] = field(default_factory=list)
    jobs: list[int] = field(default_factory=list)
    messages: dict[str, int] = field(default_factory=dict)
    leases: list[str] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)

    def fill(self, backlog: Backlog) -> None:
        if self.fraction == NEARLY_FULL:
            self.create_queue("spare")
            self.cluster.http().call_all(repeat(batch("spare", repeat({}, 100)), 50), 8)
        backlog(self)
        if self.fraction == NEARLY_FULL:
            self.delete_queue("spare")

    def rounds(self, width: int, count_max: int | None = None) -> Iterator[list[int]]:
        """Numbers the items to create. A smaller backlog ends here, before the cluster refuses it."""
        for index, numbers in enumerate(chunks(islice(count(), count_max), width)):
            # Reading the metrics can cost more than a round.
            if self.fraction < NEARLY_FULL and index % 3 == 1 and self.cluster.leader.memory_fraction() >= self.fraction:
                return
            yield numbers

    def refused(self, accepted: int, what: str, code: str) -> None:
        self.refusals.append(f"{code} after {accepted:,} {what}")
        if code not in REFUSALS:
            raise Failure(self.refusals[-1])

    def create_queue(self, name: str, **settings: object) -> None:
        self.cluster.http().call("PUT", f"/v1/queues/{name}", settings)
        self.messages[name] = 0

    def put_until_refused(self, what: str, commands: Callable[[int], list[bytes]]) -> None:
        connection, before = Connection(self.cluster.leader.port), len(self.jobs)
        connection.commands([f"use {BACKLOG_TUBE}\r\n".encode()])
        for numbers in self.rounds(1000):
            replies = connection.commands([command for n in numbers for command in commands(n)])
            self.jobs += [int(reply[9:]) for reply in replies if reply.startswith(b"INSERTED")]
            if refusal := next((reply for reply in replies if not reply.startswith((b"INSERTED", b"USING"))), None):
                return self.refused(len(self.jobs) - before, what, refusal.decode())

    def send_until_refused(self, queue: str, what: str, send: Callable[[int], bytes], width: int = 8) -> None:
        http = self.cluster.http()
        for numbers in self.rounds(width):
            results = [result for response in http.concurrently([send(n) for n in numbers]) for result in results_of(response)]
            self.messages[queue] += sum("code" not in result for result in results)
            if code := first_code(results):
                return self.refused(self.messages[queue], what, code)

    def fill_queue(self, queue: str, what: str, fields: Callable[[int], dict[str, Any]], **settings: object) -> None:
        self.create_queue(queue, **settings)
        self.send_until_refused(queue, what, lambda n: batch(queue, (fields(100 * n + i) for i in range(100))))

    def create_until_refused(
        self, what: str, method: str, path: Callable[[int], str], body: object, width: int = 64, count_max: int | None = None
    ) -> list[str]:
        http, created = self.cluster.http(), list[str]()
        for numbers in self.rounds(width, count_max):
            responses = http.concurrently([request(method, path(n), body) for n in numbers])
            for n, response in zip(numbers, responses, strict=True):
                if "code" not in response:
                    created.append(f"{path(n)}/{response['id']}" if method == "POST" else path(n))
            if code := first_code(responses):
                self.refused(len(created), what, code)
                break
        return created

    def delete_queue(self, name: str) -> None:
        http, path = self.cluster.http(), f"/v1/queues/{name}"
        selected, expected = http.call("POST", f"{path}/selections", {"all": True}), self.messages.pop(name)
        if selected["count"] < expected and not selected.get("at_least"):
            raise Failure(f"{name} has {selected['count']} of {expected} messages")
        response = {"code": "not_empty", "selection": selected["selection"]}
        while response.get("code") == "not_empty" and "selection" in response:
            [response] = http.concurrently([request("DELETE", f"{path}?selection={response['selection']}")])
        if response.get("code", "queue_not_found") != "queue_not_found":
            raise Failure(f"cannot delete {name}: {response}")

    def drain(self) -> None:
        """Deletes everything, which also shows that it was there."""
        connection = Connection(self.cluster.leader.port)
        for jobs in chunks(self.jobs, 1000):
            if others := set(connection.commands([b"delete %d\r\n" % job for job in jobs])) - {b"DELETED"}:
                raise Failure(f"a delete got {others}")
        http = self.cluster.http()
        acks = http.call_all((request("POST", "/v1/queues/q/settle", {"ack": chunk}) for chunk in chunks(self.leases, 100)), 8)
        if any(result["status"] != "done" for response in acks for result in response["results"].values()):
            raise Failure("a lease was lost")
        http.call_all(request("DELETE", path) for path in self.paths)
        for name in list(self.messages):
            self.delete_queue(name)
        wait_for("accepted put", lambda: connection.commands([put(b"x")])[0].startswith(b"INSERTED"), 30)


def batch(queue: str, messages: Iterable[dict[str, Any]]) -> bytes:
    return request("POST", f"/v1/queues/{queue}/messages", {"messages": [{"body": 1, **fields} for fields in messages]})


def results_of(response: dict[str, Any]) -> list[dict[str, Any]]:
    return list(response.get("messages", [response]))


def first_code(results: list[dict[str, Any]]) -> str | None:
    return next((result["code"] for result in results if "code" in result), None)


def settle_all(cluster: Cluster, queue: str, settlement: Callable[[list[str]], object]) -> None:
    http, path = cluster.http(), f"/v1/queues/{queue}"
    pulls = [request("POST", f"{path}/pull", {"max": 100, "timeout_s": 600})] * 8
    while leases := [message["lease_id"] for response in http.call_all(pulls) for message in response["messages"]]:
        http.call_all(request("POST", f"{path}/settle", settlement(chunk)) for chunk in chunks(leases, 100))


def jobs(contents: Contents) -> None:
    contents.put_until_refused("jobs", lambda _: [put(b"x")])


def tubes(contents: Contents) -> None:
    # The tube for the remaining jobs must exist before the limit on tubes is reached.
    Connection(contents.cluster.leader.port).commands([f"use {BACKLOG_TUBE}\r\n".encode(), put(b"x")])
    contents.put_until_refused("tubes", lambda n: [b"use %0200d\r\n" % n, put(b"x")])
    jobs(contents)


def keys(contents: Contents) -> None:
    contents.fill_queue("q", "messages", lambda n: {"key": f"{n:0128}"}, per_key={"ordered": True, "fair": True}, retention_s=86400)


def limited_keys(contents: Contents) -> None:
    """A key's token bucket outlives its messages, and each key that waits for its bucket has a timer."""
    rule = {"key": ["/0"], "dedup": {"id": ["/0"]}}
    contents.create_queue("q", per_key={"fair": True, "rate": {"starts": 1, "per_s": 86400}}, from_body=rule)
    for _ in range(2):
        settle_all(contents.cluster, "q", lambda leases: {"ack": leases})
        contents.messages["q"] = 0
        contents.send_until_refused("q", "messages", lambda n: batch("q", ({"body": [100 * n + i]} for i in range(100))))


def labels(contents: Contents) -> None:
    contents.fill_queue("q", "messages", lambda _: {"labels": LABELS})


def failures(contents: Contents) -> None:
    """Dead letters have an index entry in addition to their error text. TrellisMemoryFilling must fire before the first refusal."""
    fractions = list[float]()

    def fields(number: int) -> dict[str, Any]:
        if number % 800 == 0:
            fractions.append(contents.cluster.leader.memory_fraction())
        return {}

    contents.fill_queue("q", "messages", fields, max_retries=0, exhausted="bury")
    # The last sample was taken just before the batches that were refused.
    if contents.refusals and fractions[-2] <= ALERT_FRACTION:
        raise Failure(f"the memory gauge showed only {fractions[-2]:.0%} shortly before the first refusal")
    settle_all(contents.cluster, "q", lambda leases: {"fail": [{"lease_id": lease, "error": "e" * 4000} for lease in leases]})


def leases(contents: Contents) -> None:
    contents.fill_queue("q", "messages", lambda _: {})
    http, pulls = contents.cluster.http(), [request("POST", "/v1/queues/q/pull", {"max": 100, "timeout_s": 3600})] * 8
    while pulled := [message["lease_id"] for response in http.call_all(pulls) for message in response["messages"]]:
        contents.leases += pulled
    contents.messages["q"] -= len(contents.leases)


def dedup(contents: Contents) -> None:
    """A record outlives its message, so acknowledging the first messages makes room for more records."""
    contents.create_queue("q")
    for start in (0, 10**9):

        def send(n: int, start: int = start) -> bytes:
            return batch("q", ({"dedup": {"id": f"{start + 100 * n + i:0255}", "window_s": 86400}} for i in range(100)))

        settle_all(contents.cluster, "q", lambda leases: {"ack": leases})
        contents.messages["q"] = 0
        contents.send_until_refused("q", "messages", send)


def idempotency(contents: Contents) -> None:
    contents.create_queue("q")
    path = "/v1/queues/q/messages"
    contents.send_until_refused("q", "keys", lambda n: request("POST", path, {"body": 1}, f"Idempotency-Key: {n:0255}\r\n"), 128)


def queues(contents: Contents) -> None:
    """A message gives each queue statistics. Jobs fill the memory that the limit on queues leaves."""
    contents.paths = contents.create_until_refused("queues", "PUT", lambda n: f"/v1/queues/{n:0200}", {}, 128)
    http = contents.cluster.http()
    for paths in chunks(contents.paths, 128):
        responses = http.concurrently([request("POST", f"{path}/messages", {"body": 1}) for path in paths])
        results = [result for response in responses for result in results_of(response)]
        contents.jobs += [int(result["id"].removeprefix("msg_")) for result in results if "code" not in result]
        if code := first_code(results):
            return contents.refused(len(contents.jobs), "messages", code)
    jobs(contents)


def schedules(contents: Contents) -> None:
    contents.create_queue("q")
    schedule = {"cron": "@yearly", "queue": "q", "body": "x" * 36_000}
    contents.paths = contents.create_until_refused("schedules", "PUT", lambda n: f"/v1/schedules/{n:0191}", schedule, 16)


def tokens(contents: Contents) -> None:
    token = {"name": "t" * 100, "rights": [f"read:{n:0200}" for n in range(100)]}
    contents.paths = contents.create_until_refused("tokens", "POST", lambda _: "/v1/tokens", token, 16)
    jobs(contents)


def webhooks(contents: Contents) -> None:
    headers = {f"x-header-{n:02}": "v" * 490 for n in range(16)}
    consumer = {"kind": "url", "url": f"http://{HOST}:{RECEIVER_PORT}/".ljust(2048, "p"), "headers": headers}
    fill_with_webhooks(contents, consumer, 5_100)


def small_webhooks(contents: Contents) -> None:
    fill_with_webhooks(contents, {"kind": "url", "url": f"http://{HOST}:{RECEIVER_PORT}/"}, 10_000)


def fill_with_webhooks(contents: Contents, consumer: object, queue_count: int) -> None:
    contents.paths = [f"/v1/queues/{n:0200}" for n in range(int(queue_count * contents.fraction))]
    contents.cluster.http().call_all(request("PUT", path, {}) for path in contents.paths)
    contents.create_until_refused("webhooks", "PUT", lambda n: f"{contents.paths[n]}/consumer", consumer, 32, len(contents.paths))
    jobs(contents)


BACKLOGS: list[Backlog] = [
    *(jobs, tubes, keys, limited_keys, labels, failures, leases, dedup, idempotency),
    *(queues, schedules, tokens, webhooks, small_webhooks),
]
