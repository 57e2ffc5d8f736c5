"""Clients that connect through the Service of `proxy.enabled`, and must notice only pauses."""

import collections
import functools
import itertools
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from .clients import Load
from .commands import expect, wait
from .failures import lose_machine
from .manual import fill_in, procedure
from .previous import install_previous
from .release import CHART, DEPLOY, Json, Release, image_values, is_ready, machines
from .sidecar import expect_undisturbed
from .terminal import open_terminal

PAUSE_MAX = 5
CLIENTS_IN_POD = 10
PROXIES = "--selector=app.kubernetes.io/name=trellis-proxy"


def proxies(release: Release) -> dict[str, Json]:
    """The ready proxies by machine."""
    pods = json.loads(release.kubectl("get", "pods", PROXIES, "--output=json"))["items"]
    return {pod["spec"]["nodeName"]: pod for pod in pods if is_ready(pod)}


def processes(release: Release, hosts: list[str]) -> dict[str, str]:
    """The container ID of each ready proxy on these machines, which any restart changes."""
    return {host: pod["status"]["containerStatuses"][0]["containerID"] for host, pod in proxies(release).items() if host in hosts}


def wait_for_proxies(release: Release, hosts: list[str]) -> None:
    wait(f"proxies on {hosts}", lambda: (set(hosts) <= (found := proxies(release)).keys(), list(found)))


@functools.cache
def greenstalk_source() -> str:
    """The client's image has only the standard library, so its pod gets the module as a file."""
    requirements = DEPLOY.parent / "tests/clients/python/requirements.txt"
    with tempfile.TemporaryDirectory() as directory:
        pip = [sys.executable, "-m", "pip", "install", f"--target={directory}", f"--constraint={requirements}", "greenstalk"]
        done = subprocess.run(pip, text=True, capture_output=True, timeout=300, check=False)
        expect(done.returncode == 0, f"cannot install greenstalk: {done.stderr.strip()}")
        return Path(directory, "greenstalk/__init__.py").read_text()


def start_clients(release: Release, name: str, host: str) -> Load:
    return Load(release, name, "naive.py", "trellis-proxy:11300", modules={"greenstalk.py": greenstalk_source()}, nodeName=host)


def longest_pause(load: Load, since: float) -> float:
    """Waits until each client has had another answer. Returns the longest time between two answers to one client."""
    now = max(at for at, _, _ in load.events)

    def probe() -> tuple[bool, object]:
        expect_undisturbed(load)
        answered = {rest[-1] for at, _, rest in load.events if at > now}
        return len(answered) == CLIENTS_IN_POD, sorted(answered)

    wait(f"answers to all clients of {load.name}", probe, seconds=60)
    times = collections.defaultdict(list)
    for at, _, rest in load.events:
        times[rest[-1]].append(at)
    return max(after - before for answers in times.values() for before, after in itertools.pairwise(answers) if after > since)


def measure(name: str, loads: list[Load], event: Callable[[], None]) -> None:
    starts = {load: max(at for at, _, _ in load.events) for load in loads}
    event()
    pause = max(longest_pause(load, start) for load, start in starts.items())
    print(f"  {name}: longest pause {pause:.1f} s", flush=True)
    expect(pause <= PAUSE_MAX, f"expected a pause of at most {PAUSE_MAX} s")


def finish(load: Load) -> None:
    print(f"  {load.finish()}")
    expect_undisturbed(load)


def upgrade(release: Release) -> None:
    """Helm must neither restart the proxies nor wait for them."""
    before = processes(release, machines())
    values = f"--set={image_values()},proxy.maxConnections=500"
    notes = release.helm("upgrade", release.name, CHART, "--reuse-values", values, "--wait", "--timeout=10m")
    release.wait_rollout()
    expect(processes(release, list(before)) == before, "the upgrade restarted a proxy")
    expect("proxy.revision" in notes, f"the notes do not say that the proxies are outdated: {notes}")


def renew(release: Release, host: str) -> None:
    """Drains the machine, but leaves the pods of other releases alone."""
    own_pods = f"--ignore-daemonsets --pod-selector=app.kubernetes.io/instance={release.name}"
    try:
        with open_terminal(release) as terminal:
            terminal.run(fill_in(procedure("k8s-renew-proxy"), {"NODE": host, "--ignore-daemonsets": own_pods}))
    finally:
        release.kubectl("uncordon", host)
    release.wait_rollout()
    [container] = proxies(release)[host]["spec"]["containers"]
    expect(container["image"] == os.environ["IMAGE"] and "--max-connections=500" in container["args"], f"the new proxy is {container}")


