"""Commands, waits, network namespaces and CPU starvation."""

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

PREPARATION_TIMEOUT_S = 45
# A thread is starved if it has waited for a CPU for this share of the time.
STARVED_SHARE = 0.3


class Inconclusive(Exception):
    """The draw could not create its situation, so it proves nothing."""


def run(command: str) -> None:
    """Runs a command whose arguments contain no spaces."""
    result = subprocess.run(command.split(), capture_output=True, text=True, timeout=PREPARATION_TIMEOUT_S)
    if result.returncode != 0:
        raise Inconclusive(f"{command}: {result.stderr.strip()}")


def wait_until(state: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + PREPARATION_TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(OSError):
            if is_reached():
                return
        time.sleep(0.25)
    raise Inconclusive(f"timed out waiting until {state}")


@contextmanager
def network_of(name: str) -> Iterator[None]:
    """Moves this thread into a network namespace. The sockets and processes that it creates stay there."""

    def enter(descriptor: int) -> None:
        try:
            os.setns(descriptor)
        except OSError as error:
            raise Inconclusive(f"setns: {error.strerror}") from error

    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{name}") as target:
        enter(target.fileno())
        try:
            yield
        finally:
            enter(original.fileno())


class Starvation:
    """Measures how long the threads of this PID namespace wait for a CPU, starting now."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._before = self._waits()

    @staticmethod
    def _waits() -> dict[Path, float]:
        waits = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                for path in process.glob("task/*/schedstat"):
                    waits[path] = int(path.read_text().split()[1]) / 1e9
        return waits

    def rule_out(self, problem: str) -> None:
        """Raises `Inconclusive` if a lack of CPU time can explain `problem`."""
        elapsed = time.monotonic() - self._started
        longest = max((wait - self._before.get(path, 0) for path, wait in self._waits().items()), default=0)
        if longest > STARVED_SHARE * elapsed:
            raise Inconclusive(f"a thread waited for a CPU for {longest:.1f} of {elapsed:.1f} s, and {problem}")
