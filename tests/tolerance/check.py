"""Checks that a cluster can lose a node whenever Trellis says so, despite hidden faults. Needs root.

A draw names nodes by position, where 0 is the first leader. Its result starts with the nodes' names in that order.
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

from draw import Draw
from trial import Outcome

# When a draw ends, the kernel removes its processes, mounts and links with these namespaces.
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
TRIAL = Path(__file__).resolve().with_name("trial.py")


def seed_range(text: str) -> range:
    first, _, last = text.partition("..")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise ValueError(text)
    return seeds


def run_seed(binary: Path, logs: Path, seed: int) -> Outcome:
    directory = tempfile.mkdtemp(prefix=f"trellis-tolerance-{seed}-", dir=logs)
    started = time.monotonic()
    result = subprocess.run(
        [*UNSHARE, sys.executable, "-B", str(TRIAL), str(binary), str(seed)],
        cwd=directory,
        # The caller's proxies and Trellis settings must not reach the nodes.
        env={"PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin", "LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    outcome = next((outcome for outcome in Outcome if outcome == result.returncode), Outcome.FAILED)
    lines = [f"{outcome.name} {seed}: {Draw(seed)} ({time.monotonic() - started:.0f} s)", *(result.stdout + result.stderr).splitlines()]
    if outcome is Outcome.CLEAN:
        shutil.rmtree(directory)
    else:
        lines += [f"logs: {directory}", f"replay: {shlex.join(['python3', '-B', sys.argv[0], str(binary), str(seed)])}"]
    print("\n    ".join(lines) + "\n", end="", flush=True)
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("seeds", type=seed_range, nargs="+", help="a seed, or an inclusive range such as 1..100")
    parser.add_argument("--jobs", type=int, default=1, help="how many draws run at a time")
    parser.add_argument("--logs", type=Path, default=tempfile.gettempdir(), help="where logs are kept")
    parser.add_argument("--list", action="store_true", help="describe the draws without running them")
    arguments = parser.parse_args()
    seeds = [seed for seeds in arguments.seeds for seed in seeds]
    if arguments.list:
        print("\n".join(f"{seed}: {Draw(seed)}" for seed in seeds))
        return 0
    if os.geteuid() != 0:
        sys.exit("tolerance: network and mount namespaces need root")
    arguments.logs.mkdir(parents=True, exist_ok=True)
    run = partial(run_seed, arguments.binary.resolve(), arguments.logs)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(zip(seeds, pool.map(run, seeds), strict=True))
    # The other draws may have starved an inconclusive one, so it runs once more, alone.
    results = [(seed, run(seed) if outcome is Outcome.INCONCLUSIVE else outcome) for seed, outcome in results]
    unclean = [f"{seed} {outcome.name.lower()}" for seed, outcome in results if outcome is not Outcome.CLEAN]
    print("; ".join([f"{len(seeds) - len(unclean)} of {len(seeds)} draws are clean", *unclean]))
    return 1 if unclean else 0


if __name__ == "__main__":
    sys.exit(main())
