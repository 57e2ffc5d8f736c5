"""Measures what message history costs: lookup time and memory with a million kept messages, and throughput. Needs root.

Usage: history.py BINARY BENCH [BASELINE]

BENCH is trellis-bench. BASELINE is another build of trellis, against which throughput without history is compared.
"""

import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from clients import HOST, Failure, Http, request
from cluster import Cluster

IN_NAMESPACE = "--in-namespace"
# With this much memory, a node's caches have their default sizes.
LIMIT_MIB = 4096
BATCH = 100
WIDTH = 10
LOOKUPS = 200
ROUNDS = 5
WARM_UP = 1_000_000
HISTORY = {"history_s": 86_400}


@contextmanager
def new_cluster(binary: str) -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(prefix="trellis-history-") as directory,
        closing(Cluster(binary, Path(directory), LIMIT_MIB)) as cluster,
    ):
        cluster.start()
        yield cluster


def message(number: int) -> dict[str, object]:
    return {"body": random.randbytes(127).hex(), "key": f"customer-{number}", "labels": {"order": str(number)}}


def finish(http: Http, numbers: range) -> None:
    """Sends, pulls and acknowledges one message for each number."""
    for first in numbers[:: BATCH * WIDTH]:
        starts = range(first, first + BATCH * WIDTH, BATCH)
        bodies = ({"messages": [message(start + n) for n in range(BATCH)]} for start in starts)
        http.call_all(request("POST", "/v1/queues/q/messages", body) for body in bodies)
        while any(batches := [it["messages"] for it in http.call_all([request("POST", "/v1/queues/q/pull", {"max": BATCH})] * WIDTH)]):
            http.call_all(request("POST", "/v1/queues/q/settle", {"ack": [it["lease_id"] for it in batch]}) for batch in batches if batch)


def look_up(http: Http, kept: int) -> None:
    paths = {"id": "/v1/messages/{}", "key": "/v1/queues/q/search?key=customer-{}", "label": "/v1/queues/q/search?label.order={}"}
    for name, path in paths.items():
        times = []
        for number in random.sample(range(1, kept), LOOKUPS):
            started = time.monotonic()
            found = http.call("GET", path.format(WARM_UP + number if name == "id" else number))
            times.append(1000 * (time.monotonic() - started))
            if found.get("status") != "finished" and len(found.get("messages", ())) != 1:
                raise Failure(f"message {number} was not found by its {name}: {found}")
        print(f"  by {name}: median {statistics.median(times):.1f} ms, slowest {max(times):.1f} ms", flush=True)


def measure_lookups(binary: str) -> None:
    with new_cluster(binary) as cluster:
        http, kept, peaks = cluster.http(), 0, []
        # The bounded caches of a new node fill during its first million messages, with or without history.
        http.call("PUT", "/v1/queues/q", {})
        finish(http, range(WARM_UP))
        http.call("PUT", "/v1/queues/q", HISTORY)
        for target in (100_000, 1_000_000):
            finish(http, range(kept, target))
            kept = target
            print(f"{kept} messages kept in {http.call('GET', '/v1/queues/q/search?id=1')['history']['bytes'] >> 20} MiB")
            for node in cluster.nodes:
                node.reset_peaks()
            look_up(http, kept)
            peaks.append(max(node.peak_kib["RssAnon"] for node in cluster.nodes))
            print(f"  anonymous memory: {' '.join(str(node.peak_kib['RssAnon'] >> 10) for node in cluster.nodes)} MiB", flush=True)
        print(f"memory of the largest node, 1,000,000 to 100,000: {peaks[1] / peaks[0]:.2f}")


def cycles(binary: str, bench: str, settings: dict[str, int]) -> float:
    with new_cluster(binary) as cluster:
        cluster.http().call("PUT", "/v1/queues/q", settings)
        targets = [f"--target={HOST}:{node.port}" for node in cluster.nodes]
        command = [bench, "run", "--mix=cycle", "--tube=q", "--json=-", *targets]
        figures = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
        if cluster.http().call("GET", "/v1/queues/q/stats")["totals"]["done"] < figures["operations"]:
            raise Failure("the load did not use the queue")
        return float(figures["per_second"])


def measure_cycles(binary: str, bench: str, baseline: str | None) -> None:
    ratios: dict[str, list[float]] = {"history on to off": [], "history off to the baseline": []}
    for _ in range(ROUNDS):
        on, off = cycles(binary, bench, HISTORY), cycles(binary, bench, {})
        ratios["history on to off"].append(on / off)
        if baseline:
            ratios["history off to the baseline"].append(off / cycles(baseline, bench, {}))
        print(f"cycles per second: {on:.0f} with history, {off:.0f} without", flush=True)
    for name, values in ratios.items():
        if values:
            print(f"{name}: median {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


def main(arguments: list[str]) -> None:
    if arguments[:1] != [IN_NAMESPACE]:
        if len(arguments) not in (2, 3):
            sys.exit(__doc__)
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-B", __file__, IN_NAMESPACE, *arguments])
    _, binary, bench, *baseline = arguments
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    random.seed(1)
    measure_lookups(binary)
    measure_cycles(binary, bench, next(iter(baseline), None))


if __name__ == "__main__":
    main(sys.argv[1:])
