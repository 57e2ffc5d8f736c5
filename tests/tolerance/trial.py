"""Runs one draw. check.py starts this in new namespaces and an empty directory, with the arguments BINARY and SEED."""

import os
import subprocess
import sys
import time
from enum import IntEnum

from cluster import Node, serves_within, start_cluster, start_load
from draw import Draw
from faults import drained
from system import Inconclusive, Starvation
from truth import Truth
from verdict import Verdict, ask, false_alarms, false_promises

# Reports and assessments each stay valid for 2 s (design 19.1 and 19.2).
GUARD_DETECTION_S = 5
# Without a guard, connections are tested every 30 s (design 19.3), and a test takes 2 s to time out.
STATUS_DETECTION_S = GUARD_DETECTION_S + 32
OUTAGE_MAX_S = 5
EXIT_TIMEOUT_S = 60


class Outcome(IntEnum):
    """The exit code of a draw."""

    CLEAN = 0
    FAILED = 1
    INCONCLUSIVE = 3


class Failure(Exception):
    """Trellis has broken a rule."""


def confirm(truth: Truth) -> None:
    """Checks that the cluster has exactly the injected faults."""
    for node in truth.nodes:
        if node not in truth.down and node.process.poll() is not None:
            raise Failure(f"{node.name} has exited with the code {node.process.returncode}")
    for state, is_present in truth.temporary.items():
        if not is_present():
            raise Inconclusive(f"expected that {state}")


def obtain_verdict(draw: Draw, truth: Truth) -> Verdict:
    if not draw.uses_guard:
        time.sleep(STATUS_DETECTION_S - GUARD_DETECTION_S)
    starvation = Starvation()
    time.sleep(GUARD_DETECTION_S)
    asked = truth.nodes[draw.asked]
    verdict = ask(asked, draw.uses_guard)
    confirm(truth)
    if all(fault.inject is drained for fault in draw.faults):
        for node in [asked, *truth.others(asked)]:
            answer = verdict if node is asked else ask(node, draw.uses_guard)
            if alarms := "; ".join(false_alarms(answer, truth)):
                problem = f"on {node.name}, a false alarm: {alarms}"
                starvation.rule_out(problem)
                raise Failure(problem)
    return verdict


def terminate(node: Node) -> None:
    node.process.terminate()
    try:
        node.process.wait(EXIT_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise Failure(f"{node.name} still runs {EXIT_TIMEOUT_S} s after SIGTERM") from None


def run_draw(binary: str, draw: Draw) -> str:
    nodes = start_cluster(binary, draw.size)
    print(f"[{' '.join(node.name for node in nodes)}]", end=" ")
    truth = Truth(nodes)
    if draw.is_busy:
        start_load(nodes)
    for fault in draw.faults:
        fault.inject(truth, nodes[fault.node], nodes[fault.peer])
    confirm(truth)
    verdict = obtain_verdict(draw, truth)

    stopped = nodes[draw.stopped]
    if draw.kills or stopped in truth.down:
        stopped.kill()
    else:
        terminate(stopped)
    # Puts start after the exit, because the node could otherwise help to commit them.
    starvation = Starvation()
    serves = serves_within(truth.others(stopped), OUTAGE_MAX_S)
    is_allowed = verdict.allows_stop(stopped)
    summary = f"stopping {stopped.name} was {'allowed' if is_allowed else 'refused'}, and "
    summary += "service continued" if serves else f"no put succeeded within {OUTAGE_MAX_S} s"

    # Starvation never excuses a false promise, because old evidence must not permit a stop.
    if promises := list(false_promises(verdict, truth)):
        raise Failure("; ".join([*promises, summary]))
    # During a drain, the tolerance promises to survive failures of nodes that may not stop on purpose.
    is_tolerated = draw.kills and verdict.tolerates_failure()
    if (is_allowed or is_tolerated) and not serves:
        if stopped in truth.down and not truth.has_majority_without(stopped):
            return f"{summary}; it was already down, and the majority was already lost"
        starvation.rule_out(summary)
        raise Failure(summary)
    return summary


def main() -> Outcome:
    if os.getpid() != 1:
        sys.exit("trial.py changes mounts and the network, so start it through check.py")
    try:
        print(run_draw(sys.argv[1], Draw(int(sys.argv[2]))))
    except Failure as failure:
        print(failure)
        return Outcome.FAILED
    except (Inconclusive, OSError, subprocess.TimeoutExpired) as error:
        print(repr(error))
        return Outcome.INCONCLUSIVE
    return Outcome.CLEAN


if __name__ == "__main__":
    sys.exit(main())
