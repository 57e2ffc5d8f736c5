"""Renders the chart without a cluster."""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

DEPLOY = Path(__file__).resolve().parent.parent
CHART = DEPLOY / "chart/trellis"
HELM = shutil.which("helm") or Path(sys.executable).with_name("helm")  # where install.sh puts it

Json = dict[str, Any]

PRODUCTION: Json = yaml.safe_load((CHART / "values-production.yaml").read_text())


class RefusedError(Exception):
    """The chart refuses the values."""


def render(values: Json, release: str = "trellis", chart: Path = CHART) -> dict[str, Json]:
    """Returns the manifests by KIND/NAME."""
    command = [str(HELM), "template", release, str(chart), "--namespace=jobs", "--values=-"]
    done = subprocess.run(command, input=json.dumps(values), text=True, capture_output=True, timeout=60, check=False)
    if done.returncode:
        raise RefusedError(done.stderr.strip())
    manifests = filter(None, yaml.load_all(done.stdout, yaml.CSafeLoader))
    return {f"{manifest['kind']}/{manifest['metadata']['name']}": manifest for manifest in manifests}
