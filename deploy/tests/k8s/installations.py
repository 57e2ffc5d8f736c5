"""Ways to install the chart. Each test gets an empty namespace."""

import json
import os
import shutil
import tempfile
from pathlib import Path

from .clients import Client
from .commands import expect, run, wait
from .credentials import create_certificates, create_token
from .release import CHART, DEPLOY, SERVERS, Release, install_flags, machines, only_on


def two_machines(release: Release) -> None:
    """A pod stays Pending rather than give a machine the majority. One value allows sharing."""
    hosts = machines()[:2]
    release.install(only_on(hosts))

    def probe() -> tuple[bool, object]:
        conditions = [condition for pod in release.pods().values() for condition in pod["status"].get("conditions", [])]
        scheduled = sorted(condition["status"] for condition in conditions if condition["type"] == "PodScheduled")
        return scheduled == ["False", "True", "True"], scheduled

    wait("two scheduled pods and one that is unschedulable", probe, seconds=120)
    used = {pod["spec"]["nodeName"] for pod in release.pods().values() if "nodeName" in pod["spec"]}
    expect(len(used) == 2, f"two pods share {used}")
    release.helm("uninstall", "trellis")
    wait("all pods to stop", lambda: (not (pods := release.pods()), list(pods)), seconds=60)
    release.install(only_on(hosts), "spread.machines=ScheduleAnyway")
    release.wait_healthy()


def tainted_machine(release: Release) -> None:
    """Five pods fit on three machines beside a tainted one. A pod of a cordoned machine waits for it rather than move."""
    hosts = machines()[:4]
    tainted = f"--selector=kubernetes.io/hostname={hosts[3]}"
    run("kubectl", "taint", "nodes", tainted, "trellis-check=:NoSchedule")
    try:
        release.install(only_on(hosts), "replicas=5,resources.requests.cpu=100m")
        release.wait_healthy(5)
        machine = release.pods()["trellis-4"]["spec"]["nodeName"]
        run("kubectl", "cordon", machine)
        try:
            release.kubectl("delete", "pod", "trellis-4")
            reason = '{.status.conditions[?(@.type=="PodScheduled")].reason}'
            release.kubectl("wait", "pod/trellis-4", "--for=create", "--timeout=60s")
            release.kubectl("wait", "pod/trellis-4", f"--for=jsonpath={reason}=Unschedulable", "--timeout=60s")
        finally:
            run("kubectl", "uncordon", machine)
        release.wait_healthy(5)
    finally:
        run("kubectl", "taint", "nodes", tainted, "trellis-check-")


def api_locked(release: Release) -> None:
    """Tokens and TLS cover the HTTP API, and tls.required closes the plaintext ports."""
    token = create_token(release)
    ca = create_certificates(release).certificate
    release.install(
        "api.enabled=true,accessSecret=access,tls.secret=tls,tls.clients=true,tls.peers=required",
        "ingress.enabled=true,ingress.host=queues.example.com",
    )
    client = Client(release)
    release.wait_rollout()

    def create(name: str, **options: str) -> int:
        body = json.dumps({"name": name, "rights": ["admin"]})
        return int(client.call("request", host="trellis", path="/v1/tokens", body=body, **options))

    statuses = [create("plain"), create("tls", ca=ca)]
    expect(statuses == [401, 401], f"creating a token without one returned {statuses}")
    expect(create("allowed", ca=ca, token=token) // 100 == 2, "the access file's token was refused")
    release.upgrade("tls.required=true")
    release.wait_rollout()
    expect(create("cleartext", token=token) // 100 != 2, "the API accepts plaintext")
    expect(client.call("request", host="trellis", path="/", ca=ca) == 200, "the dashboard is not served over TLS")
    ports = [port for port in (11300, 11304) if client.call("is_open", host="trellis-0.trellis-peers", port=port)]
    expect(ports == [11304], f"the open beanstalkd ports are {ports}")
    release.helm("test", "trellis")
    restarted = [name for name, pod in release.pods().items() if pod["status"]["containerStatuses"][0]["restartCount"]]
    expect(not restarted, f"refused connections crashed {restarted}")


def kept_volumes(release: Release) -> None:
    """A user with rights in one namespace corrects a storage class, and is kept from hiding the jobs afterwards."""
    release.kubectl("create", "rolebinding", "owner", "--clusterrole=admin", "--user=owner")
    flags = ["--kube-as-user=owner", *install_flags(), "--set=replicas=1,priorityClass.create=false"]
    install, upgrade = (("install", "trellis", CHART, *flags), ("upgrade", "trellis", CHART, *flags))

    def uninstall() -> None:
        release.helm("uninstall", "trellis")
        wait("all pods to stop", lambda: (not (pods := release.pods()), list(pods)), seconds=60)

    release.helm(*install, "--set=storage.className=misspelt")
    wait("a claim", lambda: (bool(claims := release.volumes()), claims))
    uninstall()
    release.expect_refused("never had a volume", *install, "--set=storage.className=other")
    release.kubectl("delete", "pvc", SERVERS)
    release.helm(*install)
    client = Client(release)
    release.wait_healthy(1)
    client.put_jobs()
    release.expect_refused("fullnameOverride=trellis", *upgrade, "--set=fullnameOverride=queue")
    release.helm(*upgrade)
    uninstall()
    release.expect_refused("would have no effect", *install, "--set=backup.restore=latest,backup.storage.size=1Gi")
    release.helm(*install)
    release.wait_healthy(1)
    client.expect_jobs()


def subchart(release: Release) -> None:
    """Runs as a dependency, with an assigned user ID, IPv6 listeners, a sidecar and an extra object."""
    sidecar = {
        "name": "sidecar",
        "image": os.environ["IMAGE"],
        "args": ["idle"],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    repository, _, tag = os.environ["IMAGE"].rpartition(":")
    values = {
        "enabled": True,
        "image": {"repository": repository, "tag": tag},
        "testImage": os.environ.get("TEST_IMAGE", "docker.io/library/busybox:1.37"),
        "openshift": True,
        "podSecurityContext": {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000},
        "ipv6": True,
        "commonLabels": {"team": "shop"},
        "extraContainers": [sidecar],
        "extraObjects": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "{{ .Release.Name }}-extra"}}],
    }
    dependency = {"name": "trellis", "version": "*", "condition": "trellis.enabled"}
    with tempfile.TemporaryDirectory() as parent:
        shutil.copytree(CHART, Path(parent, "charts/trellis"))
        Path(parent, "Chart.yaml").write_text(
            json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]})
        )
        Path(parent, "values.yaml").write_text(json.dumps({"trellis": values}))
        release.helm("install", "shop", parent)
    Release(release.namespace, "shop").wait_healthy()
    expect("DELETED" in release.helm("test", "shop", "--logs"), "helm test printed no log")
    release.kubectl("get", "configmap/shop-extra")
    release.trellis("shop-trellis-0", "health", "--addr=http://[::1]:11302")


def kustomized(release: Release) -> None:
    """The Kustomize base works with a name prefix, and pods beyond the first three join."""
    repository, _, tag = os.environ["IMAGE"].rpartition(":")
    overlay = {
        "resources": ["base"],
        "namePrefix": "prod-",
        "images": [{"name": "trellis", "newName": repository, "newTag": tag}],
        "replicas": [{"name": "trellis", "count": 5}],
    }
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(DEPLOY / "kustomize", Path(directory, "base"))
        Path(directory, "kustomization.yaml").write_text(json.dumps(overlay))
        release.kubectl("apply", "--kustomize", directory)
    release.wait_healthy(5)
