"""A Helm release, and the namespace of a test."""

import contextlib
import json
import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .commands import attempt, expect, expect_refusal, run, wait

DEPLOY = Path(__file__).resolve().parents[2]
CHART = DEPLOY / "chart/trellis"
SERVERS = "--selector=app.kubernetes.io/component=server"

Json = dict[str, Any]


def image_values(variable: str = "IMAGE") -> str:
    repository, _, tag = os.environ[variable].rpartition(":")
    return f"image.repository={repository},image.tag={tag}"


def install_flags() -> list[str]:
    """The arguments of Helm that adapt the chart to the test's cluster."""
    test_image = os.environ.get("TEST_IMAGE", "docker.io/library/busybox:1.37")
    return [*shlex.split(os.environ.get("VALUES", "")), f"--set={image_values()},testImage={test_image}"]


def is_ready(pod: Json) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return "deletionTimestamp" not in pod["metadata"] and conditions.get("Ready") == "True"


class Release:
    """Methods that address the StatefulSet assume that it has the release's name."""

    def __init__(self, namespace: str, name: str = "trellis") -> None:
        self.namespace = namespace
        self.name = name

    def kubectl_line(self, *words: object) -> list[object]:
        return ["kubectl", f"--namespace={self.namespace}", *words]

    def helm_line(self, *words: object) -> list[object]:
        return [*shlex.split(os.environ.get("HELM", "helm")), f"--namespace={self.namespace}", *words]

    def kubectl(self, *words: object, stdin: str | None = None) -> str:
        return run(*self.kubectl_line(*words), stdin=stdin)

    def helm(self, *words: object) -> str:
        return run(*self.helm_line(*words))

    def create(self, kind: str, name: str, **fields: object) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.kubectl("create", "--filename=-", stdin=json.dumps(manifest))

    def create_pod(self, name: str, container: Json, **spec: object) -> None:
        """Creates a pod that meets the restricted Pod Security Standard."""
        limits = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        user = {"runAsNonRoot": True, "runAsUser": 65532, "runAsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}}
        containers = [{"name": name, "imagePullPolicy": "IfNotPresent", "securityContext": limits, **container}]
        defaults = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "securityContext": user}
        self.create("Pod", name, spec={"containers": containers, **defaults, **spec})

    def trellis(self, pod: str, *words: object) -> str:
        return self.kubectl("exec", pod, "--", "/trellis", *words)

    def install(self, *values: str, chart: Path = CHART, flags: Sequence[str] = ()) -> None:
        self.helm("install", self.name, chart, *install_flags(), *flags, *(f"--set={value}" for value in values))

    def upgrade(self, values: str) -> None:
        self.helm("upgrade", self.name, CHART, "--reuse-values", f"--set={values}")

    def expect_refused(self, reason: str, *words: object) -> None:
        """Helm must refuse the command with that reason, and must not change the StatefulSet."""
        query = ("get", f"statefulset/{self.name}", "--ignore-not-found", "--output=jsonpath={.spec}")
        before = self.kubectl(*query)
        expect_refusal(reason, *self.helm_line(*words))
        expect(self.kubectl(*query) == before, f"a refused {words[0]} changed the StatefulSet")

    def expect_refused_upgrade(self, values: str, reason: str) -> None:
        self.expect_refused(reason, "upgrade", self.name, CHART, "--reuse-values", f"--set={values}")

    def revision(self) -> int:
        return int(json.loads(self.helm("status", self.name, "--output=json"))["version"])

    def pods(self) -> dict[str, Json]:
        listed = self.kubectl("get", "pods", f"{SERVERS},app.kubernetes.io/instance={self.name}", "--output=json")
        return {pod["metadata"]["name"]: pod for pod in json.loads(listed)["items"]}

    def volumes(self) -> dict[str, str]:
        """The UID of each node's claim, unless it is being deleted."""
        listed = self.kubectl("get", "pvc", f"{SERVERS},app.kubernetes.io/instance={self.name}", "--output=json")
        claims = [claim["metadata"] for claim in json.loads(listed)["items"]]
        return {claim["name"]: claim["uid"] for claim in claims if "deletionTimestamp" not in claim}

    def ready(self) -> list[str]:
        return sorted(name for name, pod in self.pods().items() if is_ready(pod))

    def kill(self, *pods: str) -> None:
        self.kubectl("delete", "pods", *pods, "--grace-period=0", "--force")

    def _answers(self, *words: str) -> Iterator[tuple[str, Json]]:
        """The JSON output of a command on each ready pod that answers."""
        for name in self.ready():
            if output := attempt(*self.kubectl_line("exec", name, "--", "/trellis", *words, "--json")).stdout:
                yield name, json.loads(output)

    def members(self) -> dict[str, Json]:
        _, answer = next(self._answers("member", "list"), ("", {"members": []}))
        return {member["name"]: member for member in answer["members"]}

    def leader(self) -> str:
        leader = next((name for name, status in self._answers("status") if status["leads"]), "")
        expect(leader, "there is no leader")
        return leader

    def wait_healthy(self, count: int = 3) -> None:
        """Waits until exactly this many pods are ready, and they are the cluster's voters."""

        def probe() -> tuple[bool, object]:
            ready = self.ready()
            members = self.members() if len(ready) == count else {}
            voters = sorted(name for name, member in members.items() if member["voter"] and member["present"])
            return voters == ready and len(members) == count, f"ready: {ready}, voters: {voters}, members: {sorted(members)}"

        wait(f"{count} healthy nodes", probe)

    def wait_rollout(self, count: int = 3) -> None:
        """Also waits for minReadySeconds: a rollout may replace pods that are not yet available all at once."""
        self.kubectl("rollout", "status", f"statefulset/{self.name}", "--timeout=600s")
        self.kubectl("wait", f"statefulset/{self.name}", f"--for=jsonpath={{.status.availableReplicas}}={count}", "--timeout=300s")
        self.wait_healthy(count)

    @contextlib.contextmanager
    def kept_down(self, *pods: str) -> Iterator[None]:
        """Keeps pods from running by replacing their image. Other pods can still be scheduled."""
        image = os.environ.get("TEST_IMAGE", "docker.io/library/busybox:1.37")
        for pod in pods:
            self.kubectl("set", "image", f"pod/{pod}", f"trellis={image}")

        def probe() -> tuple[bool, object]:
            states = [self.pods()[pod]["status"]["containerStatuses"][0] for pod in pods]
            return all(state["lastState"] and "running" not in state["state"] for state in states), states

        try:
            wait(f"{', '.join(pods)} to stop", probe)
            yield
        finally:
            self.kill(*pods, "--ignore-not-found")


