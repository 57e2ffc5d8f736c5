"""Upgrades from the previous release's chart and image, with its values. Each test gets an empty namespace."""

import subprocess
import tempfile
from pathlib import Path

from .clients import OPEN_API, no_http_errors, report_loads, start_loads
from .release import DEPLOY, Release, image_values

RELEASE_ROWS = [line.split() for line in (DEPLOY.parent / "tests/releases.txt").read_text().splitlines() if line[:1].isdigit()]
PREVIOUS_RELEASE = RELEASE_ROWS[-1][1]


def install_previous(release: Release, *values: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "archive", PREVIOUS_RELEASE, "deploy/chart"], cwd=DEPLOY.parent)
        subprocess.run(["tar", "--extract", f"--directory={directory}"], input=archive, check=True)
        release.install(image_values("OLD_IMAGE"), *values, chart=Path(directory, "deploy/chart/trellis"))
    release.wait_rollout()


def from_previous_release(release: Release) -> None:
    """Under load, with a canary first. An old pod that restarts meanwhile still needs the old ConfigMap."""
    install_previous(release, f"{OPEN_API},config.log_format=json,config.body_bytes_max=1048576")
    loads = start_loads(release)
    with no_http_errors(loads):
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
