"""Checks that no node is killed under a memory limit of 256 MiB. Needs root.

Usage: check.py BINARY [CASE...]

A case is `state`, `overload`, `shards`, or the name of a function in one of those modules. Peaks are in MiB, for each node:
anonymous memory, sampled every 50 ms, and VmHWM, which is exact but includes the reclaimable pages of the binary.
"""

import os
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import overload
import shards
import state
from clients import Crowd, Failure
from cluster import Cluster, Node
from state import Contents

IN_NAMESPACE = "--in-namespace"
KINDS = ["state", "overload", "shards"]


@contextmanager
def new_cluster(binary: str, index: int = 0) -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(prefix="trellis-memory-") as directory,
        closing(Cluster(binary, Path(directory), index=index)) as cluster,
    ):
        cluster.start()
        yield cluster


def measure(name: str, cluster: Cluster, action: Callable[[], str], other_nodes: Sequence[Node] = ()) -> bool:
    """Prints one line of the report, and returns whether the case passed."""
    nodes = [*cluster.nodes, *other_nodes]
    started, kills = time.monotonic(), [node.oom_kills() for node in nodes]
    for node in nodes:
        node.reset_peaks()
    try:
        outcome, passed = action(), True
        cluster.wait_until_ready()
    except (Failure, OSError) as error:
        outcome, passed = str(error), False
        # Connections break before the kernel has finished a kill.
        time.sleep(1)
    killed = [node.name for node, before in zip(nodes, kills, strict=True) if node.oom_kills() > before]
    passed = passed and not killed
    anonymous, resident = (" ".join(f"{node.peak_kib[kind] >> 10:3}" for node in nodes) for kind in ("RssAnon", "VmHWM"))
    print(
        f"{'ok  ' if passed else 'FAIL'} {name:18} anon {anonymous}  VmHWM {resident}  OOM kills: {','.join(killed) or 'none'}"
        f"  {time.monotonic() - started:3.0f} s  {outcome}",
        flush=True,
    )
    for node in nodes:
        if not passed and node.name not in killed:
            for line in node.log.read_text(errors="replace").splitlines()[-2:]:
                print(f"     {node.name}: {line[:200]}", flush=True)
    return passed


def fill(case: Callable[[Contents], None], contents: Contents) -> str:
    case(contents)
    return "; ".join(contents.refusals)


def restart_and_drain(contents: Contents) -> str:
    for node in contents.cluster.nodes:
        node.kill()
        node.reset_peaks()
    contents.cluster.restart()
    contents.drain()
    return "restarted and drained"


def load(case: Callable[[Cluster, Crowd], None], cluster: Cluster) -> str:
    with closing(Crowd()) as crowd:
        case(cluster, crowd)
        return crowd.summary() or "done"


def check_state(binary: str, case: Callable[[Contents], None]) -> bool:
    with new_cluster(binary) as cluster:
        contents = Contents(cluster)
        filled = measure(case.__name__, cluster, partial(fill, case, contents))
        return measure("  restart", cluster, partial(restart_and_drain, contents)) and filled


def check_overload(binary: str, cases: Sequence[Callable[[Cluster, Crowd], None]]) -> bool:
    """The cases share a cluster, so each also meets the memory that earlier ones have left allocated."""
    with new_cluster(binary) as cluster:
        contents = Contents(cluster)
        if not measure("nearly full", cluster, partial(fill, overload.prepare, contents)):
            return False
        passed = True
        for case in cases:
            if not measure(case.__name__, cluster, partial(load, case, cluster)):
                passed = False
                cluster.restart()
        return measure("  restart", cluster, partial(restart_and_drain, contents)) and passed


def check_shards(binary: str, case: Callable[[Cluster, Crowd], None]) -> bool:
    with new_cluster(binary) as first, new_cluster(binary, index=1) as second:
        shards.join(binary, first, second)
        return measure(case.__name__, first, partial(load, case, first), second.nodes)


def main(arguments: list[str]) -> int:
    if not arguments or arguments[0] in ("-h", "--help"):
        sys.exit(__doc__)
    if os.geteuid() != 0:
        sys.exit("memory-check: cgroups and network namespaces need root")
    if arguments[0] != IN_NAMESPACE:
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-B", __file__, IN_NAMESPACE, *arguments])
    binary, names = arguments[1], arguments[2:] or KINDS
    known = [*KINDS, *(case.__name__ for case in state.CASES), *(case.__name__ for case in overload.CASES + shards.CASES)]
    if unknown := [name for name in names if name not in known]:
        sys.exit(f"memory-check: unknown case {unknown[0]}; choose from {' '.join(known)}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    # Unwinding stops the nodes and removes their cgroups.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    results = [check_state(binary, case) for case in state.CASES if {"state", case.__name__} & set(names)]
    if cases := [case for case in overload.CASES if {"overload", case.__name__} & set(names)]:
        results.append(check_overload(binary, cases))
    results += [check_shards(binary, case) for case in shards.CASES if {"shards", case.__name__} & set(names)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
