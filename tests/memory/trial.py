"""Runs one draw. `check.py` starts this in a new network namespace, and in the directory that receives the nodes' logs."""

import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from enum import IntEnum
from pathlib import Path

import faults
from clients import HOST, Failure
from cluster import Cluster, Node, wait_for
from crowd import REPLY_TIMEOUT_S, Client, Crowd
from draw import Draw, from_name
from loads import Group
from state import NEARLY_FULL, RECEIVER_PORT, Contents
from traffic import Traffic

# A start may exceed the earlier peak by this much, because a node with a light load never fills its buffers.
START_ALLOWANCE_BYTES = 32 << 20
# A node may close a client that has stalled for 5 s, and a client may have to wait for two turns of the crowd.
TURN_MAX_S = 2.5


class Outcome(IntEnum):
    CLEAN = 0
    FAILED = 1
    INCONCLUSIVE = 3


class Trial:
    def __init__(self, binary: str, draw: Draw, directory: Path) -> None:
        self.draw = draw
        self.outcome = Outcome.CLEAN
        # A busy machine must not cause the documented disconnections by a node that is slow or has lost its lease.
        settings = {"body_bytes_max": draw.body_bytes_max, "drain_timeout_s": 3, "slow_node_ms": 0}
        if draw.fault is not faults.no_majority:
            settings["node_lease_ms"] = 60_000
        sizes = [draw.size, 1] if draw.is_sharded() else [draw.size]
        self.shards = [Cluster(binary, directory, draw.limit_mib, index, size, settings) for index, size in enumerate(sizes)]
        self.cluster = self.shards[0]
        self.nodes = [node for shard in self.shards for node in shard.nodes]
        self.peak_heap = dict.fromkeys(self.nodes, 0)

    def violation(self, text: str) -> None:
        print(f"VIOLATION {text}")
        self.outcome = Outcome.FAILED

    def expect_none(self, clients: Iterable[Client], what: str) -> None:
        for load, count in Counter(client.load for client in clients).items():
            self.violation(f"{count} clients of {load} {what}")

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """Checks that heap and sockets stay below the limit, even if the phase fails for another reason."""
        started = time.monotonic()
        for node in self.nodes:
            node.reset_peaks()
        try:
            yield
        except Failure, OSError:
            # Connections break before the kernel has finished a kill.
            time.sleep(1)
            raise
        finally:
            peaks = ", ".join(f"{node.name} {node.peak}" for node in self.nodes)
            print(f"{name}, {time.monotonic() - started:.0f} s: heap + sockets {peaks} MiB")
            for node in self.nodes:
                self.peak_heap[node] = max(self.peak_heap[node], node.peak_heap)
                if node.cgroup.oom_kills():
                    self.violation(f"{node.name} was killed for lack of memory")
                elif node.peak.total() >= node.cgroup.limit_bytes:
                    self.violation(f"{node.name} used {node.peak} of {self.draw.limit_mib} MiB")
            if not all(shard.sampler.is_alive() for shard in self.shards):
                self.violation("memory is no longer being measured")

    def run(self) -> None:
        if self.draw.fault is faults.slow_disk:
            faults.install_slow_disk(self.cluster)
        for shard in self.shards:
            shard.start()
        contents = Contents(self.cluster, self.draw.fraction)
        with self.phase("fill"):
            if self.draw.is_sharded():
                self.cluster.add_shard(self.shards[1])
            groups = [(load.__name__, group) for load in self.draw.loads for group in load(self.cluster)]
            contents.fill(self.draw.backlog)
            self.cluster.wait_until_ready()
            print("; ".join([f"the state takes {self.cluster.leader.memory_fraction():.0%} of its memory", *contents.refusals]))
        if groups:
            with self.phase("load"):
                self.load(groups)
                for shard in self.shards:
                    shard.wait_until_ready()
                for node in self.nodes:
                    self.check_pool(node)
        self.restart()
        if self.draw.fraction >= NEARLY_FULL:
            with self.phase("delete"):
                contents.drain()

    def load(self, groups: list[tuple[str, Group]]) -> None:
        traffic = Traffic(self.draw, self.cluster, groups)
        with socket.create_server((HOST, RECEIVER_PORT), backlog=4096), closing(Crowd(traffic.clients)) as crowd:
            self.draw.fault(self.cluster, crowd)
            unanswered = crowd.finish()
        print(*traffic.summary(), sep="\n")
        self.expect_none(unanswered, f"got no reply within {REPLY_TIMEOUT_S} s")
        self.expect_none(traffic.mistaken(), "were told that a request is invalid")
        disconnected = list(traffic.wrongly_disconnected())
        if disconnected and crowd.longest_turn_s > TURN_MAX_S and self.outcome is Outcome.CLEAN:
            print(f"{len(disconnected)} clients were disconnected, but the test itself stalled for {crowd.longest_turn_s:.1f} s")
            self.outcome = Outcome.INCONCLUSIVE
        else:
            self.expect_none(disconnected, "kept sending and reading, but were disconnected")

    def check_pool(self, node: Node) -> None:
        try:
            wait_for(f"empty body pool on {node.name}", lambda: node.metric("trellis_body_pool_used_bytes") == 0)
        except Failure as error:
            self.violation(str(error))
        for name, value in node.metrics("trellis_bodies_refused_total").items():
            if value:
                print(f"{node.name} {name} {value:.0f}")

    def restart(self) -> None:
        before = dict(self.peak_heap)
        for node in self.nodes:
            node.kill()
        with self.phase("restart"):
            for node in self.nodes:
                node.start()
            for shard in self.shards:
                shard.wait_until_ready()
        for node in self.nodes:
            if node.peak_heap > before[node] + START_ALLOWANCE_BYTES:
                self.violation(f"{node.name} ran with {before[node] >> 20} MiB of heap, but needed {node.peak_heap >> 20} MiB to start")


def main(binary: str, name: str) -> Outcome:
    # The kernel sizes socket buffers by the MTU, so this uses that of an ordinary network.
    subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500"], check=True)
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    # Unwinding stops the nodes and removes their cgroups.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="trellis-memory-") as directory, ExitStack() as stack:
        trial = Trial(binary, from_name(name), Path(directory))
        for shard in trial.shards:
            stack.callback(shard.close)
        try:
            trial.run()
        except (Failure, OSError) as error:
            trial.violation(f"the draw could not continue: {error}")
        finally:
            for log in Path(directory).glob("*.log"):
                shutil.copy(log, ".")
        return trial.outcome


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
