"""Derives a situation from a seed. Nodes are given by position, and position 0 leads before the first fault."""

import random
from dataclasses import dataclass

from faults import INJECTORS, Injector, frozen, killed


@dataclass(frozen=True)
class Fault:
    inject: Injector
    node: int
    peer: int


class Draw:
    def __init__(self, seed: int) -> None:
        generator = random.Random(seed)
        self.size = generator.choice([3, 3, 5])
        self.is_busy = generator.random() < 0.5
        # The plain status needs much longer to detect a fault, so few draws use it.
        self.uses_guard = generator.random() < 0.85
        self.kills = generator.random() < 0.5
        positions = range(self.size)
        injectors = sorted(generator.sample(INJECTORS, generator.choice([0, 1, 1, 2, 2])), key=INJECTORS.index)
        self.faults = [
            Fault(inject, node, generator.choice([peer for peer in positions if peer != node]))
            for inject, node in zip(injectors, generator.sample(positions, len(injectors)), strict=True)
        ]
        down = [fault.node for fault in self.faults if fault.inject in (frozen, killed)]
        self.asked = generator.choice([node for node in positions if node not in down])
        # The leader is twice as likely, because its loss makes the others open new connections.
        self.stopped = generator.choice([0, *positions])

    def __str__(self) -> str:
        faults = " + ".join(f"{fault.inject.__name__}({fault.node}, {fault.peer})" for fault in self.faults)
        return (
            f"{self.size} {'busy' if self.is_busy else 'idle'} nodes, {faults or 'no fault'},"
            f" {'guard' if self.uses_guard else 'status'} on {self.asked}, {'kill' if self.kills else 'stop'} {self.stopped}"
        )
