"""A greenstalk worker that reconnects and repeats its `delete`, or a producer."""

import itertools
import os
import sys
import time

import greenstalk

HOST, PORT = os.environ["ADDR"].rsplit(":", 1)
TUBE = os.environ["TUBE"]


def connect() -> greenstalk.Client:
    return greenstalk.Client((HOST, int(PORT)), use=TUBE, watch=TUBE)


def reconnect() -> greenstalk.Client:
    # The manual advises a pause. A node that is being killed can still accept a connection, and then resets it.
    time.sleep(0.5)
    return connect()


def report(event: str, key: str) -> None:
    os.write(1, f"{event} {key}\n".encode())


def work() -> None:
    client = connect()
    while True:
        try:
            job = client.reserve()
        except OSError:
            client = reconnect()
            continue
        report("run", job.body)
        time.sleep(int(os.environ["JOB_SECONDS"]))
        try:
            client.delete(job)
        except OSError:
            client = reconnect()
            client.delete(job)


def produce() -> None:
    client = None
    for number in itertools.count():
        key = f"{os.getpid()}-{number}"
        try:
            client = client or greenstalk.Client((HOST, int(PORT)), use=TUBE)
            client.put(key)
            report("put", key)
        except (OSError, greenstalk.Error):
            report("put-failed", key)
            client = None
        if client and os.environ["CONNECT"] == "per-request":
            client.close()
            client = None
        time.sleep(int(os.environ["PUT_INTERVAL_MS"]) / 1000)


if __name__ == "__main__":
    {"work": work, "produce": produce}[sys.argv[1]]()
