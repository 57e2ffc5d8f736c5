"""Checks that no load kills a node or leaves a client without a reply. Needs root.

The exit code is 0 only if every draw is clean. The logs of the other draws are kept.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from draw import CASES, NAMED, from_name
from trial import Outcome

TRIAL = Path(__file__).resolve().with_name("trial.py")


def draw_names(text: str) -> list[str]:
    if text in CASES:
        return list(CASES[text])
    if text in NAMED:
        return [text]
    first, _, last = text.partition("..")
    last = last or first
    if not (first.isdecimal() and last.isdecimal() and int(first) <= int(last)):
        raise argparse.ArgumentTypeError(f"{text} is not a seed, a range of seeds, or one of: {' '.join([*CASES, *NAMED])}")
    return [str(seed) for seed in range(int(first), int(last) + 1)]


def run_draw(binary: Path, logs: Path, name: str) -> Outcome:
    directory = tempfile.mkdtemp(prefix=f"trellis-memory-{name}-", dir=logs)
    started = time.monotonic()
    result = subprocess.run(
        ["unshare", "--net", sys.executable, "-B", str(TRIAL), str(binary), name],
        cwd=directory,
        # The caller's proxies and Trellis settings must not reach the nodes.
        env={
            "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
            "LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", ""),
            "TMPDIR": tempfile.gettempdir(),
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    outcome = next((outcome for outcome in Outcome if outcome == result.returncode), Outcome.FAILED)
    lines = [f"{outcome.name} {name}: {from_name(name)} ({time.monotonic() - started:.0f} s)"]
    lines += (result.stdout + result.stderr).splitlines()
    if outcome is Outcome.CLEAN:
        shutil.rmtree(directory)
    else:
        lines += [f"logs: {directory}", f"replay: {shlex.join(['python3', '-B', sys.argv[0], str(binary), name])}"]
    print("\n    ".join(lines) + "\n", end="", flush=True)
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument(
        "draws",
        type=draw_names,
        nargs="+",
        help="a seed, an inclusive range such as 1..50, the name of a backlog or a load, or a set of those: state, overload or shards",
    )
    parser.add_argument("--jobs", type=int, default=1, help="how many draws run at a time")
    parser.add_argument("--logs", type=Path, default=tempfile.gettempdir(), help="where logs are kept")
    parser.add_argument("--list", action="store_true", help="describe the draws without running them")
    arguments = parser.parse_args()
    names = [name for names in arguments.draws for name in names]
    if arguments.list:
        print("\n".join(f"{name}: {from_name(name)}" for name in names))
        return 0
    if os.geteuid() != 0:
        sys.exit("memory: cgroups and network namespaces need root")
    arguments.logs.mkdir(parents=True, exist_ok=True)
    run = partial(run_draw, arguments.binary.resolve(), arguments.logs)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(zip(names, pool.map(run, names), strict=True))
    # The other draws may have starved an inconclusive one, so it runs once more, alone.
    results = [(name, run(name) if outcome is Outcome.INCONCLUSIVE else outcome) for name, outcome in results]
    unclean = [f"{name} {outcome.name.lower()}" for name, outcome in results if outcome is not Outcome.CLEAN]
    print("; ".join([f"{len(names) - len(unclean)} of {len(names)} draws are clean", *unclean]))
    return 1 if unclean else 0


if __name__ == "__main__":
    sys.exit(main())
