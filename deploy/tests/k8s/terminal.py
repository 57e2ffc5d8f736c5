"""An operator's shell, in which tests run the procedures of the manual."""

import contextlib
import os
import shlex
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .commands import expect, expect_refusal, run
from .manual import for_release
from .release import DEPLOY, Release


class Terminal:
    """Runs scripts against one release, in a directory that has `deploy` as a checkout does."""

    def __init__(self, release: Release, directory: Path) -> None:
        self.release = release
        self.directory = directory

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
        yield Terminal(release, Path(directory))
