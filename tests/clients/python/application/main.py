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
    """Reserves the next job before it deletes the previous one, and so nearly always holds a job."""
    client = connect()
    finished = None
    while True:
        job = None
        try:
            with contextlib.suppress(greenstalk.TimedOutError):
                job = client.reserve(timeout=1 if finished else 5)
            if finished:
                client.delete(finished)
        except OSError as error:
            if finished:
                report("error", f"disconnected with a job: {error!r}")
            client = reconnect()
            job = None
        if job:
            report("run", job.body)
            time.sleep(JOB_SECONDS)
        finished = job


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
            client.put(key)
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
