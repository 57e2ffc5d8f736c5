"""Producers and workers on a managed queue, over HTTP. Arguments and output are those of load.py.

`retry WHAT` is a failed attempt that is repeated. `error WHAT` is a request that was given up, with the time at which it began.
"""

import http.client
import itertools
import json
import signal
import sys
import threading
import time
import uuid
from typing import Any

QUEUE = "/v1/queues/managed"
LEASE_SECONDS = 10
# The longest pause that a planned operation may cause.
RETRY_SECONDS = 5.0
# That of the HTTP worker in docs/guides/workers.md.
RETRY_DELAY_SECONDS = 0.2

stopping = threading.Event()


def report(*words: object, at: float | None = None) -> None:
    sys.stdout.write(f"{at or time.time():.3f} {' '.join(map(str, words))}\n")


def call(connection: http.client.HTTPConnection, method: str, path: str, body: dict[str, Any], key: str | None = None) -> Any:
    """Returns the response's JSON, or reports an error and returns None.

    As the manual says, only a 5xx status or a broken connection is retried, with the same idempotency key. Like an SDK, it keeps
    its connection after an error response. It leaves a draining node only if that node closes the connection.
    """
    began_at = time.time()
    deadline = time.monotonic() + body.get("wait_s", 0) + RETRY_SECONDS
    while True:
        try:
            connection.request(method, path, json.dumps(body), {"Idempotency-Key": key} if key else {})
            response = connection.getresponse()
            content = response.read()
            if response.status < 300:
                return json.loads(content)
            failure = str(response.status)
            may_retry = response.status >= 500
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            failure = type(error).__name__
            may_retry = True
        time.sleep(RETRY_DELAY_SECONDS)
        if not may_retry or time.monotonic() > deadline:
            report("error", failure, at=began_at)
            return None
        report("retry", failure)


def produce(connection: http.client.HTTPConnection, producer: int) -> None:
    for number in itertools.count():
        name = f"managed-{producer}-{number}"
        if call(connection, "POST", f"{QUEUE}/messages", {"body": name}, key=str(uuid.uuid4())) is not None:
            report("put", name)
        if stopping.wait(0.1):
            return


def work(connection: http.client.HTTPConnection) -> None:
    """After SIGTERM, ends when the queue has been empty for long enough that lost leases have expired."""
    busy_at = time.monotonic()
    while not stopping.is_set() or time.monotonic() < busy_at + LEASE_SECONDS + 5:
        pulled = call(connection, "POST", f"{QUEUE}/pull", {"max": 10, "timeout_s": LEASE_SECONDS, "wait_s": 2})
        if pulled is None or pulled["messages"]:
            busy_at = time.monotonic()
        if pulled and pulled["messages"]:
            for message in pulled["messages"]:
                report("got", message["body"])
            call(connection, "POST", f"{QUEUE}/settle", {"ack": [message["lease_id"] for message in pulled["messages"]]})


def main(address: str, producers: str, workers: str) -> None:
    def connect() -> http.client.HTTPConnection:
        return http.client.HTTPConnection(address, timeout=30)

    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    while call(connect(), "PUT", QUEUE, {"retry_delay_s": 1, "retry_delay_max_s": 1, "max_retries": 100}) is None:
        time.sleep(1)
    threads = [threading.Thread(target=produce, args=(connect(), number)) for number in range(int(producers))]
    threads += [threading.Thread(target=work, args=(connect(),)) for _ in range(int(workers))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main(*sys.argv[1:])
