#!/usr/bin/env python3
"""Tests the chart on a real Kubernetes cluster. `tests/run k8s` runs it.

It needs kubectl, Helm 3.18 or later, jq, openssl, pip, and three machines that can pull the images. Use a test cluster: the tests
cordon, taint and drain machines. They create namespaces, PriorityClasses and the Prometheus Operator's kinds, and delete them
afterwards. Environment variables:

  IMAGE         the image to test, such as registry.example/trellis:0.10.0
  OLD_IMAGE     the previous release's image; needed for the upgrades from it, and for proxy_service
  CLIENT_IMAGE  an image with python3
  TEST_IMAGE    an image with sh, nc and wget
  RCLONE_IMAGE  an image with rclone, sh, sort and tail
  S3_IMAGE      an image with SeaweedFS's weed
  TRELLIS       the binary for this machine, which must also have haproxy and reach the node ports; needed for outside_workers
  CLIENTS       the number of producers on each queue (2); there are twice as many workers
  STORIES       the names of the tests to run, instead of all
  POWER_OFF     a command that switches off the machine {node}, or number {n}; needed for power_cut and the proxy's tests
  POWER_ON      a command that switches it on again
  CUT_OFF       a command that silently drops all traffic of that machine; needed for proxy_service
  RECONNECT     a command that ends this
  VALUES        more arguments for `helm install`
  HELM          the command to use instead of helm
  ON            a prefix for kubectl and helm commands
  NAMESPACE     the prefix of the namespaces (trellis-check)
  KEEP          if set, the namespaces are not deleted
"""

import contextlib
import functools
import os
import sys
import time
from collections.abc import Callable

from k8s import changes, disasters, failures, installations, outside, previous, production, proxies, quick_start, shards, sidecar, teams
from k8s.clients import OPEN_API, Load, no_http_errors, report_loads, start_loads
from k8s.commands import CheckError
from k8s.release import Release, machines, namespace, volumes_can_grow

Test = Callable[[Release], None]

NAMESPACE = os.environ.get("NAMESPACE", "trellis-check")

# These share one release. The value is the longest acceptable pause in seconds; None where an outage is expected.
UNDER_LOAD: dict[Test, float | None] = {
    failures.follower_dies: 15,
    failures.leader_dies: 15,
    failures.leader_stops: 8,
    failures.all_die: None,
    changes.upgrade: 8,
    changes.misspelt_setting: 8,
    changes.too_few_replicas: 8,
    changes.upgrade_with_one_away: 8,
    failures.volume_lost: 15,
    failures.machine_emptied: 8,
    changes.scaled: 8,
    changes.larger_volumes: 8,
    failures.power_cut: 45,  # clients of the dead machine wait for their own timeout of 30 s
    failures.majority_away: None,
    changes.tls_under_load: 8,
    changes.installed_again: None,
}
# These only perform planned operations on a healthy cluster, so no HTTP request may fail.
PLANNED: set[Test] = {
    failures.leader_stops,
    changes.upgrade,
    changes.misspelt_setting,
    changes.too_few_replicas,
    failures.machine_emptied,
    changes.scaled,
}
STANDALONE: list[Test] = [
    quick_start.readme,
    quick_start.manual,
    production.production,
    installations.two_machines,
    installations.tainted_machine,
    installations.api_locked,
    installations.kept_volumes,
    installations.subchart,
    installations.kustomized,
    sidecar.proxy_sidecar,
    proxies.proxy_service,
    outside.outside_workers,
    teams.two_teams,
    disasters.restore,
    disasters.damaged_backup,
    disasters.restore_from_outside,
    disasters.restore_elsewhere,
    disasters.restore_from_bucket,
    disasters.stuck_backup,
    disasters.recovery,
    shards.shared_claim,
    shards.wrong_shard,
    shards.site_lost,
    previous.from_previous_release,
    proxies.upgrade_and_roll_back,
]
NEEDS: dict[Test, str] = {
    failures.power_cut: "POWER_OFF",
    sidecar.proxy_sidecar: "POWER_OFF",
    outside.outside_workers: "TRELLIS POWER_OFF",
    proxies.proxy_service: "OLD_IMAGE POWER_OFF CUT_OFF",
    previous.from_previous_release: "OLD_IMAGE",
    proxies.upgrade_and_roll_back: "OLD_IMAGE",
}


def passes(name: str, action: Callable[[], None]) -> bool:
    print(name, flush=True)
    start = time.monotonic()
    try:
        action()
    except CheckError as error:
        print(f"  FAILED: {error}", flush=True)
        return False
    print(f"  ok, {time.monotonic() - start:.0f} s", flush=True)
    return True


def run_measured(test: Test, release: Release, loads: list[Load]) -> None:
    with no_http_errors(loads) if test in PLANNED else contextlib.nullcontext():
        test(release)
        report_loads(loads, UNDER_LOAD[test])


def run_under_load(tests: list[Test]) -> None:
    with namespace(NAMESPACE) as release:
        release.install(OPEN_API)
        release.wait_healthy()
        release.helm("test", "trellis")
        loads = start_loads(release)
        failed = [test.__name__ for test in tests if not passes(test.__name__, functools.partial(run_measured, test, release, loads))]
        for load in loads:
            print(load.finish())
        if failed:
            raise CheckError(", ".join(failed))


def run_standalone(test: Test) -> None:
    with namespace(f"{NAMESPACE}-{test.__name__.replace('_', '-')}") as release:
        test(release)


def selected_tests() -> list[Test]:
    known = {test.__name__: test for test in (*UNDER_LOAD, *STANDALONE)}
    names = os.environ.get("STORIES", "").split() or list(known)
    if unknown := set(names) - set(known):
        sys.exit(f"unknown test: {', '.join(unknown)}; the tests are {', '.join(known)}")
    tests = []
    for test in map(known.__getitem__, names):
        if unset := [variable for variable in NEEDS.get(test, "").split() if not os.environ.get(variable)]:
            print(f"{test.__name__}: SKIPPED, because {unset[0]} is not set")
        elif test is installations.tainted_machine and len(machines()) < 4:
            print(f"{test.__name__}: SKIPPED, because it needs four machines")
        elif test is changes.larger_volumes and not volumes_can_grow():
            print(f"{test.__name__}: SKIPPED, because the default storage class does not allow expansion")
        else:
            tests.append(test)
    return tests


def main() -> None:
    if not os.environ.get("IMAGE"):
        sys.exit(__doc__)
    tests = selected_tests()
    if not tests:
        sys.exit("every selected test was skipped")
    runs = {test.__name__: functools.partial(run_standalone, test) for test in tests if test in STANDALONE}
    if shared := [test for test in tests if test in UNDER_LOAD]:
        runs["tests under load"] = functools.partial(run_under_load, shared)
    if failed := [name for name, action in runs.items() if not passes(name, action)]:
        sys.exit(f"failed: {', '.join(failed)}")
    known = len(UNDER_LOAD) + len(STANDALONE)
    print(f"{len(tests)} of {known} tests passed; {known - len(tests)} not run")


if __name__ == "__main__":
    main()