def drain(release: Release, host: str) -> None:
    before = processes(release, [host])
    try:
        release.kubectl("drain", host, "--ignore-daemonsets", f"--pod-selector=app.kubernetes.io/instance={release.name}", "--timeout=300s")
        expect(processes(release, [host]) == before, "the drain stopped the proxy")
    finally:
        release.kubectl("uncordon", host)
    release.wait_rollout()


def expect_namespace_user_needs_one_value(release: Release) -> None:
    """A user who may write only to the namespace cannot create the PriorityClass. Their upgrade must then change nothing."""
    release.kubectl("create", "rolebinding", "team", "--clusterrole=admin", "--user=team")
    words = ("upgrade", release.name, CHART, "--reuse-values", f"--set={image_values()}", "--kube-as-user=team")
    release.expect_refused("priorityclasses", *words)
    release.helm(*words, "--set=priorityClass.create=false", "--dry-run=server")


def upgrade_and_roll_back(release: Release) -> None:
    """The previous chart is upgraded with --reuse-values, and with its values file. Each upgrade is rolled back. No proxy restarts."""
    install_previous(release, "proxy.enabled=true")
    hosts = [pod["spec"]["nodeName"] for pod in release.pods().values()]
    wait_for_proxies(release, hosts)
    before = processes(release, hosts)
    original = release.revision()
    expect_namespace_user_needs_one_value(release)
    loads = [start_clients(release, "clients", hosts[0])]

    def expect_nodes(variable: str) -> None:
        images = {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}
        expect(images == {os.environ[variable]}, f"the nodes run {images}")

    def roll_back() -> None:
        expect_nodes("IMAGE")
        release.helm("rollback", release.name, original)
        release.wait_rollout()
        expect_nodes("OLD_IMAGE")

    with open_terminal(release) as terminal:

        def follow_the_manual() -> None:
            terminal.edit(f"--set={image_values()}")
            terminal.run(procedure("k8s-upgrade"))
            release.wait_rollout()
            terminal.edit("--set=proxy.revision=2")
            terminal.run(procedure("k8s-proxy-revision"))
            image = release.kubectl("get", "daemonset/trellis-proxy", "--output=jsonpath={.spec.template.spec.containers[0].image}")
            expect(image == os.environ["IMAGE"], f"a new machine would get the proxy {image}")
            # The old proxies still run, and Helm must not wait for their replacement.
            terminal.run(fill_in(procedure("k8s-upgrade"), {"20m": "2m"}))

        measure("upgrade with --reuse-values", loads, lambda: upgrade(release))
        measure("rollback", loads, roll_back)
        measure("upgrade with the values file", loads, follow_the_manual)
        measure("rollback", loads, roll_back)
        # The rollback has undone the change of proxy.revision, so the labels are outdated again.
        terminal.run(re.sub(r"(?m)^helm upgrade .*\n", "", procedure("k8s-proxy-revision")))
        count = release.kubectl("get", "daemonset/trellis-proxy", "--output=jsonpath={.status.desiredNumberScheduled}")
        release.kubectl("wait", "daemonset/trellis-proxy", f"--for=jsonpath={{.status.updatedNumberScheduled}}={count}", "--timeout=60s")
    expect(processes(release, hosts) == before, "a proxy was restarted")
    finish(loads[0])


def proxy_service(release: Release) -> None:
    """Adds the proxies to the previous release. One is renewed after the upgrade, so that the failures meet both versions."""
    install_previous(release)
    with open_terminal(release) as terminal:
        terminal.edit("--set=proxy.enabled=true")
        terminal.run(procedure("k8s-apply-values"))
    release.wait_rollout()
    hosts = [pod["spec"]["nodeName"] for pod in release.pods().values()]
    wait_for_proxies(release, hosts)
    loads = [start_clients(release, "first", hosts[0]), start_clients(release, "second", hosts[1])]
    measure("upgrade", loads, lambda: upgrade(release))

    finish(loads.pop())
    with open_terminal(release) as terminal:
        terminal.edit("--set=proxy.revision=2")
        terminal.run(procedure("k8s-proxy-revision"))
    measure("renewal of another proxy", loads, lambda: renew(release, hosts[1]))
    loads.append(start_clients(release, "renewed", hosts[1]))

    def spare() -> tuple[str, str]:
        """A node and its machine, which has no clients."""
        return next((name, host) for name, pod in release.pods().items() if (host := pod["spec"]["nodeName"]) not in hosts[:2])

    measure("drain", loads, lambda: drain(release, spare()[1]))
    measure("power cut", loads, lambda: lose_machine(release, *spare(), "POWER_OFF", "POWER_ON"))
    measure("partition", loads, lambda: lose_machine(release, *spare(), "CUT_OFF", "RECONNECT"))
    for load in loads:
        finish(load)
