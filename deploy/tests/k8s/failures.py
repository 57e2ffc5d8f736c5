"""Failures of pods, volumes and machines. Each test runs under load, and ends with a healthy cluster."""

import json
import os
import re
import shlex
import subprocess
import time

from .commands import expect, expect_refusal, wait
from .manual import fill_in, interrupt, procedure
from .release import SERVERS, Release
from .terminal import open_terminal


def follower_dies(release: Release) -> None:
    leader = release.leader()
    release.kill(next(name for name in release.pods() if name != leader))
    release.wait_healthy()


def leader_dies(release: Release) -> None:
    release.kill(release.leader())
    release.wait_healthy()


def leader_stops(release: Release) -> None:
    release.kubectl("delete", "pod", release.leader())
    release.wait_healthy()


def all_die(release: Release) -> None:
    release.kill(SERVERS)
    release.wait_healthy()


def scheduled_pods(release: Release) -> list[str]:
    return [name for name, pod in release.pods().items() if "nodeName" in pod["spec"]]


def volume_lost(release: Release) -> None:
    """Refused while another node is away. Then interrupted, repeated, and run for the next pod without a pause."""
    replace = procedure("k8s-replace-volume")
    before = release.volumes()
    with open_terminal(release) as terminal:
        with release.kept_down("trellis-2"):
            terminal.expect_refusal("trellis-2", replace)
        release.wait_healthy()
        interrupted, _ = interrupt(replace, before="kubectl delete pod")
        # The first pod is the one that could form a second cluster by mistake.
        first_pod = fill_in(replace, {"trellis-0": "trellis-1", "trellis-1": "trellis-0"})
        for script in (interrupted, replace, replace, first_pod):
            # The scheduler can wait for minutes for a claim that is deleted while it binds that claim.
            wait("every pod to have a machine", lambda: (len(names := scheduled_pods(release)) == 3, names))
            terminal.run(script)
    release.wait_healthy()
    kept = [name for name, volume in release.volumes().items() if volume == before[name]]
    expect(kept == ["data-trellis-2"], f"the unchanged volumes are {kept}")


def machine_emptied(release: Release) -> None:
    """While one pod is evicted, the disruption budget must refuse the next eviction."""
    machines = [release.pods()[name]["spec"]["nodeName"] for name in ("trellis-0", "trellis-1")]
    every_machine = release.kubectl("get", "nodes", "--field-selector=spec.unschedulable=false", "--output=name").split()
    flags = ("--ignore-daemonsets", "--pod-selector=app.kubernetes.io/name=trellis,app.kubernetes.io/component=server")
    try:
        release.kubectl("cordon", *every_machine)
        release.kubectl("drain", machines[0], *flags, "--timeout=300s")
        expect_refusal("disruption budget", *release.kubectl_line("drain", machines[1], *flags, "--timeout=10s"))
    finally:
        release.kubectl("uncordon", *every_machine)
    release.wait_healthy()


def majority_away(release: Release) -> None:
    """The liveness probe must not restart a node because it has no majority."""

    def restarts() -> int:
        return int(release.pods()["trellis-2"]["status"]["containerStatuses"][0]["restartCount"])

    before = restarts()
    machines = release.kubectl("get", "nodes", "--field-selector=spec.unschedulable=false", "--output=name").split()
    release.kubectl("cordon", *machines)
    try:
        release.kill("trellis-0", "trellis-1")
        time.sleep(80)  # longer than the probe's failure threshold
        expect(restarts() == before, "trellis-2 was restarted while it had no majority")
    finally:
        release.kubectl("uncordon", *machines)
    release.wait_healthy()


def power_cut(release: Release) -> None:
    """Switches off the leader's machine, after moving the leadership away from the clients' machines."""
    pods = json.loads(release.kubectl("get", "pods", "--output=json"))["items"]
    spared = {pod["spec"]["nodeName"] for pod in pods if pod["metadata"]["name"] in ("plain", "managed")}
    victim, node = next((name, pod["spec"]["nodeName"]) for name, pod in release.pods().items() if pod["spec"]["nodeName"] not in spared)
    lose_machine(release, victim, node, "POWER_OFF", "POWER_ON")


def lose_machine(release: Release, victim: str, node: str, fault: str, repair: str) -> None:
    """Makes a pod the leader, and runs the commands of two environment variables for its machine."""
    if release.leader() != victim:
        release.trellis(victim, "member", "transfer-leader", victim)

    def switch(variable: str) -> None:
        subprocess.run(shlex.split(os.environ[variable].format(node=node, n=re.sub(r"\D", "", node))), check=True)

    switch(fault)
    try:
        wait("the other two nodes to continue", lambda: (len(ready := release.ready()) == 2 and victim not in ready, ready))
    finally:
        switch(repair)
    release.wait_healthy()
