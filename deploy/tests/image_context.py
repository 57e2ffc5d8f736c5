"""Compiles the server from exactly the files that `docker build` would receive. Needs no Docker engine.

Usage: image_context.py DIRECTORY, which is replaced with a copy of the build context.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from docker.utils.build import exclude_paths  # type: ignore[import-untyped]

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = "deploy/Dockerfile"


def context_files() -> list[str]:
    lines = (ROOT / f"{DOCKERFILE}.dockerignore").read_text().splitlines()
    patterns = [line.strip() for line in lines if line.strip() and not line.startswith("#")]
    return sorted(path for path in exclude_paths(str(ROOT), patterns, dockerfile=DOCKERFILE) if not (ROOT / path).is_dir())


def main(directory: Path) -> int:
    shutil.rmtree(directory, ignore_errors=True)
    files = context_files()
    for path in files:
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        # The copies get new modification times. Otherwise Cargo could reuse a result from another checkout.
        shutil.copy(ROOT / path, directory / path, follow_symlinks=False)
    # Not cargo.sh, which would add the features of the tests.
    command = ["cargo", "check", "--quiet", "--locked", "--package", "trellis", "--bin", "trellis"]
    # Cargo hashes the wrapper's path into the names of the workspace's artifacts. Without one, the copy would replace the
    # checkout's build scripts, and the next build would compile most crates again. `nice` only serves as a program
    # that runs its arguments. It must differ from the wrapper of `xtask seeded-bugs`, which builds another copy.
    environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": "/usr/bin/nice"}
    if subprocess.run(command, cwd=directory, env=environment, check=False).returncode:
        print(f"error: the server does not compile from the files that {DOCKERFILE}.dockerignore admits", file=sys.stderr)
        return 1
    print(f"image: the server compiles from the {len(files)} files of the build context")
    return 0


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(main(Path(sys.argv[1])))
