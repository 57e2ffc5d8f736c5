"""The procedures of docs/operations/kubernetes-recovery.md, with mistakes on the way. Each test gets an empty namespace."""

import contextlib
import json
from collections.abc import Iterator

from .clients import Client
from .commands import expect, run_binary, wait
from .credentials import create_token
from .object_storage import rclone_flags, start_server
from .release import Release

BACKUPS = "accessSecret=access,backup.tokenSecret=token,backup.schedule=@yearly"


def create_claim(release: Release) -> None:
    release.create(
        "PersistentVolumeClaim", "backups", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    )


def install_with_backups(release: Release) -> Client:
    create_token(release)
    create_claim(release)
    release.install(BACKUPS, "backup.claim=backups")
    client = Client(release)
    release.wait_healthy()
    client.put_jobs()
    return client


def back_up(release: Release, job: str) -> None:
    release.kubectl("create", "job", job, f"--from=cronjob/{release.name}-backup")
    release.kubectl("wait", f"job/{job}", "--for=condition=complete", "--timeout=180s")


@contextlib.contextmanager
def backup_tools(release: Release) -> Iterator[str]:
    release.kubectl("create", "job", "tools", "--from=cronjob/trellis-backup-tools")
    release.kubectl("wait", "job/tools", "--for=jsonpath={.status.ready}=1", "--timeout=180s")
    yield "job/tools"
    release.kubectl("delete", "job/tools", "--cascade=foreground")


def delete_nodes(release: Release) -> None:
    release.kubectl("delete", f"statefulset/{release.name}")
    release.kubectl("delete", "pvc", f"--selector=app.kubernetes.io/instance={release.name}", "--timeout=90s")


def delete_volumes(release: Release, *pods: str) -> None:
    release.kubectl("delete", "pvc", *(f"data-{pod}" for pod in pods), "--wait=false")
    release.kubectl("delete", "pods", *pods, "--now")


def restore_from(release: Release, name: str, count: int = 3) -> int:
    """Returns the revision in which backup.restore was set."""
    release.upgrade(f"backup.restore={name}")
    revision = release.revision()
    release.kubectl("wait", f"job/{release.name}-restore", "--for=condition=complete", "--timeout=300s")
    release.upgrade("backup.restore=")
    release.wait_rollout(count)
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


def restore_from_bucket(release: Release) -> None:
    """An upload fails until its credentials are corrected. After the claim is lost too, a wrong name is refused."""
    storage = start_server(release)
    release.create("Secret", "trellis-storage", stringData=storage | {"RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY": "wrong"})
    create_token(release)
    create_claim(release)
    release.install(BACKUPS, "replicas=1,backup.claim=backups,backup.directory=own", flags=rclone_flags())
    client = Client(release)
    release.wait_healthy(1)
    client.put_jobs()
    release.kubectl("create", "job", "first", "--from=cronjob/trellis-backup")

    def upload_was_retried() -> tuple[bool, object]:
        pods = json.loads(release.kubectl("get", "pods", "--selector=job-name=first", "--output=json"))["items"]
        states = [state for pod in pods for state in pod["status"].get("containerStatuses", [])]
        return any(state["restartCount"] for state in states), states

    wait("the upload to fail", upload_was_retried)
    release.kubectl("patch", "secret/trellis-storage", f"--patch={json.dumps({'stringData': storage})}")
    release.kubectl("wait", "job/first", "--for=condition=complete", "--timeout=300s")
    release.kubectl("delete", "job/first", "--cascade=foreground")
    release.kubectl("delete", "pvc/backups", "--timeout=90s")
    create_claim(release)
    delete_nodes(release)
    release.expect_refused_upgrade("backup.restore=trellis-20000101T000000Z.trellis", "trellis-20000101T000000Z.trellis")
    restore_from(release, "latest", count=1)
    client.expect_jobs()


def stuck_backup(release: Release) -> None:
    """A backup whose pod cannot start ends at its deadline, and the schedule continues once the mistake is corrected."""
    create_token(release)
    create_claim(release)
    release.install(
        "replicas=1,accessSecret=access,backup.claim=backups,backup.schedule=* * * * *",
        "backup.tokenSecret=misspelt,backup.deadlineSeconds=45",
    )
    release.wait_healthy(1)

    def status(field: str) -> tuple[bool, object]:
        found = json.loads(release.kubectl("get", "cronjob/trellis-backup", "--output=json"))["status"]
        return field in found, found

    wait("a backup to start", lambda: status("active"))
    release.upgrade("backup.tokenSecret=token")
    wait("a backup to succeed", lambda: status("lastSuccessfulTime"))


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
