"""Three nodes, each in its own memory cgroup."""

import os
import resource
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from urllib.request import urlopen

from clients import HOST, Failure, Http, request

LIMIT_MIB = 256
CGROUP_V1 = Path("/sys/fs/cgroup/memory")
CGROUP_V2 = Path("/sys/fs/cgroup")
CONNECTIONS_DEFAULT = 20_000
# A node gives its HTTP ports their full share of connections only if beanstalkd clients leave this many descriptors.
DESCRIPTORS_FOR_HTTP = 4_200


def beanstalk_connections() -> int:
    return min(CONNECTIONS_DEFAULT, resource.getrlimit(resource.RLIMIT_NOFILE)[1] - DESCRIPTORS_FOR_HTTP)


def wait_for(what: str, condition: Callable[[], bool], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"no {what} within {seconds} s")
        time.sleep(0.2)


class Node:
    def __init__(self, binary: str, directory: Path, number: int, members: range, limit_mib: int) -> None:
        self.limit_mib = limit_mib
        self.name = f"n{number}"
        self.port = 11300 + 10 * number
        self.admin, self.api, self.adf = self.port + 2, self.port + 3, self.port + 5
        self.log = directory / f"{self.name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.peak_kib = {"RssAnon": 0, "VmHWM": 0}
        self.is_v1 = CGROUP_V1.is_dir()
        self.cgroup = (CGROUP_V1 if self.is_v1 else CGROUP_V2) / f"trellis-memory-{os.getpid()}-{number}"
        settings = {
            "name": self.name,
            "data_dir": directory / self.name,
            "port": self.port,
            "peer_listen": f"{HOST}:{self.port + 1}",
            "admin_listen": f"{HOST}:{self.admin}",
            "api_listen": f"{HOST}:{self.api}",
            "adf_listen": f"{HOST}:{self.adf}",
            "initial_members": ",".join(f"n{n}={HOST}:{11301 + 10 * n}" for n in members),
            "push_allow": HOST,
            "connections_max": beanstalk_connections(),
        }
        self.command = [binary, "serve", *(f"--set={key}={value}" for key, value in settings.items())]

    def create_cgroup(self) -> None:
        limit = self.limit_mib << 20
        if self.is_v1:
            memory, swap, swap_limit = "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", limit
        else:
            (CGROUP_V2 / "cgroup.subtree_control").write_text("+memory")
            memory, swap, swap_limit = "memory.max", "memory.swap.max", 0
        self.cgroup.mkdir()
        (self.cgroup / memory).write_text(str(limit))
        if (self.cgroup / swap).exists():
            (self.cgroup / swap).write_text(str(swap_limit))
        elif len(Path("/proc/swaps").read_text().splitlines()) > 1:
            raise Failure("this kernel cannot limit the swap of a cgroup; turn swap off")

    def start(self) -> None:
        # The node reads its limit at startup, so it has to be in the cgroup before it runs.
        enter = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self.cgroup)]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TRELLIS_")}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*enter, *self.command], stdout=log, stderr=log, env=environment)

    def kill(self) -> None:
        self.sample()
        if self.process:
            self.process.kill()
            self.process.wait()

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def is_ready(self) -> bool:
        if not self.is_running():
            raise Failure(f"{self.name} has exited")
        try:
            with socket.create_connection((HOST, self.admin), timeout=5) as connection:
                connection.sendall(request("GET", "/readyz"))
                return connection.recv(12).endswith(b"200")
        except OSError:
            return False

    def memory_fraction(self) -> float:
        with urlopen(f"http://{HOST}:{self.admin}/metrics", timeout=30) as response:
            samples = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines() if line.startswith("trellis_memory_"))
        return float(samples["trellis_memory_used_bytes"]) / float(samples["trellis_memory_allowed_bytes"])

    def oom_kills(self) -> int:
        words = (self.cgroup / ("memory.oom_control" if self.is_v1 else "memory.events")).read_text().split()
        return int(words[words.index("oom_kill") + 1])

    def sample(self) -> None:
        if not self.process or self.process.returncode is not None:
            return
        try:
            lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        except OSError:
            return
        for name, _, value in (line.partition(":") for line in lines):
            if name in self.peak_kib:
                self.peak_kib[name] = max(self.peak_kib[name], int(value.split()[0]))

    def reset_peaks(self) -> None:
        if self.process and self.is_running():
            Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        self.peak_kib = dict.fromkeys(self.peak_kib, 0)


class Cluster:
    def __init__(self, binary: str, directory: Path, limit_mib: int = LIMIT_MIB, index: int = 0) -> None:
        """Clusters with different indexes can run at the same time."""
        members = range(3 * index, 3 * index + 3)
        self.nodes = [Node(binary, directory, number, members, limit_mib) for number in members]
        self.leader = self.nodes[0]
        self.closed = threading.Event()

    def start(self) -> None:
        for node in self.nodes:
            node.create_cgroup()
        threading.Thread(target=self.sample, daemon=True).start()
        self.restart()

    def sample(self) -> None:
        """The kernel records no peak of anonymous memory, and none at all for a process that it has killed."""
        while not self.closed.wait(0.05):
            for node in self.nodes:
                node.sample()

    def restart(self) -> None:
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start()
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        wait_for("ready cluster", lambda: all(node.is_ready() for node in self.nodes))
        name = Http(self.nodes[0].api).call("GET", "/v1/cluster").get("leader")
        self.leader = next((node for node in self.nodes if node.name == name), self.nodes[0])

    def http(self) -> Http:
        """Clients use the leader, which needs the most memory."""
        return Http(self.leader.api)

    def close(self) -> None:
        self.closed.set()
        for node in self.nodes:
            node.kill()
            if node.cgroup.exists():
                node.cgroup.rmdir()
