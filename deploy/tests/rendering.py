"""Renders the chart without a cluster."""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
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


def render(values: Json, release: str = "trellis", chart: Path = CHART, flags: Sequence[str] = ()) -> dict[str, Json]:
    """Returns the manifests by KIND/NAME."""
    command = [str(HELM), "template", release, str(chart), "--namespace=jobs", "--values=-", *flags]
    done = subprocess.run(command, input=json.dumps(values), text=True, capture_output=True, timeout=60, check=False)
    if done.returncode:
        raise RefusedError(done.stderr.strip())
    manifests = filter(None, yaml.load_all(done.stdout, yaml.CSafeLoader))
    return {f"{manifest['kind']}/{manifest['metadata']['name']}": manifest for manifest in manifests}


def render_beside(values: Json, installed: Sequence[Json], *, is_upgrade: bool = False) -> dict[str, Json]:
    """Renders a copy of the chart, in which `lookup` finds these objects. Its notes are the object Notes/notes."""
    with tempfile.TemporaryDirectory() as directory:
        chart = Path(shutil.copytree(CHART, Path(directory, "trellis")))
        for found in installed:
            kind = found["kind"]
            (chart / f"{kind}-{found['metadata']['name']}.json").write_text(json.dumps(found))
            (chart / f"{kind}-.json").write_text(json.dumps({"items": [other for other in installed if other["kind"] == kind]}))
        lookup = r'lookup "\S+" "(\w+)" \S+ (\.|""|\$\w+|\([^)]*\))'
        replacement = r'($.Files.Get (printf "\1-%s.json" \2) | default "{}" | fromJson)'
        for template in filter(Path.is_file, (chart / "templates").iterdir()):
            template.write_text(re.sub(lookup, replacement, template.read_text()))
        (chart / "templates/notes.yaml").write_text(
            '{kind: Notes, metadata: {name: notes}, text: {{ include "trellis/templates/NOTES.txt" . | toJson }} }'
        )
        return render(values, chart=chart, flags=["--is-upgrade"] if is_upgrade else [])
