"""Cases that overload a node after a second shard was added, so that every client has a router."""

import subprocess
from itertools import repeat

from clients import HOST, Crowd, Failure, put
from cluster import Cluster

CLIENTS = 3_000


def join(binary: str, first: Cluster, second: Cluster) -> None:
    for arguments in (["group", "add", f"{HOST}:{second.leader.port + 1}"], ["tubes", "place", "remote", "--group=1"]):
        result = subprocess.run([binary, *arguments, f"--addr={HOST}:{first.leader.admin}"], capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise Failure(result.stderr)


def local_puts(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.port, repeat(put(bytes(65_535)), CLIENTS), handshake=b"use local\r\n")
    crowd.run()


def remote_puts(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.port, repeat(put(bytes(65_535)), CLIENTS), handshake=b"use remote\r\n")
    crowd.run()


def remote_pipelines(cluster: Cluster, crowd: Crowd) -> None:
    crowd.add(cluster.leader.port, repeat(b"use remote\r\n" + put(bytes(30_000)) * 8, CLIENTS))
    crowd.run()


def remote_peeks(cluster: Cluster, crowd: Crowd) -> None:
    """The clients do not read the bodies that the other shard returns."""
    crowd.add(cluster.leader.port, [b"use remote\r\n" + put(bytes(65_535))])
    crowd.run()
    crowd.add(cluster.leader.port, repeat(b"use remote\r\n" + b"peek-ready\r\n" * 100, CLIENTS), reads=False)
    crowd.run(quiet=10)


CASES = [local_puts, remote_puts, remote_pipelines, remote_peeks]
