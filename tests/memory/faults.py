"""Faults. Each connects the crowd and runs it while the fault lasts."""

import signal
import struct
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from clients import Connection, Failure
from cluster import Cluster, Node
from crowd import Crowd

# Longer than `commit_timeout_ms`, and than the time after which a node closes a stalled client.
LOAD_S = 6
# A node without a majority closes its beanstalkd connections after 8 s.
NO_MAJORITY_S = 9
SYNC_S = 0.04
SLOW_DISK_SOURCE = Path(__file__).resolve().parents[1] / "bench/src/servers/slow_disk.c"

Fault = Callable[[Cluster, Crowd], None]


def no_fault(_: Cluster, crowd: Crowd) -> None:
    crowd.connect()
    crowd.run(LOAD_S)


def install_slow_disk(cluster: Cluster) -> None:
    """Makes the nodes preload the benchmarks' library, which delays nothing until `set_sync_interval` is called."""
    library = cluster.directory / "slow_disk.so"
    definitions = ["-DSYNC_NANOS=0", '-DCONTROL_VARIABLE="SLOW_DISK"']
    subprocess.run(["cc", "-shared", "-fPIC", *definitions, str(SLOW_DISK_SOURCE), "-o", str(library)], check=True)
    (cluster.directory / "disk").write_bytes(bytes(24))
    for node in cluster.nodes:
        node.environment |= {"LD_PRELOAD": str(library), "SLOW_DISK": str(cluster.directory / "disk")}


def set_sync_interval(cluster: Cluster, seconds: float) -> None:
    with (cluster.directory / "disk").open("r+b") as control:
        control.write(struct.pack("2q", 0, int(seconds * 1e9)))


def slow_disk(cluster: Cluster, crowd: Crowd) -> None:
    set_sync_interval(cluster, SYNC_S)
    started = time.monotonic()
    for _ in range(10):
        Connection(cluster.leader.port).commands([b"pause-tube default 0\r\n"])
    # The library does not delay the first few syncs.
    if time.monotonic() - started < 5 * SYNC_S:
        raise Failure("the slow disk does not delay writes")
    no_fault(cluster, crowd)
    set_sync_interval(cluster, 0)


def freeze(nodes: list[Node], crowd: Crowd, seconds: float) -> None:
    crowd.connect()
    for node in nodes:
        node.send_signal(signal.SIGSTOP)
    crowd.run(seconds)
    for node in nodes:
        node.send_signal(signal.SIGCONT)


def no_majority(cluster: Cluster, crowd: Crowd) -> None:
    freeze(cluster.by_position()[1:], crowd, NO_MAJORITY_S)


def frozen_shard(cluster: Cluster, crowd: Crowd) -> None:
    assert cluster.other_shard
    freeze(cluster.other_shard.nodes, crowd, LOAD_S)


def drain(cluster: Cluster, crowd: Crowd) -> None:
    """Uses a signal, because the crowd may have taken every connection of the admin port."""
    crowd.connect()
    crowd.run(1)
    cluster.leader.send_signal(signal.SIGTERM)
    deadline = time.monotonic() + 120
    while cluster.leader.is_running() and time.monotonic() < deadline:
        crowd.run(0.1)
    if cluster.leader.exit_code() != 0:
        raise Failure(f"{cluster.leader.name} did not stop cleanly; its exit code is {cluster.leader.exit_code()}")
    cluster.leader.start()


FAULTS: list[Fault] = [no_fault, slow_disk, no_majority, frozen_shard, drain]
