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
from contextlib import ExitStack, closing, contextmanager
from itertools import pairwise
from pathlib import Path

from clients import HOST, Failure, Http, request
from cluster import Cluster

IN_NAMESPACE = "--in-namespace"
# With this much memory, a node's caches have their default sizes.
LIMIT_MIB = 4096
BATCH = 100
WIDTH = 10
LOOKUPS = 200
ROUNDS = 40
WARM_UP = 1_000_000
HISTORY = {"history_s": 86_400}


@contextmanager
def new_cluster(binary: str, index: int = 0) -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(prefix="trellis-history-") as directory,
        closing(Cluster(binary, Path(directory), LIMIT_MIB, index)) as cluster,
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
            peaks.append(max(node.peak_heap for node in cluster.nodes))
            print(f"  anonymous memory: {' '.join(str(node.peak_heap >> 20) for node in cluster.nodes)} MiB", flush=True)
        print(f"memory of the largest node, 1,000,000 to 100,000: {peaks[1] / peaks[0]:.2f}")


def cycles(cluster: Cluster, bench: str) -> float:
    targets = [f"--target={HOST}:{node.port}" for node in cluster.nodes]
    load = ["--mix=cycle", "--tube=q", "--connections=64", "--warm-up=0.3", "--seconds=1"]
    figures = json.loads(subprocess.run([bench, "run", *load, "--json=-", *targets], capture_output=True, check=True).stdout)
    if cluster.http().call("GET", "/v1/queues/q/stats")["totals"]["done"] < figures["operations"]:
        raise Failure("the load did not use the queue")
    return float(figures["per_second"])


def measure_cycles(binary: str, bench: str, baseline: str | None) -> None:
    """The clusters take many short turns in random order, because the speed of a shared machine varies."""
    binaries = {"on": binary, "off": binary} | ({"baseline": baseline} if baseline else {})
    rates: dict[str, list[float]] = {name: [] for name in binaries}
    with ExitStack() as stack:
        clusters = {name: stack.enter_context(new_cluster(path, index)) for index, (name, path) in enumerate(binaries.items())}
        for name, cluster in clusters.items():
            cluster.http().call("PUT", "/v1/queues/q", HISTORY if name == "on" else {})
        for _ in range(ROUNDS):
            for name in random.sample(list(clusters), len(clusters)):
                rates[name].append(cycles(clusters[name], bench))
    for first, second in pairwise(rates):
        low, median, high = statistics.quantiles(a / b for a, b in zip(rates[first], rates[second], strict=True))
        means = [statistics.mean(rates[name]) for name in (first, second)]
        print(f"cycles per second, {first} to {second}: {means[0]:.0f} / {means[1]:.0f} = {means[0] / means[1]:.2f}")
        print(f"  per round: median {median:.2f}, quartiles {low:.2f} and {high:.2f}")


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
