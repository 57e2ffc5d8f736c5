"""Clients that run in pods of the release's namespace."""

import collections
import contextlib
import itertools
import json
import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .commands import command, expect, wait
from .release import DEPLOY, Release

SCRIPTS = DEPLOY / "tests/load"
HTTP_SCRIPT = "managed.py"
# That script sends no token.
OPEN_API = "api.enabled=true,config.api_auth=none"

# The time on the client's clock, the kind, and the other words of a line.
Event = tuple[float, str, list[str]]


def tally(events: list[Event], wanted: str) -> str:
    """Counts the events of one kind, as in "3 503, 1 TimeoutError"."""
    counts = collections.Counter(" ".join(rest) for _, kind, rest in events if kind == wanted)
    return ", ".join(f"{count} {what}" for what, count in counts.most_common())


def start_pod(
    release: Release, name: str, script: Path, *arguments: str, tube: str = "load", modules: dict[str, str] | None = None, **spec: Any
) -> None:
    """Runs Python with these arguments. The script and the files in `modules` are in /scripts. `spec` has further fields of the pod."""
    release.create("ConfigMap", name, data={script.name: script.read_text(), **(modules or {})})
    container = {
        "image": os.environ.get("CLIENT_IMAGE", "docker.io/library/python:3.15-alpine"),
        "command": ["python3", "-u", *arguments],
        "env": [{"name": "LOAD_TUBE", "value": tube}],
        "volumeMounts": [{"name": "scripts", "mountPath": "/scripts"}],
    }
    spec["volumes"] = [{"name": "scripts", "configMap": {"name": name}}, *spec.get("volumes", [])]
    release.create_pod(name, container, **spec)
    release.kubectl("wait", f"pod/{name}", "--for=condition=Ready", "--timeout=180s")


class Client:
    """Sends single requests through load/probe.py."""

    def __init__(self, release: Release, host: str = "trellis") -> None:
        self.release = release
        self.host = host
        self.jobs: dict[str, str] = {}
        start_pod(release, "client", SCRIPTS / "probe.py", "-c", "import signal; signal.pause()")

    def call(self, action: str, **arguments: object) -> Any:
        words = ("exec", "--stdin", "client", "--", "python3", "/scripts/probe.py", action)
        return json.loads(self.release.kubectl(*words, stdin=json.dumps(arguments)))

    def put_jobs(self, tube: str = "default") -> None:
        self.jobs |= self.call("put", host=self.host, tube=tube, count=50)

    def expect_jobs(self) -> None:
        missing = self.call("missing", host=self.host, jobs=self.jobs)
        expect(self.jobs and not missing, f"{len(missing)} of {len(self.jobs)} acknowledged jobs are missing")


class Load:
    """Producers and workers. The script prints one line for each put, delivery and error."""

    def __init__(self, release: Release, name: str, script: str, address: str, tube: str = "load", **spec: Any) -> None:
        self.release = release
        self.name = name
        self.script = script
        self.events: list[Event] = []
        self.reported = 0
        # A worker needs two writes for each job, so fewer workers would build up a backlog.
        producers = int(os.environ.get("CLIENTS", "2"))
        self.output = self.start([address, str(producers), str(2 * producers)], tube, **spec)
        self.reader = threading.Thread(target=self._follow, daemon=True)
        self.reader.start()
        self.wait_for_puts()

    def start(self, arguments: list[str], tube: str, **spec: Any) -> subprocess.Popen[str]:
        """Starts the script, and returns a process that prints its output."""
        start_pod(self.release, self.name, SCRIPTS / self.script, f"/scripts/{self.script}", *arguments, tube=tube, **spec)
        return subprocess.Popen(command(*self.release.kubectl_line("logs", "--follow", self.name)), stdout=subprocess.PIPE, text=True)

    def stop(self) -> None:
        self.release.kubectl("exec", self.name, "--", "python3", "-c", "import os; os.kill(1, 15)")
        self.release.kubectl("wait", f"pod/{self.name}", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=300s")

    def _follow(self) -> None:
        with self.output:
            for at, kind, *rest in map(str.split, self.output.stdout or []):
                self.events.append((float(at), kind, rest))

    def wait_for_puts(self) -> None:
        """Waits for new puts, so that a pause is counted in the test that caused it."""
        seen = len(self.events)

        def probe() -> tuple[bool, object]:
            return sum(kind == "put" for _, kind, _ in self.events[seen:]) >= 20, self.events[-3:]

        wait(f"puts by {self.name}", probe)

    def report(self) -> float:
        """Prints what happened since the last report. Returns the longest time in which no put was acknowledged."""
        self.wait_for_puts()
        earlier, recent = self.events[: self.reported], self.events[self.reported :]
        self.reported += len(recent)
        puts = sorted(at for at, kind, _ in recent if kind == "put")
        times = [at for at, kind, _ in earlier if kind == "put"][-1:] + puts
        pause = max(after - before for before, after in itertools.pairwise(times))
        failures = f"errors: {tally(recent, 'error') or 'none'}, retries: {tally(recent, 'retry') or 'none'}"
        print(f"  {self.name}: {len(puts)} puts, longest pause {pause:.1f} s, {failures}")
        return pause

    def finish(self) -> str:
        """Stops the producers and lets the workers empty the queue. Every acknowledged job must have been delivered."""
        self.stop()
        self.reader.join()
        put = {rest[0] for _, kind, rest in self.events if kind == "put"}
        delivered = collections.Counter(rest[0] for _, kind, rest in self.events if kind == "got")
        lost = sorted(put - delivered.keys())
        expect(not lost, f"{self.name}: {len(lost)} of {len(put)} acknowledged jobs were lost: {lost[:20]}")
        return f"{self.name}: {len(put)} jobs acknowledged, 0 lost, {delivered.total() - len(delivered)} delivered again"


def start_loads(release: Release) -> list[Load]:
    """Load on a plain tube and on a managed queue. Needs OPEN_API."""
    return [Load(release, "plain", "load.py", "trellis:11300"), Load(release, "managed", HTTP_SCRIPT, "trellis:11303")]


@contextlib.contextmanager
def no_http_errors(loads: list[Load]) -> Iterator[None]:
    """No HTTP request that begins in this block may be given up. An earlier one may still time out because of the previous test."""
    starts = {load: max(at for at, _, _ in load.events) for load in loads if load.script == HTTP_SCRIPT}
    yield
    for load, start in starts.items():
        errors = tally([event for event in load.events if event[0] > start], "error")
        expect(not errors, f"{load.name}: requests failed despite their retries: {errors}")


def report_loads(loads: list[Load], pause_max: float | None) -> None:
    pause = max(load.report() for load in loads)
    expect(pause_max is None or pause <= pause_max, f"expected a pause of at most {pause_max} s")
