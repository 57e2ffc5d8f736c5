"""The procedures of docs/operations/kubernetes-operations.md, with mistakes on the way. Each test gets an empty namespace."""

import json
import os
import re

from .clients import Client
from .commands import expect, run_binary, wait
from .credentials import create_token, without_docker
from .manual import code_block, fill_in, interrupt, procedure
from .object_storage import rclone_flags, start_server
from .release import Release, namespace
from .terminal import Terminal, open_terminal

BACKUPS = "accessSecret=access,backup.tokenSecret=token,backup.schedule=@yearly"
WRONG_NAME = "trellis-20000101T000000Z.trellis"


def create_claim(release: Release) -> None:
    release.create(
        "PersistentVolumeClaim", "backups", spec={"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    )


def install_with_backups(release: Release, *values: str, count: int = 3) -> Client:
    create_token(release)
    create_claim(release)
    release.install(BACKUPS, f"replicas={count},backup.claim=backups", *values)
    client = Client(release)
    release.wait_healthy(count)
    client.put_jobs()
    return client


def back_up(release: Release, job: str) -> None:
    release.kubectl("create", "job", job, f"--from=cronjob/{release.name}-backup")
    release.kubectl("wait", f"job/{job}", "--for=condition=complete", "--timeout=180s")


def restore_script(name: str = "latest") -> str:
    return fill_in(procedure("k8s-restore"), {f"backup.{value}=latest": f"backup.{value}={name}" for value in ("verify", "restore")})


def undo_script(name: str) -> str:
    """Uploads a local file and restores it, which is the manual's way to undo a restore or an uninstallation."""
    return fill_in(procedure("k8s-backup-tools"), {"jobs.trellis": name}) + restore_script(name)


def restore(release: Release) -> None:
    """Restores the latest of two backups, with a wrong name, an interruption and a repetition. The replaced jobs can be restored."""
    client = install_with_backups(release)
    # A claim from `extraObjects` or from a parent chart has this label too.
    release.kubectl("label", "pvc/backups", "app.kubernetes.io/instance=trellis")
    back_up(release, "first")
    client.put_jobs()
    back_up(release, "second")
    backed_up = dict(client.jobs)
    client.put_jobs()
    replaced = [client.jobs]
    release.expect_refused_upgrade("backup.restore=latest", "quorum")
    with open_terminal(release) as terminal:
        terminal.expect_refusal(WRONG_NAME, restore_script(WRONG_NAME))
        client.expect_jobs()
        # The backup can still be named wrongly after its check.
        terminal.expect_refusal(WRONG_NAME, interrupt(restore_script(WRONG_NAME), before="kubectl delete statefulset")[1])
        first_part, second_part = interrupt(restore_script(), before="helm upgrade")
        terminal.run(second_part)
        client.expect_jobs()

        terminal.run(first_part)
        revision = release.revision()
        release.helm("test", "trellis")
        client.jobs = dict(backed_up)
        client.put_jobs()
        replaced.append(client.jobs)

        all_but_last, last = interrupt(restore_script(), before="outgoing resume")
        terminal.run(all_but_last)
        client.jobs = backed_up
        client.expect_jobs()
        terminal.run(last)
        jobs = json.loads(release.trellis("trellis-0", "status", "--json"))["jobs"]
        expect(jobs == len(backed_up), f"the backup has {len(backed_up)} jobs, and the cluster {jobs}")
        manifest = release.helm("get", "manifest", "trellis", f"--revision={revision}")
        expect("\nkind: PersistentVolumeClaim" not in manifest, "the release owned a claim, which pruning would delete")
        release.wait_healthy()
        deployed = release.revision()
        release.expect_refused("scale --to 1", "rollback", "trellis", revision)
        # Helm leaves a refused rollback pending, which blocks every upgrade.
        release.helm("rollback", "trellis", deployed)

        for name, client.jobs in zip(terminal.saved_files()[1:], replaced, strict=True):
            terminal.run(undo_script(name))
            client.expect_jobs()
    release.wait_healthy()


def damaged_backup(release: Release) -> None:
    """The newest backup has a flipped bit. Its restore is refused while the cluster still runs, and names the one to use."""
    client = install_with_backups(release, count=1)
    back_up(release, "valid")
    backed_up = dict(client.jobs)
    client.put_jobs()
    damaged = bytearray(run_binary(*release.kubectl_line("exec", "trellis-0", "--", "/trellis", "backup", "save", "-")))
    damaged[len(damaged) // 2] ^= 1
    # The image has no shell, and `backup copy` refuses a damaged file.
    release.create_pod(
        "writer",
        {
            "image": os.environ.get("TEST_IMAGE", "docker.io/library/busybox:1.37"),
            "command": ["sleep", "600"],
            "volumeMounts": [{"name": "backups", "mountPath": "/backups"}],
        },
        volumes=[{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
    )
    release.kubectl("wait", "pod/writer", "--for=condition=ready", "--timeout=180s")
    [valid] = release.kubectl("exec", "writer", "--", "sh", "-c", "cd /backups && ls *.trellis").split()
    run_binary(*release.kubectl_line("exec", "-i", "writer", "--", "sh", "-c", "cat > /backups/damaged.trellis"), stdin=bytes(damaged))
    release.kubectl("delete", "pod/writer", "--now")
    with open_terminal(release) as terminal:
        terminal.expect_refusal(f"newest valid backup is /backups/{valid}", restore_script())
        terminal.expect_refusal("damaged.trellis", restore_script("damaged.trellis"))
        client.expect_jobs()
        terminal.run(restore_script(valid))
    client.jobs = backed_up
    client.expect_jobs()


def restore_from_outside(release: Release) -> None:
    """One node gets tokens and backups, and is uninstalled: interrupted, in full, and again. A new release restores the saved file."""
    release.install("replicas=1")
    client = Client(release)
    release.wait_healthy(1)
    uninstall = procedure("k8s-uninstall")
    with open_terminal(release) as terminal:
        terminal.edit(text=code_block("kubernetes-operations.md", "tokenSecret:"))
        terminal.run(without_docker(release, procedure("k8s-schedule-backups")))
        terminal.run(procedure("k8s-back-up-now"))
        client.put_jobs()
        terminal.expect_refusal("trellis-2", procedure("k8s-replace-volume"))

        def install_again() -> None:
            wait("all pods to stop", lambda: (not (pods := release.pods()), list(pods)))
            release.install(flags=[f"--values={terminal.values_file}"])
            release.wait_rollout(1)

        interrupted, _ = interrupt(uninstall, before="kubectl delete pvc")
        terminal.run(interrupted)
        install_again()
        client.expect_jobs()
        client.put_jobs()
        terminal.run(uninstall)
        expect(not release.volumes(), "the uninstallation left a volume")
        deleted = release.kubectl("get", "pvc/trellis-backups", "--output=jsonpath={.metadata.deletionTimestamp}")
        expect(not deleted, "the uninstallation deleted the backups")
        saved = terminal.saved_files()[-1]
        terminal.expect_refusal("not found", uninstall)
        install_again()
        terminal.run(undo_script(saved))
    client.expect_jobs()


def restore_elsewhere(release: Release) -> None:
    """A backup is tried in a new namespace, while its cluster keeps running."""
    client = install_with_backups(release, count=1)
    back_up(release, "first")
    backed_up = dict(client.jobs)
    client.put_jobs()
    download = re.sub(r"(?m)^.*# upload a file\n", "", procedure("k8s-backup-tools"))
    with namespace(f"{release.namespace}-copy") as copy, open_terminal(release) as terminal:
        output = terminal.run(download + fill_in(procedure("k8s-try-backup"), {"jobs-test": copy.namespace}))
        expect(str(len(backed_up)) in output.splitlines()[-1], f"the procedure does not show the restored jobs: {output}")
        reader = Client(copy)
        reader.jobs = backed_up
        reader.expect_jobs()
        copy.kill("trellis-0")
        copy.wait_healthy(1)
        reader.expect_jobs()
    client.expect_jobs()


def restore_from_bucket(release: Release) -> None:
    """An upload fails until its credentials are corrected. After the claim is lost too, a wrong name is refused."""
    storage = start_server(release)
    client = install_with_backups(release, "backup.directory=own", count=1)
    replacements = {
        "https://s3.example.com": storage["RCLONE_CONFIG_STORE_ENDPOINT"],
        "=KEY": f"={storage['RCLONE_CONFIG_STORE_ACCESS_KEY_ID']}",
    }
    start_upload, await_upload = interrupt(fill_in(procedure("k8s-object-storage"), replacements), before="kubectl wait")

    def upload_was_retried() -> tuple[bool, object]:
        pods = json.loads(release.kubectl("get", "pods", "--selector=job-name=backup-upload", "--output=json"))["items"]
        states = [state for pod in pods for state in pod["status"].get("containerStatuses", [])]
        return any(state["restartCount"] for state in states), states

    with open_terminal(release) as terminal:
        terminal.edit(*rclone_flags())
        terminal.run(start_upload)
        wait("the upload to fail", upload_was_retried)
        key = "RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY"
        release.kubectl("patch", "secret/trellis-storage", f"--patch={json.dumps({'stringData': {key: storage[key]}})}")
        terminal.run(await_upload)
        release.kubectl("delete", "job/backup-upload", "--cascade=foreground")
        release.kubectl("delete", "pvc/backups", "--timeout=90s")
        create_claim(release)
        terminal.expect_refusal(WRONG_NAME, restore_script(WRONG_NAME))
        _, corrected = interrupt(restore_script(), before="backup.verify=latest")
        terminal.run(corrected)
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


def expect_no_recovery(terminal: Terminal) -> None:
    """Neither part of the recovery may touch a cluster that has its quorum."""
    terminal.expect_refusal("quorum", procedure("k8s-recover"))
    terminal.expect_refusal("false", procedure("k8s-recover-others"))


def recovery(release: Release) -> None:
    """Two volumes are lost. No premature, interrupted or repeated step does harm, and neither does a rollback."""
    release.install()
    client = Client(release)
    release.wait_healthy()
    client.put_jobs()
    others = procedure("k8s-recover-others")
    with open_terminal(release) as terminal:
        expect_no_recovery(terminal)
        # Jobs that have not reached the survivor would be lost.
        client.host = "trellis-1.trellis-peers"
        client.expect_jobs()
        client.host = "trellis"
        release.kubectl("delete", "pvc", "data-trellis-0", "data-trellis-2", "--wait=false")
        release.kubectl("delete", "pods", "trellis-0", "trellis-2", "--now")
        wait("the quorum to be lost", lambda: (not (ready := release.ready()), ready))
        terminal.run(procedure("k8s-recover"))
        revision = release.revision()
        client.put_jobs()
        terminal.expect_refusal("quorum", procedure("k8s-recover"))

        interrupted, _ = interrupt(others, before="kubectl delete pod")
        terminal.run(interrupted)
        all_but_last, last = interrupt(others, before="outgoing resume")
        terminal.run(all_but_last)
        client.expect_jobs()
        terminal.run(last)
        release.wait_rollout()
        client.put_jobs()
        expect_no_recovery(terminal)
    release.helm("rollback", "trellis", revision)
    release.wait_rollout()
    client.expect_jobs()
