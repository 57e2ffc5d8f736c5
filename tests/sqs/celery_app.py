"""A Celery application whose only Trellis setting is the broker's URL. Each task appends a line to a file."""

import json
import os
import time
from typing import Any

from celery import Celery

app = Celery(broker=os.environ["BROKER_URL"])
app.conf.update(
    task_default_queue=os.environ["QUEUE"],
    task_acks_late=True,
    broker_transport_options={"region": "us-east-1", "is_secure": False, "wait_time_seconds": 1},
)


def _record(label: str) -> None:
    with open(os.environ["RESULTS"], "a") as results:
        results.write(json.dumps([label, time.time()]) + "\n")


def _succeed_at_third_attempt(task: Any) -> None:
    _record(f"attempt {task.request.retries + 1}")
    if task.request.retries < 2:
        raise task.retry(countdown=0)


record = app.task(_record, name="record")
flaky = app.task(_succeed_at_third_attempt, name="flaky", bind=True)

if __name__ == "__main__":
    for number in range(20):
        record.delay(f"task {number}")
    flaky.delay()
    _record("countdown start")
    record.apply_async(["countdown end"], countdown=2)
