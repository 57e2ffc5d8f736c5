"""A cluster of nodes, each in its own memory cgroup."""

import os
import re
import resource
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from enum import IntEnum
from pathlib import Path
from urllib.request import urlopen

from cgroup import Cgroup, Usage
from clients import HOST, Failure, Http, request

BODY_BYTES_DEFAULT = 65_535
REMOTE_TUBE = "remote"
ADMIN_CONNECTIONS = 256
CONNECTIONS_DEFAULT = 20_000
# The nodes and the test need this many descriptors for the HTTP ports and for files.
DESCRIPTORS_FOR_HTTP = 10_000


class Port(IntEnum):
    """The offset from a node's beanstalkd port."""

    BEANSTALK = 0
    ADMIN = 2
    API = 3
    ADF = 5


def beanstalk_connections() -> int:
    return min(CONNECTIONS_DEFAULT, resource.getrlimit(resource.RLIMIT_NOFILE)[1] - DESCRIPTORS_FOR_HTTP)


def wait_for(what: str, condition: Callable[[], bool], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"no {what} within {seconds} s")
        time.sleep(0.2)


class Node:
    def __init__(self, binary: str, directory: Path, number: int, members: range, limit_mib: int, overrides: dict[str, int]) -> None:
        self.name = f"n{number}"
        self.port = 11300 + 10 * number
        self.admin = self.port + Port.ADMIN
        self.api = self.port + Port.API
        self.log = directory / f"{self.name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("TRELLIS_")}
        self.cgroup = Cgroup(f"trellis-memory-{os.getpid()}-{number}", limit_mib << 20)
        self.peaks_lock = threading.Lock()
        # The sample with the largest total, which need not be the one with the largest heap.
        self.peak = Usage()
        self.peak_heap = 0
        settings = {
            "name": self.name,
            "data_dir": directory / self.name,
            "port": self.port,
            "peer_listen": f"{HOST}:{self.port + 1}",
            "admin_listen": f"{HOST}:{self.admin}",
            "api_listen": f"{HOST}:{self.api}",
            "adf_listen": f"{HOST}:{self.port + Port.ADF}",
            "initial_members": ",".join(f"n{n}={HOST}:{11301 + 10 * n}" for n in members),
            "push_allow": HOST,
            "connections_max": beanstalk_connections(),
            **overrides,
        }
        self.command = [binary, "serve", *(f"--set={key}={value}" for key, value in settings.items())]

    def start(self) -> None:
        # The node reads its limit at startup, so it has to be in the cgroup before it runs.
        enter = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self.cgroup.path)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*enter, *self.command], stdout=log, stderr=log, env=self.environment)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def send_signal(self, number: int) -> None:
        assert self.process
        self.process.send_signal(number)

    def exit_code(self) -> int | None:
        return self.process.poll() if self.process else None

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def is_ready(self) -> bool:
        if not self.is_running():
            raise Failure(f"{self.name} has exited with code {self.exit_code()}")
        try:
            with socket.create_connection((HOST, self.admin), timeout=5) as connection:
                connection.sendall(request("GET", "/readyz"))
                return connection.recv(12).endswith(b"200")
        except OSError:
            return False

    def metrics(self, prefix: str) -> dict[str, float]:
        with urlopen(f"http://{HOST}:{self.admin}/metrics", timeout=90) as response:
            return {name: float(value) for name, value in re.findall(rf"\n({prefix}.*) (\S+)", response.read().decode())}

    def metric(self, name: str) -> float:
        if (value := self.metrics(name).get(name)) is None:
            raise Failure(f"{self.name} does not export {name}")
        return value

    def memory_fraction(self) -> float:
        samples: dict[str, float] = {}

        def is_known() -> bool:
            """A node omits these metrics while it is behind, and a new cluster needs a moment to learn its limit."""
            samples.update(self.metrics("trellis_memory_"))
            return 0 < samples.get("trellis_memory_allowed_bytes", 0) < self.cgroup.limit_bytes

        wait_for(f"memory metrics on {self.name}", is_known)
        return samples["trellis_memory_used_bytes"] / samples["trellis_memory_allowed_bytes"]

    def connections_max(self, port: Port) -> int:
        """The limits that docs/operations/three-machines.md#capacity states."""
        if port is Port.BEANSTALK:
            return min(self.cgroup.limit_bytes // (64 << 10), beanstalk_connections())
        return ADMIN_CONNECTIONS if port is Port.ADMIN else self.cgroup.limit_bytes // (512 << 10)

    def sample(self) -> None:
        with self.peaks_lock:
            usage = self.cgroup.usage()
            self.peak = max(self.peak, usage, key=Usage.total)
            self.peak_heap = max(self.peak_heap, usage.heap)

    def reset_peaks(self) -> None:
        with self.peaks_lock:
            self.peak = self.cgroup.usage()
            self.peak_heap = self.peak.heap


class Cluster:
    def __init__(
        self, binary: str, directory: Path, limit_mib: int, index: int = 0, size: int = 3, settings: dict[str, int] | None = None
    ) -> None:
        """Clusters with different indexes can run at the same time, and have up to three nodes."""
        settings = settings or {}
        members = range(3 * index, 3 * index + size)
        self.binary = binary
        self.directory = directory
        self.body_bytes_max = settings.get("body_bytes_max", BODY_BYTES_DEFAULT)
        self.nodes = [Node(binary, directory, number, members, limit_mib, settings) for number in members]
        self.leader = self.nodes[0]
        self.other_shard: Cluster | None = None
        self.sampler = threading.Thread(target=self.sample, daemon=True)
        self.closed = threading.Event()

    def start(self) -> None:
        for node in self.nodes:
            node.cgroup.create()
            node.start()
        self.sampler.start()
        self.wait_until_ready()

    def sample(self) -> None:
        """The kernel records no peak that leaves out the page cache."""
        while not self.closed.wait(0.05):
            for node in self.nodes:
                node.sample()

    def add_shard(self, other: Cluster) -> None:
        for arguments in (["group", "add", f"{HOST}:{other.leader.port + 1}"], ["tubes", "place", REMOTE_TUBE, "--group=1"]):
            result = subprocess.run([self.binary, *arguments, f"--addr={HOST}:{self.leader.admin}"], capture_output=True, text=True)
            if result.returncode != 0:
                raise Failure(result.stderr)
        self.other_shard = other

    def by_position(self) -> list[Node]:
        """Returns the leader, and then the followers."""
        return sorted(self.nodes, key=lambda node: node is not self.leader)

    def wait_until_ready(self) -> None:
        wait_for("ready cluster", lambda: all(node.is_ready() for node in self.nodes))
        name = Http(self.nodes[0].api).call("GET", "/v1/cluster").get("leader")
        self.leader = next((node for node in self.nodes if node.name == name), self.nodes[0])

    def http(self) -> Http:
        """Clients use the leader, which needs the most memory."""
        return Http(self.leader.api)

    def close(self) -> None:
        self.closed.set()
        if self.sampler.is_alive():
            self.sampler.join()
        for node in self.nodes:
            node.kill()
            node.cgroup.remove()
