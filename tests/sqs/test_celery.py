"""An unmodified Celery producer and worker."""

import json
import os
import subprocess
import sys
from pathlib import Path

from harness import wait_for
from helpers import Queue

HERE = Path(__file__).parent


def test_a_worker_runs_tasks_with_retries_and_a_countdown(cluster, sqs, name, tmp_path):
    results = tmp_path / "results"
    results.touch()
    broker = cluster.endpoint.replace("http://", f"sqs://{cluster.key.id}:{cluster.key.secret}@")
    environment = os.environ | cluster.environment() | {"BROKER_URL": broker, "QUEUE": name, "RESULTS": str(results)}
    queue = Queue(sqs, name)
    expected = [*(f"task {number}" for number in range(20)), "attempt 1", "attempt 2", "attempt 3", "countdown start", "countdown end"]

    def recorded() -> list[tuple[str, float]]:
        assert worker.poll() is None, "the worker has exited"
        return [json.loads(line) for line in results.read_text().split("\n")[:-1]]

    command = [sys.executable, "-m", "celery", "--app=celery_app", "worker", "--concurrency=2", "--loglevel=INFO"]
    with subprocess.Popen(command, cwd=HERE, env=environment) as worker:
        try:
            # The worker creates its queue, so the tasks reach a worker that is already polling.
            wait_for("the worker's queue", lambda: sqs.list_queues(QueueNamePrefix=name).get("QueueUrls"), 60)
            subprocess.run([sys.executable, "celery_app.py"], cwd=HERE, env=environment, check=True, timeout=60)
            wait_for("all tasks", lambda: len(recorded()) >= len(expected), 60)
            queue.wait_for_counts(0, 0, 0)
            lines = recorded()
        finally:
            # Unlike a kill, this also ends the worker's child processes.
            worker.terminate()
    assert sorted(label for label, _ in lines) == sorted(expected)
    times = dict(lines)
    assert times["countdown end"] - times["countdown start"] > 1.9
    assert worker.returncode == 0
