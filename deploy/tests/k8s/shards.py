"""Backups and restores of several releases, as in docs/operations/kubernetes-operations.md. Each test gets an empty namespace."""

import json

from .clients import OPEN_API, Client, report_loads, start_loads
from .commands import expect, run
from .credentials import create_token
from .disasters import BACKUPS, back_up, create_claim, expect_no_recovery, restore_script, undo_script
from .manual import interrupt, procedure
from .object_storage import rclone_flags, start_server
from .release import Release, create_namespace, namespace
from .terminal import Terminal, open_terminal


def create_secrets(site: Release, storage: dict[str, str]) -> None:
    create_token(site)
    site.create("Secret", "trellis-storage", stringData=storage)


def add_shard(first: Release) -> None:
    """Makes the release trellis-b shard 1."""
    with open_terminal(first) as terminal:
        terminal.run(procedure("k8s-add-shard"))


def site_lost(first: Release) -> None:
    """Two shards are backed up to object storage under load. Their namespace is deleted, and both are restored and reunited."""
    second = Release(first.namespace, "trellis-b")
    with namespace(f"{first.namespace}-storage") as other_site:
        storage = start_server(other_site)
        create_secrets(first, storage)
        for shard, other in ((first, second), (second, first)):
            shard.install(BACKUPS, OPEN_API, f"groups={{{other.name}}}", flags=rclone_flags())
        for shard in (first, second):
            shard.wait_healthy()
        second.helm("test", second.name)
        add_shard(first)
        # The plain load runs in shard 1, and the managed load in shard 0.
        first.trellis("trellis-0", "tubes", "place", "load*", "--group=1")
        loads = start_loads(first)
        client = Client(first)
        for run_number in range(2):
            for tube in ("default", "load-kept"):
                client.put_jobs(tube)
            for shard in (first, second):
                back_up(shard, f"{shard.name}-{run_number}")
        report_loads(loads, pause_max=8)

        with open_terminal(first) as terminal:
            Terminal(second, terminal.directory).save_values()
            run("kubectl", "delete", "namespace", first.namespace, "--timeout=600s")
            create_namespace(first.namespace)
            create_secrets(first, storage)
            for _ in range(2):
                terminal.run(procedure("k8s-restore-shards"))

        restored = Client(first)
        restored.jobs = client.jobs
        for restored.host in (first.name, second.name):
            restored.expect_jobs()
        for load in start_loads(first):
            print(f"  {load.finish()}")
        back_up(second, "after-restore")


def shared_claim(first: Release) -> None:
    """Two releases save to one claim. `latest` is refused until each has its own directory, and older backups stay usable."""
    second = Release(first.namespace, "trellis-b")
    create_token(first)
    create_claim(first)
    for release in (first, second):
        release.install(BACKUPS, "replicas=1,backup.claim=backups")
    client = Client(first)
    for release in (first, second):
        release.wait_healthy(1)
    client.put_jobs()
    back_up(first, "shared")
    with open_terminal(first) as terminal:
        terminal.expect_refusal("backups of release trellis-b", restore_script())
        second.upgrade("backup.directory=trellis-b")
        back_up(second, "newer")
        _, rest = interrupt(restore_script(), before="backup.restore=latest")
        terminal.run(rest)
        client.expect_jobs()
    with open_terminal(second) as terminal:
        terminal.run(restore_script())
    jobs = json.loads(second.trellis("trellis-b-0", "status", "--json"))["jobs"]
    expect(jobs == 0, f"trellis-b had no jobs, but restored {jobs}")


def wrong_shard(first: Release) -> None:
    """Each procedure that deletes volumes is run against a healthy shard by mistake. Its jobs stay, or can be restored."""
    second = Release(first.namespace, "trellis-b")
    create_token(first)
    create_claim(first)
    first.install("replicas=1,groups={trellis-b}")
    values = (BACKUPS, "backup.claim=backups,backup.directory=.,groups={trellis}")
    second.install(*values)
    client = Client(first)
    first.wait_healthy(1)
    second.wait_healthy()
    add_shard(first)
    first.trellis("trellis-0", "tubes", "place", "tenant-b*", "--group=1")
    back_up(second, "old")
    for tube in ("default", "tenant-b"):
        client.put_jobs(tube)
    reconnect = next(line for line in procedure("k8s-restore-shards").splitlines() if "group replace 1" in line)

    with open_terminal(second) as terminal:

        def undo() -> None:
            restore, resume = interrupt(undo_script(terminal.saved_files()[-1]), before="outgoing resume")
            terminal.run(restore)
            Terminal(first, terminal.directory).run(reconnect)
            terminal.run(resume)
            client.expect_jobs()

        expect_no_recovery(terminal)
        terminal.run(procedure("k8s-replace-volume"))
        second.wait_healthy()
        client.expect_jobs()

        # The last step fails until the shards are reconnected.
        terminal.run(interrupt(restore_script(), before="outgoing resume")[0])
        undo()

        client.put_jobs("tenant-b")
        terminal.run(procedure("k8s-uninstall"))
        second.install(*values)
        second.wait_healthy()
        undo()
