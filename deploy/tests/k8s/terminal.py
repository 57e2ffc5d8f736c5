"""An operator's shell, in which tests run the procedures of the manual."""

import contextlib
import json
import os
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .commands import attempt, expect, expect_refusal, run
from .manual import for_release
from .release import DEPLOY, Release


class Terminal:
    """Runs scripts against one release, in a directory that has the release's values file, and `deploy` as a checkout does."""

    def __init__(self, release: Release, directory: Path) -> None:
        self.release = release
        self.directory = directory

    @property
    def values_file(self) -> Path:
        return self.directory / f"{self.release.name}.yaml"

    def save_values(self) -> None:
        """Writes the values of the deployed revision to the values file, if the release exists."""
        history = json.loads(attempt(*self.release.helm_line("history", self.release.name, "--output=json")).stdout or "[]")
        if deployed := [entry["revision"] for entry in history if entry["status"] == "deployed"]:
            self.values_file.write_text(
                self.release.helm("get", "values", self.release.name, f"--revision={deployed[-1]}", "--output=yaml")
            )

    def edit(self, *flags: str, text: str = "{}") -> None:
        """Merges Helm's flags and YAML text into the values file. A chart that prints its values does that without a YAML library."""
        with tempfile.TemporaryDirectory() as chart:
            Path(chart, "Chart.yaml").write_text("{apiVersion: v2, name: values, version: 1.0.0}")
            Path(chart, "templates").mkdir()
            Path(chart, "templates/values.yaml").write_text("kind: Values\nvalues: {{ toJson .Values }}\n")
            output = run(*self.release.helm_line("template", chart, f"--values={self.values_file}", "--values=-", *flags), stdin=text)
        self.values_file.write_text(output.partition("\nvalues: ")[2])

    def _with_setup(self, script: str) -> str:
        namespace = f"--namespace={self.release.namespace}"
        return f"""
            cd {shlex.quote(str(self.directory))} || exit
            kubectl() {{ command kubectl {namespace} "$@"; }}
            helm() {{ command {os.environ.get("HELM", "helm")} {namespace} "$@"; }}
            \n{for_release(script, self.release.name)}"""

    def run(self, script: str) -> str:
        """Every command must succeed, and leave no backup that other users can read. Returns their output."""
        output = run("sh", "-ec", self._with_setup(script))
        exposed = [file.name for file in self.directory.glob("*.trellis") if file.stat().st_mode & 0o077]
        expect(not exposed, f"other users can read {exposed}")
        return output

    def expect_refusal(self, reason: str, script: str) -> None:
        """The script must fail without deleting a volume. As in a terminal, only its own `&&` stops it."""
        before = self.release.volumes()
        expect_refusal(reason, "sh", "-c", self._with_setup(script))
        expect(self.release.volumes() == before, f"a volume was deleted by {script}")

    def saved_files(self) -> list[str]:
        """The backups that procedures saved before they deleted data, oldest first."""
        return [file.name for file in sorted(self.directory.glob("before-*.trellis"), key=lambda file: file.stat().st_mtime)]


@contextlib.contextmanager
def open_terminal(release: Release) -> Iterator[Terminal]:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "deploy").symlink_to(DEPLOY)
        terminal = Terminal(release, Path(directory))
        terminal.save_values()
        yield terminal
