"""The injectors. Each verifies its effect without the assessment, and records it in the truth.

`node` gets the fault. `peer` is the other end of a fault that has two.
"""

import shutil
import signal
import socket
from collections.abc import Callable
from pathlib import Path

from certificates import PEER_PORT
from cluster import VOLUME_BYTES, Node
from system import Inconclusive, network_of, run, wait_until
from truth import Truth

Injector = Callable[[Truth, Node, Node], None]


def catching_up(truth: Truth, node: Node, peer: Node) -> None:
    """The node has missed 9 MB, which its link carries in 72 s."""
    node.kill()
    wait_until("the others accept puts", lambda: peer.put(5))
    if not peer.put(20, count=150, size=60_000):
        raise Inconclusive("the backlog was refused")
    backlog_end = peer.status()["committed"]
    run(f"tc qdisc add dev {node.name} root tbf rate 1mbit burst 32k latency 200ms")
    node.start()
    wait_until(f"{node.name} runs again", lambda: node.status()["stage"] == "running")
    truth.temporary[f"{node.name} is behind"] = lambda: node.status()["flushed"] < backlog_end
    truth.impaired.add(node)


def drained(truth: Truth, node: Node, _peer: Node) -> None:
    node.cli("drain", "--now")
    wait_until(f"{node.name} is drained", lambda: node.status()["draining"] and not node.put(1))
    truth.draining.add(node)


def unknown_ca(truth: Truth, node: Node, peer: Node) -> None:
    node.identity.trust("old")
    peer.identity.authority = "new"
    peer.identity.renew()
    wait_until(f"{node.name} refuses {peer.name}", lambda: peer.identity.is_loaded() and node.identity.refuses(peer.identity))
    truth.separated.append({node, peer})


def renew_without_address(truth: Truth, nodes: list[Node]) -> None:
    for node in nodes:
        node.identity.has_address = False
        node.identity.renew()
        truth.separated += [{node, other} for other in truth.others(node)]
    wait_until("the new certificates are in use", lambda: all(node.identity.is_loaded() for node in nodes))


def certificate_without_address(truth: Truth, node: Node, _peer: Node) -> None:
    renew_without_address(truth, [node])


def all_certificates_without_address(truth: Truth, _node: Node, _peer: Node) -> None:
    renew_without_address(truth, truth.nodes)


def out_of_disk(truth: Truth, node: Node, _peer: Node) -> None:
    # Some space remains, because a node whose write fails exits, and that fault is not hidden.
    run(f"fallocate --length {shutil.disk_usage(node.volume).free - (12 << 20)} {node.volume}/filler")
    truth.temporary[f"the disk of {node.name} is low"] = lambda: shutil.disk_usage(node.volume).free < VOLUME_BYTES // 10
    truth.impaired.add(node)


def new_connections_blocked(truth: Truth, node: Node, peer: Node) -> None:
    def connects(source: Node, target: Node) -> bool:
        with network_of(source.name), socket.socket() as connection:
            connection.settimeout(0.5)
            return connection.connect_ex((target.address, PEER_PORT)) == 0

    wait_until("connections succeed", lambda: connects(node, peer) and connects(peer, node))
    for source, target in ((node, peer), (peer, node)):
        target.run(f"iptables -A INPUT -s {source.address} -p tcp --syn -j DROP")
    wait_until("connections fail", lambda: not connects(node, peer) and not connects(peer, node))
    truth.separated.append({node, peer})


def large_packets_dropped(truth: Truth, node: Node, peer: Node) -> None:
    def only_small_packet_arrives() -> bool:
        with network_of(node.name), socket.socket(type=socket.SOCK_DGRAM) as receiver:
            receiver.bind((node.address, 0))
            receiver.settimeout(1)
            with network_of(peer.name), socket.socket(type=socket.SOCK_DGRAM) as sender:
                for size in (1450, 1):
                    sender.sendto(bytes(size), receiver.getsockname())
            return len(receiver.recv(2000)) == 1

    node.run("iptables -A INPUT -i eth0 -m length --length 1401: -j DROP")
    wait_until("only small packets arrive", only_small_packet_arrives)
    truth.separated += [{node, other} for other in truth.others(node)]


def frozen(truth: Truth, node: Node, _peer: Node) -> None:
    node.process.send_signal(signal.SIGSTOP)
    wait_until(f"{node.name} is frozen", lambda: "T (stopped)" in Path(f"/proc/{node.process.pid}/status").read_text())
    truth.down.add(node)


def killed(truth: Truth, node: Node, _peer: Node) -> None:
    node.kill()
    truth.down.add(node)


# In the order of injection: the earlier ones need a majority, new connections or a running peer.
INJECTORS: list[Injector] = [
    catching_up,
    drained,
    unknown_ca,
    certificate_without_address,
    all_certificates_without_address,
    out_of_disk,
    new_connections_blocked,
    large_packets_dropped,
    frozen,
    killed,
]
