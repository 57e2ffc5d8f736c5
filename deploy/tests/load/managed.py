"""Producers and workers on a managed queue, over HTTP. Arguments and output are those of load.py."""

import http.client
import itertools
import json
import signal
import sys
import threading
import time
from typing import Any

QUEUE = "/v1/queues/managed"
LEASE_SECONDS = 10

stopping = threading.Event()


def report(*words: object) -> None:
    sys.stdout.write(f"{time.time():.3f} {' '.join(map(str, words))}\n")


def call(connection: http.client.HTTPConnection, method: str, path: str, body: object) -> Any:
    """Returns the response's JSON, or reports the error and returns None. The next call reconnects."""
    try:
        connection.request(method, path, json.dumps(body))
        response = connection.getresponse()
        content = response.read()
        if response.status < 300:
            return json.loads(content)
        report("error", response.status)
    except (OSError, http.client.HTTPException) as error:
        report("error", type(error).__name__)
    connection.close()
    time.sleep(0.05)
    return None


def produce(connection: http.client.HTTPConnection, producer: int) -> None:
    for number in itertools.count():
        name = f"managed-{producer}-{number}"
        if call(connection, "POST", f"{QUEUE}/messages", {"body": name}) is not None:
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
