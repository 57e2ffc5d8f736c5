#!/usr/bin/env python3
"""The cluster of compose.yaml with its balancer, without a container engine: nodes are killed, stopped and upgraded while clients
work. `tests/run compose` runs it, as root.

  compose_check.py [ROUNDS]     so many rolling upgrades (3); TRELLIS_BIN is the program, TRELLIS_NEW the one to upgrade to
"""
import collections
import os
import re
import signal
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "compose"))
from without_engine import Compose  # noqa: E402

NODES = ["trellis-0", "trellis-1", "trellis-2"]
PACE = 0.02  # load.py's own pause between two puts


class Load:
    """Clients of one address: what they saw, line by line (load/load.py)."""

    def __init__(self, compose, address):
        command = [sys.executable, "-u", HERE / "load/load.py", f"{address}:11300", "2", "2"]
        self.process = compose.run(*command, stdout=subprocess.PIPE, text=True)
        self.lines = []
        self.reader = threading.Thread(target=lambda: self.lines.extend(line.split() for line in self.process.stdout), daemon=True)
        self.reader.start()

    def pause(self, since, until):
        """The longest time that one producer waited between two acknowledged puts, in seconds."""
        last, longest = {}, 0.0
        for at, what, *rest in list(self.lines):
            if what == "put" and since - 1 <= float(at) <= until:
                producer = rest[0].rsplit("-", 1)[0]
                longest = max(longest, float(at) - last.get(producer, float(at)) - PACE)
                last[producer] = float(at)
        return longest

    def errors(self, since, until):
        return collections.Counter(" ".join(rest) for at, what, *rest in list(self.lines) if what == "error" and since <= float(at) <= until)

    def stop(self):
        self.process.send_signal(signal.SIGTERM)

    def end(self):
        self.process.wait(timeout=120)
        self.reader.join()
        return ({line[2] for line in self.lines if line[1] == "put"}, {line[2] for line in self.lines if line[1] == "got"})


def accepted(compose, node):
    metrics = compose.run("curl", "-s", f"{node}:11302/metrics", stdout=subprocess.PIPE, text=True).communicate(timeout=10)[0]
    return int(re.search(r"^trellis_client_connections_accepted_total (\d+)", metrics, re.M)[1])


def connect(compose, times):
    """New clients of the balancer, one after the other; how many got an answer."""
    script = f"for i in $(seq {times}); do printf 'list-tube-used\\r\\nquit\\r\\n' | nc balancer 11300; done"
    said = compose.run("sh", "-c", script, stdout=subprocess.PIPE, text=True).communicate(timeout=60)[0]
    return said.count("USING default")


def balancer_story(compose):
    """Kills and stops each node in turn, with clients at the balancer."""
    load = Load(compose, "balancer")
    time.sleep(2)
    print(f"{'through the balancer':32} {'pause':>8}  errors that clients saw", flush=True)
    for how in (signal.SIGTERM, signal.SIGKILL):
        for node in NODES:
            since = time.time()
            compose.end(node, how)
            time.sleep(3)
            compose.start(node)
            compose.wait_ready()
            time.sleep(1.5)  # until the balancer knows
            errors = ", ".join(f"{count} × {what}" for what, count in load.errors(since, time.time()).items()) or "none"
            print(f"{node + ': ' + how.name:32} {load.pause(since, time.time()):6.2f} s  {errors}", flush=True)
    for node in NODES:
        draining = compose.run(compose.binary, "drain", "--wait", "30", inside=node, stdout=subprocess.DEVNULL)
        time.sleep(1.5)
        before = accepted(compose, node)
        answered = connect(compose, 30)
        after = accepted(compose, node)
        print(f"{node + ': drain':32} of 30 new clients {answered} were served, {after - before} by the node that drains", flush=True)
        if answered < 30 or after > before:
            sys.exit("a new client was sent to a node that drains, or to none")
        draining.wait(timeout=60)
        compose.end(node)
        compose.start(node)
        compose.wait_ready()
        time.sleep(1.5)
    return [load]


def upgrade_story(compose, rounds):
    """Each node is drained, stopped and started as another program, with clients at each of them."""
    programs = [compose.binary, os.environ.get("TRELLIS_NEW", compose.binary)]
    loads = {node: Load(compose, node) for node in NODES}
    time.sleep(2)
    others, own = [], []
    for round in range(1, rounds + 1):
        compose.binary = programs[round % 2]
        for node in NODES:
            since = time.time()
            draining = compose.run(programs[-1], "drain", "--wait", "60", inside=node, stdout=subprocess.DEVNULL)
            if draining.wait(timeout=120):
                sys.exit(f"{node} did not drain")
            compose.end(node)
            until = time.time()
            compose.start(node)
            compose.wait_ready()
            time.sleep(0.5)
            others += [loads[other].pause(since, time.time()) for other in NODES if other != node]
            own.append(sum(loads[node].errors(since, until).values()))
            refused = sum(sum(loads[other].errors(since, time.time()).values()) for other in NODES if other != node)
            if refused:
                sys.exit(f"clients of other nodes saw {refused} errors")
        print(f"round {round}: pause of clients of other nodes: median {statistics.median(others) * 1000:.0f} ms, "
              f"longest {max(others) * 1000:.0f} ms", flush=True)
    return list(loads.values())


def main(rounds="3"):
    compose = Compose("trcheck")
    try:
        compose.up()
        loads = balancer_story(compose)
        loads += upgrade_story(compose, int(rounds))
        for load in loads:
            load.stop()
        put, got = (set().union(*sets) for sets in zip(*(load.end() for load in loads)))
        print(f"{len(put)} jobs were acknowledged; lost: {len(put - got)}")
        sys.exit(bool(put - got))
    finally:
        compose.down()


main(*sys.argv[1:])
