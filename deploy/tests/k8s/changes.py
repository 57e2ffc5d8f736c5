"""Changes to a running release. Each test runs under load, and ends with a healthy cluster of three."""

import time

from .commands import expect, run, wait
from .credentials import create_certificates
from .manual import interrupt, procedure
from .release import CHART, Release
from .terminal import open_terminal


def upgrade(release: Release) -> None:
    release.wait_rollout()
    release.upgrade(f"podAnnotations.round={time.time():.0f}s")
    release.wait_rollout()


def misspelt_setting(release: Release) -> None:
    """The schema refuses a wrong name, and the hook a wrong value."""
    release.expect_refused_upgrade("config.log_fromat=json", "log_fromat")
    release.expect_refused_upgrade("config.log_format=jsno", "jsno")


def too_few_replicas(release: Release) -> None:
    release.expect_refused_upgrade("replicas=1", "scale --to 1")
    release.expect_refused_upgrade("replicas=1,upgradeCheck.allowMissingVoters=true", "scale --to 1")


def upgrade_with_one_away(release: Release) -> None:
    with release.kept_down("trellis-0"):
        wait("trellis-0 to be missed", lambda: (not release.members().get("trellis-0", {"present": True})["present"], "present"))
        release.expect_refused_upgrade("podAnnotations.refused=yes", "trellis-0")
        release.upgrade("upgradeCheck.allowMissingVoters=true")
    release.wait_healthy()
    release.upgrade("upgradeCheck.allowMissingVoters=false")


def scaled(release: Release) -> None:
    """Scales 3, 5, 3 twice. The second time, the new pods find removed nodes' volumes, and pods are removed before members."""
    before = release.pods()["trellis-0"]["metadata"]["uid"]
    up = procedure("k8s-scale-up")
    down = procedure("k8s-scale-down")
    with open_terminal(release) as terminal:
        terminal.edit("--set=replicas=5")
        terminal.run(up)
        release.wait_healthy(5)
        terminal.edit("--set=replicas=3")
        interrupted, _ = interrupt(down, before="helm upgrade")
        for script in (interrupted, down, down):
            terminal.run(script)
        wait("the removed pods to stop", lambda: (len(pods := release.pods()) == 3, list(pods)))
        terminal.edit("--set=replicas=5")
        terminal.run(up)
    release.wait_healthy(5)
    release.upgrade("replicas=3")
    wait("the removed pods to stop", lambda: (len(pods := release.pods()) == 3, list(pods)))
    release.trellis("trellis-0", "scale", "--to=3")
    release.wait_healthy()
    expect(release.pods()["trellis-0"]["metadata"]["uid"] == before, "scaling restarted trellis-0")


def larger_volumes(release: Release) -> None:
    """While a node is away, as with a full disk, only the claims grow. Then interrupted, repeated, and run once more. No pod restarts."""
    enlarge = procedure("k8s-larger-volumes")
    with open_terminal(release) as terminal:
        terminal.edit("--set=storage.size=50Gi")
        with release.kept_down("trellis-2"):
            terminal.expect_refusal("trellis-2", enlarge)
            release.kubectl("get", "statefulset/trellis")
            for pod in release.pods():
                size = release.kubectl("get", f"pvc/data-{pod}", "--output=jsonpath={.spec.resources.requests.storage}")
                expect(size == "50Gi", f"the claim of {pod} requests {size}")
        release.wait_rollout()
        pods = {name: pod["metadata"]["uid"] for name, pod in release.pods().items()}
        volumes = release.volumes()
        interrupted, _ = interrupt(enlarge, before="helm upgrade")
        for script in (interrupted, enlarge, enlarge):
            terminal.run(script)
    release.wait_rollout()
    expect({name: pod["metadata"]["uid"] for name, pod in release.pods().items()} == pods, "a pod was replaced")
    expect(release.volumes() == volumes, "a volume was replaced")


def tls_under_load(release: Release) -> None:
    """Starts with a canary. A pod that restarts meanwhile has no certificates, so it must keep its old settings."""
    create_certificates(release)
    release.wait_rollout()
    release.upgrade("partition=2,tls.secret=tls,tls.clients=true,tls.peers=both")
    release.wait_rollout()
    release.kill("trellis-0")
    release.wait_rollout()
    for values in ("partition=0", "tls.peers=required"):
        release.upgrade(values)
        release.wait_rollout()


def installed_again(release: Release) -> None:
    """When all pods stop, none may wait for a majority, even if one is already down. The volumes keep the jobs."""
    values = release.helm("get", "values", "trellis", "--output=json")
    with release.kept_down("trellis-0"):
        release.helm("uninstall", "trellis")
        wait("all pods to stop", lambda: (not (pods := release.pods()), list(pods)), seconds=60)
    run(*release.helm_line("install", "trellis", CHART, "--values=-"), stdin=values)
    release.wait_healthy()
