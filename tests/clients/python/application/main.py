"""greenstalk workers that reconnect, and a producer."""

import contextlib
import itertools
import os
import sys
import time

import greenstalk

from events import ADDRESS, JOB_SECONDS, TUBE, report

HOST, PORT = ADDRESS.rsplit(":", 1)
WATCHED = [TUBE, *os.environ.get("OTHER_TUBES", "").split()]
TTR_SECONDS = int(os.environ.get("TTR_SECONDS", "60"))
BATCH_SIZE = 10
BATCH_SECONDS = 0.5


def connect() -> greenstalk.Client:
    return greenstalk.Client((HOST, int(PORT)), use=TUBE, watch=WATCHED)


def reconnect() -> greenstalk.Client:
    # The manual advises a pause. A node that is being killed can still accept a connection, and then resets it.
    time.sleep(0.5)
    return connect()


def work() -> None:
    client = connect()
    while True:
        try:
            job = client.reserve()
        except OSError:
            client = reconnect()
            continue
        report("run", job.body)
        time.sleep(JOB_SECONDS)
        try:
            client.delete(job)
        except OSError:
            client = reconnect()
            client.delete(job)


def work_ahead() -> None:
    """Reserves the next batch before it deletes the previous one. It nearly always holds jobs, and finds more ready."""
    client = connect()
    finished: list[greenstalk.Job] = []
    while True:
        batch: list[greenstalk.Job] = []
        try:
            with contextlib.suppress(greenstalk.TimedOutError):
                while len(batch) < BATCH_SIZE:
                    batch.append(client.reserve(timeout=0 if finished or batch else 5))
            for job in finished:
                client.delete(job)
        except OSError as error:
            if finished or batch:
                report("error", f"disconnected with a job: {error!r}")
            client = reconnect()
            batch = []
        for job in batch:
            report("run", job.body)
        if batch:
            time.sleep(BATCH_SECONDS)
        finished = batch


def idle() -> None:
    """Waits on empty tubes, for JOB_SECONDS at a time."""
    client = connect()
    while True:
        report("poll", "")
        try:
            client.reserve(timeout=int(JOB_SECONDS))
        except greenstalk.TimedOutError:
            pass
        except greenstalk.Error as error:
            report("error", repr(error))
        except OSError:
            report("poll", "")
            client = reconnect()


def produce() -> None:
    client = None
    for number in itertools.count():
        key = f"{os.getpid()}-{number}"
        try:
            client = client or greenstalk.Client((HOST, int(PORT)), use=TUBE)
            client.put(key, ttr=TTR_SECONDS)
            report("put", key)
        except (OSError, greenstalk.Error) as error:
            if isinstance(error, greenstalk.Error):
                report("error", repr(error))
            report("put-failed", key)
            client = None
        if client and os.environ["CONNECT"] == "per-request":
            client.close()
            client = None
        time.sleep(int(os.environ["PUT_INTERVAL_MS"]) / 1000)


if __name__ == "__main__":
    {"work": work, "work-ahead": work_ahead, "idle": idle, "produce": produce}[sys.argv[1]]()
