"""The procedures of docs/operations/kubernetes-recovery.md, with mistakes on the way. Each test gets an empty namespace."""

import contextlib
import json
from collections.abc import Iterator

from .clients import Client
from .commands import expect, run_binary, wait
from .credentials import create_token
from .release import Release


def install_with_backups(release: Release) -> Client:
    create_token(release)
    release.create(
        "PersistentVolumeClaim", "backups", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    )
    release.install("accessSecret=access,backup.tokenSecret=token,backup.claim=backups,backup.schedule=@yearly")
    client = Client(release)
    release.wait_healthy()
    client.put_jobs()
    return client


def back_up(release: Release, job: str) -> None:
    release.kubectl("create", "job", job, "--from=cronjob/trellis-backup")
    release.kubectl("wait", f"job/{job}", "--for=condition=complete", "--timeout=180s")


@contextlib.contextmanager
def backup_tools(release: Release) -> Iterator[str]:
    release.kubectl("create", "job", "tools", "--from=cronjob/trellis-backup-tools")
    release.kubectl("wait", "job/tools", "--for=jsonpath={.status.ready}=1", "--timeout=180s")
    yield "job/tools"
    release.kubectl("delete", "job/tools", "--cascade=foreground")


def delete_nodes(release: Release) -> None:
    release.kubectl("delete", "statefulset/trellis")
    release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=trellis", "--timeout=90s")


def delete_volumes(release: Release, *pods: str) -> None:
    release.kubectl("delete", "pvc", *(f"data-{pod}" for pod in pods), "--wait=false")
    release.kubectl("delete", "pods", *pods, "--now")


def restore_from(release: Release, name: str) -> int:
    """Returns the revision in which backup.restore was set."""
    release.upgrade(f"backup.restore={name}")
    revision = release.revision()
    release.kubectl("wait", "job/trellis-restore", "--for=condition=complete", "--timeout=300s")
    release.upgrade("backup.restore=")
    release.wait_rollout()
    return revision


def restore(release: Release) -> None:
    """Restores the latest of two backups, after a premature attempt and a wrong name. A rollback does no harm."""
    client = install_with_backups(release)
    back_up(release, "first")
    client.put_jobs()
    back_up(release, "second")
    with backup_tools(release) as tools:
        backups = json.loads(release.trellis(tools, "backup", "list", "/backups", "--verify", "--json"))["backups"]
        expect(sorted(backup["jobs"] for backup in backups) == [50, 100], f"the backups are {backups}")
    release.expect_refused_upgrade("backup.restore=latest", "quorum")
    delete_nodes(release)
    release.expect_refused_upgrade("backup.restore=trellis-20000101T000000Z.trellis", "trellis-20000101T000000Z.trellis")
    revision = restore_from(release, "latest")
    client.expect_jobs()
    manifest = release.helm("get", "manifest", "trellis", f"--revision={revision}")
    expect("\nkind: PersistentVolumeClaim" not in manifest, "the release owned a claim, which pruning would delete")
    release.expect_refused("scale --to 1", "rollback", "trellis", revision)
    release.wait_healthy()
    client.expect_jobs()


def restore_from_outside(release: Release) -> None:
    client = install_with_backups(release)
    backup = run_binary(*release.kubectl_line("exec", "trellis-0", "--", "/trellis", "backup", "save", "-"))
    with backup_tools(release) as tools:
        upload = ("exec", "--stdin", tools, "--", "/trellis", "backup", "copy", "-", "/backups/outside.trellis")
        run_binary(*release.kubectl_line(*upload), stdin=backup)
        release.trellis(tools, "backup", "verify", "/backups/outside.trellis")
    delete_nodes(release)
    restore_from(release, "outside.trellis")
    client.expect_jobs()


def recovery(release: Release) -> None:
    """Two volumes are lost. The survivor is not the first pod. Neither a premature attempt nor a rollback does harm."""
    release.install()
    client = Client(release)
    release.wait_healthy()
    client.put_jobs()
    client.expect_jobs()
    cluster = json.loads(release.trellis("trellis-1", "status", "--json"))["cluster"]
    values = f"recovery.pod=trellis-1,recovery.cluster={cluster}"
    release.expect_refused_upgrade(values, "quorum")
    delete_volumes(release, "trellis-0", "trellis-2")
    wait("the quorum to be lost", lambda: (not (ready := release.ready()), ready))
    release.upgrade(values)
    revision = release.revision()
    release.kubectl("delete", "pod", "trellis-1", "--timeout=90s")
    release.wait_healthy(1)
    delete_volumes(release, "trellis-0", "trellis-2")
    release.wait_rollout()
    client.expect_jobs()
    client.put_jobs()
    release.upgrade("recovery.pod=,recovery.cluster=")
    release.wait_rollout()
    release.helm("rollback", "trellis", revision)
    release.wait_rollout()
    client.expect_jobs()
