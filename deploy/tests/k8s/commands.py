"""Runs kubectl and Helm, and waits for conditions."""

import os
import shlex
import subprocess
import time
from collections.abc import Callable


class CheckError(Exception):
    """A test did not see what it expected."""


def expect(condition: object, message: str) -> None:
    if not condition:
        raise CheckError(message)


def command(*words: object) -> list[str]:
    """A command line that reaches the cluster."""
    return [*shlex.split(os.environ.get("ON", "")), *map(str, words)]


def attempt(*words: object, stdin: bytes | None = None) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command(*words), input=stdin, capture_output=True, timeout=900, check=False)


def run_binary(*words: object, stdin: bytes | None = None) -> bytes:
    done = attempt(*words, stdin=stdin)
    output = (done.stderr or done.stdout).decode(errors="replace").strip()
    expect(done.returncode == 0, f"{shlex.join(map(str, words))}: {output}")
    return done.stdout


def run(*words: object, stdin: str | None = None) -> str:
    return run_binary(*words, stdin=None if stdin is None else stdin.encode()).decode()


def expect_refusal(reason: str, *words: object) -> None:
    """The command must fail, and its output must contain the reason."""
    done = attempt(*words)
    output = (done.stdout + done.stderr).decode()
    line = shlex.join(map(str, words))
    expect(done.returncode != 0, f"{line} was not refused")
    expect(reason in output, f"{line} failed without mentioning {reason!r}: {output}")


def wait(what: str, probe: Callable[[], tuple[bool, object]], seconds: float = 300) -> None:
    """Polls until the probe's first value is true. Its second value is reported after a timeout."""
    deadline = time.monotonic() + seconds
    while not (seen := probe())[0]:
        expect(time.monotonic() < deadline, f"waited {seconds} s for {what}; last seen: {seen[1]}")
        time.sleep(2)
