"""What the cluster can survive, computed only from the injected faults."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import combinations

from cluster import Node


@dataclass
class Truth:
    nodes: list[Node]
    down: set[Node] = field(default_factory=set)
    # These run, but a majority cannot rely on them.
    impaired: set[Node] = field(default_factory=set)
    # These still vote, but are about to stop, so no other stop may rely on them.
    draining: set[Node] = field(default_factory=set)
    # Pairs in which at least one node cannot open a connection to the other.
    separated: list[set[Node]] = field(default_factory=list)
    # For each fault that can end by itself, a test of whether it is still present.
    temporary: dict[str, Callable[[], bool]] = field(default_factory=dict)

    def others(self, node: Node) -> list[Node]:
        return [other for other in self.nodes if other is not node]

    def can_all_vote(self, group: set[Node]) -> bool:
        return not group & (self.down | self.impaired) and not any(pair <= group for pair in self.separated)

    def can_all_count(self, group: set[Node]) -> bool:
        return self.can_all_vote(group) and not group & self.draining

    def has_majority_without(self, *lost: Node) -> bool:
        majorities = combinations(set(self.nodes) - set(lost), len(self.nodes) // 2 + 1)
        return any(self.can_all_vote(set(majority)) for majority in majorities)

    def may_stop(self, node: Node) -> bool:
        return node in self.down or self.has_majority_without(node, *self.draining)

    def tolerates(self, failures: int) -> bool:
        return all(self.has_majority_without(*lost) for lost in combinations(self.nodes, failures))
