"""Nodes with a network namespace and a volume each. Files are relative to the draw's working directory.

Clients use a node's own loopback interface, so network faults affect only the traffic between nodes.
"""

import http.client
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from certificates import PEER_PORT, Identity, create_authorities
from system import PREPARATION_TIMEOUT_S, network_of, run, wait_until

CLIENT_PORT = 11300
ADMIN_PORT = 11302
VOLUME_BYTES = 512 << 20
# A job fills several packets, so it does not cross a link that drops large ones.
JOB_BYTES = 4000


class Node:
    process: subprocess.Popen[bytes]

    def __init__(self, binary: str, number: int) -> None:
        self.binary = binary
        self.name = f"n{number}"
        self.address = f"192.0.2.{number}"
        self.identity = Identity(self.name, self.address)
        self.volume = Path(self.name)
        self.volume.mkdir()
        run(f"mount -t tmpfs -o size={VOLUME_BYTES} volume {self.volume}")
        run(f"ip netns add {self.name}")
        run(f"ip link add {self.name} up master switch type veth peer name eth0 netns {self.name}")
        self.run(f"ip address add {self.address}/24 dev eth0")
        self.run("ip link set eth0 up")
        self.run("ip link set lo up")

    def run(self, command: str) -> None:
        with network_of(self.name):
            run(command)

    def configure(self, members: Sequence[Node]) -> None:
        settings = {
            "name": self.name,
            "data_dir": str(self.volume.resolve() / "data"),
            "peer_listen": f"{self.address}:{PEER_PORT}",
            "peer_tls": "required",
            "peer_tls_dir": str(self.identity.directory.resolve()),
            "initial_members": [f"{member.name}={member.address}:{PEER_PORT}" for member in members],
        }
        Path(f"{self.name}.toml").write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))

    def start(self) -> None:
        with network_of(self.name), open(f"{self.name}.log", "a") as log:
            self.process = subprocess.Popen([self.binary, "serve", "--config", f"{self.name}.toml"], stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def cli(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        with network_of(self.name):
            return subprocess.run(
                [self.binary, *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=PREPARATION_TIMEOUT_S
            )

    def status(self, *, probe: bool = False) -> dict[str, Any]:
        with network_of(self.name), closing(http.client.HTTPConnection("127.0.0.1", ADMIN_PORT, timeout=15)) as connection:
            connection.request("GET", "/v1/status?probe=true" if probe else "/v1/status")
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(f"the status of {self.name} has the code {response.status}")
            return dict(json.load(response))

    def put(self, timeout_s: float, *, count: int = 1, size: int = JOB_BYTES, pause_s: float = 0) -> bool:
        """Returns whether all jobs were acknowledged."""
        with (
            suppress(OSError),
            network_of(self.name),
            socket.create_connection(("127.0.0.1", CLIENT_PORT), timeout_s) as connection,
            connection.makefile("rb") as replies,
        ):
            for _ in range(count):
                connection.sendall(f"put 0 0 60 {size}\r\n".encode() + os.urandom(size) + b"\r\n")
                if not replies.readline().startswith(b"INSERTED"):
                    return False
                time.sleep(pause_s)
            return True
        return False


def start_cluster(binary: str, size: int) -> list[Node]:
    """Returns the nodes, with the leader first. They end with the caller's PID namespace."""
    # This keeps the names of the network namespaces private.
    run("mount -t tmpfs run /run")
    run("ip link add switch up type bridge")
    create_authorities()
    nodes = [Node(binary, number + 1) for number in range(size)]
    for node in nodes:
        node.configure(nodes)
        node.start()

    def has_joined(node: Node) -> bool:
        status = node.status()
        return bool(status["ready"]) and sum(member["voter"] and member["present"] for member in status["members"]) == size

    wait_until("all nodes are ready voters", lambda: all(map(has_joined, nodes)))
    wait_until("all nodes accept puts", lambda: all(node.put(5) for node in nodes))
    return sorted(nodes, key=lambda node: not node.status()["leads"])


def start_load(nodes: Sequence[Node]) -> None:
    """Puts about ten jobs a second until the draw ends."""

    def produce(node: Node) -> None:
        while True:
            # Connections are short, because a node that stops waits for its clients.
            node.put(5, count=5, pause_s=len(nodes) / 10)
            time.sleep(0.5)

    for node in nodes:
        threading.Thread(target=produce, args=[node], daemon=True).start()


def serves_within(nodes: Sequence[Node], limit_s: float) -> bool:
    """Returns whether any of the nodes acknowledges a new put in time."""
    deadline = time.monotonic() + limit_s
    acknowledged = threading.Event()

    def retry(node: Node) -> None:
        while not acknowledged.wait(0.1) and (remaining := deadline - time.monotonic()) > 0:
            if node.put(remaining):
                acknowledged.set()

    for node in nodes:
        threading.Thread(target=retry, args=[node], daemon=True).start()
    return acknowledged.wait(limit_s)
