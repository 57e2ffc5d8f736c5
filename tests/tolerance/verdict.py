"""Asks a node for its verdict, and compares that with the truth."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from cluster import Node
from truth import Truth


@dataclass
class Verdict:
    # None for a release that has no assessment.
    assessment: dict[str, Any] | None
    # The result of `upgrade check`, or None if it was not run.
    check_passes: bool | None

    def says(self, field: str, node: Node) -> bool:
        return self.assessment is not None and any(voter["name"] == node.name and voter[field] for voter in self.assessment["voters"])

    def tolerates_failure(self) -> bool:
        return self.assessment is not None and bool(self.assessment["failure_tolerance"])

    def allows_stop(self, node: Node) -> bool:
        return self.check_passes or self.says("may_stop", node)


def ask(node: Node, uses_guard: bool) -> Verdict:
    assessment = node.status(probe=uses_guard).get("assessment")
    check = node.cli("upgrade", "check") if uses_guard or assessment is None else None
    with open("verdicts.log", "a") as log:
        print(node.name, assessment, check, file=log)
    return Verdict(assessment, None if check is None else check.returncode == 0)


def false_promises(verdict: Verdict, truth: Truth) -> Iterator[str]:
    """Checks the verdict on every node, although a draw can stop only one."""
    if needed := [node.name for node in truth.nodes if verdict.allows_stop(node) and not truth.may_stop(node)]:
        yield f"the verdict allows stopping {' or '.join(needed)}, which leaves no reliable majority"
    if verdict.check_passes and not truth.can_all_count(set(truth.nodes)):
        yield "`upgrade check` passes despite a fault"
    counting = [node for node in truth.nodes if verdict.says("counts", node)]
    if not truth.can_all_count(set(counting)):
        yield f"{', '.join(node.name for node in counting)} all count despite a fault among them"
    if verdict.assessment and (tolerance := verdict.assessment["failure_tolerance"]) and not truth.tolerates(tolerance):
        yield f"the tolerance of {tolerance} is too high"


def false_alarms(verdict: Verdict, truth: Truth) -> Iterator[str]:
    """Checks the verdict on a cluster with no fault other than a drain. Only one answer passes, so nodes that pass also agree."""

    def is_exact(node: Node) -> bool:
        return verdict.says("counts", node) == (node not in truth.draining) and verdict.says("may_stop", node) == truth.may_stop(node)

    if verdict.check_passes is False and not truth.draining:
        yield "`upgrade check` fails"
    if assessment := verdict.assessment:
        has_full_tolerance = assessment["failure_tolerance"] == len(truth.nodes) // 2
        if not all(map(is_exact, truth.nodes)) or not has_full_tolerance or assessment["warnings"] or assessment["note"]:
            yield f"the assessment is {assessment}"
