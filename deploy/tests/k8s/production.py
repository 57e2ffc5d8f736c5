"""The production installation of docs/operations/kubernetes.md, with its first backup and a restore."""

import contextlib
import json
from collections.abc import Iterator

from .clients import Client
from .commands import attempt, expect, run
from .credentials import add_token, without_docker
from .manual import interrupt, procedure
from .release import Release, install_flags
from .terminal import open_terminal

OPERATOR_GROUP = "monitoring.coreos.com"


@contextlib.contextmanager
def operator_kinds() -> Iterator[None]:
    """Defines the Prometheus Operator's kinds for the duration of a test, unless the cluster has them."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    with contextlib.ExitStack() as cleanup:
        for kind in ("ServiceMonitor", "PrometheusRule"):
            plural = f"{kind.lower()}s"
            name = f"{plural}.{OPERATOR_GROUP}"
            if run("kubectl", "get", "crd", name, "--ignore-not-found"):
                continue
            spec = {"group": OPERATOR_GROUP, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
            manifest = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}}
            run("kubectl", "create", "--filename=-", stdin=json.dumps(manifest | {"spec": spec}))
            cleanup.callback(attempt, "kubectl", "delete", "crd", name)
            run("kubectl", "wait", f"crd/{name}", "--for=jsonpath={.status.acceptedNames.kind}=" + kind, "--timeout=60s")
            run("kubectl", "wait", f"crd/{name}", "--for=condition=Established", "--timeout=60s")
        yield


def production(release: Release) -> None:
    """Only the images differ from the printed commands. The first backup needs no retry, and the HTTP API stays closed."""
    copy, install = interrupt(procedure("k8s-production"), before="docker run")
    back_up, remove_job = interrupt(procedure("k8s-back-up-now"), before="kubectl delete")
    with operator_kinds(), open_terminal(release) as terminal:
        terminal.run(copy)
        terminal.edit(*install_flags())
        terminal.run(without_docker(release, install))
        output = release.helm("test", release.name, "--logs")
        expect("trellis-proxy:11300" in output, f"helm test did not use the proxy: {output}")
        client = Client(release, host="trellis-proxy")
        expect(not client.call("is_open", host="trellis-0.trellis-peers", port=11303), "the HTTP API is reachable")

        # The Secret also holds the backups' token, which a change of the access file must keep.
        terminal.run(procedure("k8s-read-access"))
        add_token(terminal)

        client.put_jobs()
        terminal.run(back_up)
        status = json.loads(release.kubectl("get", "job/backup-now", "--output=json"))["status"]
        expect(status.get("succeeded") and not status.get("failed"), f"the first backup ended with {status}")
        terminal.run(remove_job)
        backed_up = dict(client.jobs)
        client.put_jobs()

        terminal.run(procedure("k8s-restore"))
        release.wait_rollout()
        client.jobs = backed_up
        client.expect_jobs()
        jobs = json.loads(release.trellis("trellis-0", "status", "--json"))["jobs"]
        expect(jobs == len(backed_up), f"the backup has {len(backed_up)} jobs, and the cluster {jobs}")
