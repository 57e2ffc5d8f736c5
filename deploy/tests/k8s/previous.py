"""Upgrades from the previous release's chart and image, with its values. Each test gets an empty namespace."""

import contextlib
import subprocess
import tempfile
from pathlib import Path

from .clients import no_http_errors, report_loads, start_loads
from .release import DEPLOY, Release, image_values, machines, only_on

RELEASE_ROWS = [line.split() for line in (DEPLOY.parent / "tests/releases.txt").read_text().splitlines() if line[:1].isdigit()]
COMMITS = {version: commit for version, commit, *_ in RELEASE_ROWS}
PREVIOUS_RELEASE = list(COMMITS.values())[-1]
# The last release whose chart lets pods share a machine by default.
UNSPREAD_RELEASE = COMMITS["0.1.0"]
# The last release whose draining nodes keep their HTTP connections, and answer 503 on them.
KEEP_ALIVE_RELEASE = COMMITS["0.7.0"]


def install_previous(release: Release, *values: str, commit: str = PREVIOUS_RELEASE) -> None:
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", commit, "deploy/chart"], cwd=DEPLOY.parent)
        subprocess.run(["tar", "--extract", f"--directory={directory}"], input=archive, check=True)
        release.install(image_values("OLD_IMAGE"), *values, chart=Path(directory, "deploy/chart/trellis"))
    release.wait_rollout()


def from_previous_release(release: Release) -> None:
    """Under load, with a canary first. An old pod that restarts meanwhile still needs the old ConfigMap."""
    install_previous(release, "api.enabled=true,config.log_format=json,config.body_bytes_max=1048576")
    loads = start_loads(release)
    with contextlib.nullcontext() if PREVIOUS_RELEASE == KEEP_ALIVE_RELEASE else no_http_errors(loads):
        release.upgrade(f"{image_values()},partition=2")
        release.wait_rollout()
        release.kubectl("delete", "pod", "trellis-0")
        release.wait_rollout()
        release.upgrade("partition=0")
        release.wait_rollout()
        release.trellis("trellis-0", "upgrade", "finish")
        report_loads(loads, pause_max=8)
    for load in loads:
        print(f"  {load.finish()}")


def from_two_machines(release: Release) -> None:
    """A release whose pods share a machine is stopped with the value to set, and upgrades with it."""
    install_previous(release, only_on(machines()[:2]), commit=UNSPREAD_RELEASE)
    release.expect_refused_upgrade(image_values(), "spread.machines=ScheduleAnyway")
    release.upgrade(f"{image_values()},spread.machines=ScheduleAnyway")
    release.wait_rollout()
