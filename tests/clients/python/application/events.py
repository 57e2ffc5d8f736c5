"""The settings and the output that the programs share. tests/clients/README.md describes both."""

import itertools
import os
import time
from collections.abc import Iterator

ADDRESS = os.environ["ADDR"]
TUBE = os.environ["TUBE"]
JOB_SECONDS = float(os.environ.get("JOB_SECONDS", "0"))

# The visibility timeout. It outlasts a test, so that a message that was leased to nobody stays hidden.
LEASE_SECONDS = 3600


def report(event: str, key: str) -> None:
    os.write(1, f"{event} {key}\n".encode())


def paced_keys() -> Iterator[str]:
    """Yields a new key every PUT_INTERVAL_MS. It makes up for up to a second of delay."""
    interval = int(os.environ["PUT_INTERVAL_MS"]) / 1000
    due = time.monotonic()
    for number in itertools.count():
        yield f"{os.getpid()}-{number}"
        due = max(due + interval, time.monotonic() - 1)
        time.sleep(max(0, due - time.monotonic()))