def create_namespace(name: str) -> None:
    metadata = {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
    run("kubectl", "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))


@contextlib.contextmanager
def namespace(name: str) -> Iterator[Release]:
    create_namespace(name)
    try:
        yield Release(name)
    finally:
        if os.environ.get("KEEP"):
            print(f"KEEP is set: namespace {name} is not deleted")
        else:
            attempt("kubectl", "delete", "namespace", name, "--wait=false")
            for found in attempt("kubectl", "get", "priorityclasses", "--output=name").stdout.decode().split():
                if f"/trellis.{name}." in found:
                    attempt("kubectl", "delete", found)


def machines() -> list[str]:
    """The host names of the machines that accept ordinary pods."""
    nodes = json.loads(run("kubectl", "get", "nodes", "--output=json"))["items"]
    return [node["metadata"]["labels"]["kubernetes.io/hostname"] for node in nodes if not node["spec"].get("taints")]


def volumes_can_grow() -> bool:
    """Whether the default storage class allows expansion."""
    classes = json.loads(run("kubectl", "get", "storageclasses", "--output=json"))["items"]
    default = "storageclass.kubernetes.io/is-default-class"
    return any(found.get("allowVolumeExpansion") for found in classes if found["metadata"].get("annotations", {}).get(default) == "true")


def only_on(hosts: list[str]) -> str:
    """Values that restrict the pods to these machines."""
    term = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0]"
    return f"{term}.key=kubernetes.io/hostname,{term}.operator=In,{term}.values={{{','.join(hosts)}}}"
