"""Backups and restores of several releases, as in docs/operations/kubernetes-recovery.md. Each test gets an empty namespace."""

import json

from .clients import Client, report_loads, start_loads
from .commands import expect, run
from .credentials import create_token
from .disasters import BACKUPS, back_up, create_claim, delete_nodes, restore_from
from .object_storage import rclone_flags, start_server
from .release import Release, create_namespace, namespace


def install_shards(first: Release, second: Release, storage: dict[str, str], *values: str) -> None:
    create_token(first)
    first.create("Secret", "trellis-storage", stringData=storage)
    for shard, other in ((first, second), (second, first)):
        shard.install(BACKUPS, f"api.enabled=true,config.api_auth=none,groups={{{other.name}}}", *values, flags=rclone_flags())


def site_lost(first: Release) -> None:
    """Two shards are backed up to object storage under load. Their namespace is deleted, and both are restored and reunited."""
    second = Release(first.namespace, "trellis-b")
    with namespace(f"{first.namespace}-storage") as other_site:
        storage = start_server(other_site)
        install_shards(first, second, storage)
        for shard in (first, second):
            shard.wait_healthy()
        second.helm("test", second.name)
        first.trellis("trellis-0", "group", "add", "trellis-b-0.trellis-b-peers:11301")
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

        run("kubectl", "delete", "namespace", first.namespace, "--timeout=600s")
        create_namespace(first.namespace)
        install_shards(first, second, storage, "backup.restore=latest")
        for shard in (first, second):
            shard.kubectl("wait", f"job/{shard.name}-restore", "--for=condition=complete", "--timeout=600s")
            shard.upgrade("backup.restore=")
        for shard in (first, second):
            shard.wait_rollout()
        first.trellis("trellis-0", "group", "replace", "1", "trellis-b-0.trellis-b-peers:11301")
        second.trellis("trellis-b-0", "group", "replace", "0", "trellis-0.trellis-peers:11301")
        for shard in (first, second):
            shard.trellis(f"{shard.name}-0", "outgoing", "resume")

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
    delete_nodes(first)
    first.expect_refused_upgrade("backup.restore=latest", "backups of release trellis-b")

    second.upgrade("backup.directory=trellis-b")
    back_up(second, "newer")
    restore_from(first, "latest", count=1)
    client.expect_jobs()
    delete_nodes(second)
    restore_from(second, "latest", count=1)
    jobs = json.loads(second.trellis("trellis-b-0", "status", "--json"))["jobs"]
    expect(jobs == 0, f"trellis-b had no jobs, but restored {jobs}")
