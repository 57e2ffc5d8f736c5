"""A memory cgroup without swap, under either version of cgroups."""

from dataclasses import dataclass
from pathlib import Path

from clients import Failure

V1 = Path("/sys/fs/cgroup/memory")
V2 = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Usage:
    """Bytes that the kernel cannot reclaim. The heap is all anonymous memory."""

    heap: int = 0
    sockets: int = 0

    def total(self) -> int:
        return self.heap + self.sockets

    def __str__(self) -> str:
        return f"{self.heap >> 20} + {self.sockets >> 20}"


class Cgroup:
    def __init__(self, name: str, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.is_v1 = V1.is_dir()
        self.path = (V1 if self.is_v1 else V2) / name

    def create(self) -> None:
        if not self.is_v1:
            (V2 / "cgroup.subtree_control").write_text("+memory")
        self.path.mkdir()
        (self.path / ("memory.limit_in_bytes" if self.is_v1 else "memory.max")).write_text(str(self.limit_bytes))
        if self.is_v1:
            # Version 1 counts socket buffers separately, and only once they have a limit of their own.
            (self.path / "memory.kmem.tcp.limit_in_bytes").write_text(str(1 << 40))
        swap = self.path / ("memory.memsw.limit_in_bytes" if self.is_v1 else "memory.swap.max")
        if swap.exists():
            swap.write_text(str(self.limit_bytes if self.is_v1 else 0))
        elif len(Path("/proc/swaps").read_text().splitlines()) > 1:
            raise Failure("this kernel cannot limit the swap of a cgroup; turn swap off")

    def counters(self, file: str) -> dict[str, int]:
        return {name: int(value) for name, value in map(str.split, (self.path / file).read_text().splitlines())}

    def usage(self) -> Usage:
        counters = self.counters("memory.stat")
        if self.is_v1:
            return Usage(counters["rss"], int((self.path / "memory.kmem.tcp.usage_in_bytes").read_text()))
        return Usage(counters["anon"], counters["sock"])

    def oom_kills(self) -> int:
        return self.counters("memory.oom_control" if self.is_v1 else "memory.events")["oom_kill"]

    def remove(self) -> None:
        if self.path.exists():
            self.path.rmdir()
