"""Derives a situation from a seed, or from the name of one backlog or load."""

import random
from collections.abc import Sequence
from dataclasses import dataclass

import faults
import loads
import state
from cluster import BODY_BYTES_DEFAULT
from faults import FAULTS, Fault
from loads import LOADS, Load
from state import BACKLOGS, FULL, NEARLY_FULL, Backlog

BODY_SIZES = [*[BODY_BYTES_DEFAULT] * 7, 524_280, 1 << 20, 4 << 20, 16 << 20, 64 << 20]
# The memory limit in MiB, the backlog, and the choices for its size. Larger nodes take longer to fill, so they are rare.
STATES: list[tuple[int, Backlog, list[float]]] = [
    *((256, backlog, sizes) for backlog in BACKLOGS for sizes in ([NEARLY_FULL, FULL], [0.5, 0.75, 0.9], [0.02])),
    *((limit, state.keys, sizes) for limit in (512, 1024) for sizes in ([0.9], [0.6], [0.02])),
]


@dataclass(frozen=True)
class Draw:
    loads: Sequence[Load] = ()
    fault: Fault = faults.no_fault
    size: int = 3
    limit_mib: int = 256
    body_bytes_max: int = BODY_BYTES_DEFAULT
    backlog: Backlog = state.jobs
    # The backlog's share of the memory for replicated state.
    fraction: float = NEARLY_FULL
    # Whether a port may get more clients than it admits.
    exceeds_connections: bool = True

    def is_sharded(self) -> bool:
        return self.fault is faults.frozen_shard or any(load in loads.TWO_SHARDS for load in self.loads)

    def __str__(self) -> str:
        return (
            f"{self.size} x {self.limit_mib} MiB{' and a second shard' if self.is_sharded() else ''}, -z {self.body_bytes_max},"
            f" {self.backlog.__name__} at {self.fraction:.0%}, {' + '.join(load.__name__ for load in self.loads) or 'no load'}"
            f" {'beyond' if self.exceeds_connections else 'within'} the connection limits, {self.fault.__name__}"
        )


# These seeds keep their meaning when the lists change.
FIXED = {
    # `tests/run test-faults` runs this draw with a debug build. A single node needs no timely heartbeats.
    1: Draw(
        [loads.largest_jobs, loads.long_polls, loads.unfinished_headers],
        faults.slow_disk,
        size=1,
        body_bytes_max=524_280,
        fraction=0.02,
        exceeds_connections=False,
    ),
    # 4,000 clients pipeline reads and puts at a nearly full node.
    2: Draw([loads.puts_behind_reads, loads.long_polls, loads.backups], exceeds_connections=False),
}
CASES = {
    "state": {backlog.__name__: Draw(backlog=backlog, fraction=FULL) for backlog in BACKLOGS},
    "overload": {load.__name__: Draw([load]) for load in loads.ONE_SHARD},
    "shards": {load.__name__: Draw([load], fraction=0.02) for load in loads.TWO_SHARDS},
}
NAMED = {name: draw for draws in CASES.values() for name, draw in draws.items()}


def sample[T](name: str, choices: Sequence[T], seed: int) -> T:
    """Samples without replacement across seeds, so that consecutive seeds use every choice before they repeat one."""
    cycle, position = divmod(seed - len(FIXED) - 1, len(choices))
    return random.Random(f"{name} {cycle}").sample(choices, len(choices))[position]


def from_seed(seed: int) -> Draw:
    if seed in FIXED:
        return FIXED[seed]
    generator = random.Random(seed)
    limit_mib, backlog, fractions = sample("state", STATES, seed)
    body_bytes_max = sample("body", BODY_SIZES, seed)
    fault = sample("fault", FAULTS, seed)
    candidates = [sample("load", LOADS, seed)]
    # A large `body_bytes_max` and a frozen shard have no effect on most loads.
    if body_bytes_max > BODY_BYTES_DEFAULT:
        candidates.append(loads.largest_jobs)
    if fault is faults.frozen_shard:
        candidates.append(generator.choice([loads.remote_puts, loads.remote_pipelines]))
    candidates += generator.sample(LOADS, 3)
    return Draw(
        loads=list(dict.fromkeys(candidates))[:3],
        fault=fault,
        size=3 if fault is faults.no_majority else generator.choice([1, 1, 3]),
        limit_mib=limit_mib,
        body_bytes_max=body_bytes_max,
        backlog=backlog,
        fraction=generator.choice(fractions),
        exceeds_connections=generator.random() < 0.3,
    )


def from_name(name: str) -> Draw:
    return from_seed(int(name)) if name.isdecimal() else NAMED[name]
