"""Prints a software bill of materials for the released binaries, as SPDX 2.3 in JSON.

It lists the crates that are linked into the server and the dashboard's modules, like deploy/notices.sh. A scan of Cargo.lock would also
list the crates of tests and build scripts, and would miss the modules.
"""

import json
import re
import subprocess
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parents[1]
RELEASED_TARGETS = ("x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu")
MODULE_LICENSES = ROOT / "crates/http/dashboard/vendor/LICENSES"


@dataclass(frozen=True, order=True)
class Package:
    # The type of the package URL: cargo or npm.
    registry: str
    name: str
    version: str
    license: str

    @property
    def identifier(self) -> str:
        return "SPDXRef-" + re.sub(r"[^A-Za-z0-9.]", "-", f"{self.registry}-{self.name}-{self.version}")

    def describe(self) -> dict[str, object]:
        return {
            "SPDXID": self.identifier,
            "name": self.name,
            "versionInfo": self.version,
            "licenseDeclared": self.license,
            "downloadLocation": "NOASSERTION",
            "filesAnalyzed": False,
        }

    def reference(self) -> dict[str, str]:
        """Returns the package URL, by which scanners look up advisories."""
        url = f"pkg:{self.registry}/{quote(self.name)}@{quote(self.version)}"
        return {"referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl", "referenceLocator": url}


def linked_crates() -> list[Package]:
    """Returns the server, followed by the crates of other projects that are linked into it."""
    command = ["cargo", "tree", "--locked", "--package", "trellis", "--edges", "normal,no-proc-macro", "--prefix", "none"]
    command += ["--format", "{l}|{p}", *(f"--target={target}" for target in RELEASED_TARGETS)]
    crates = []
    for line in filter(None, subprocess.check_output(command, cwd=ROOT, text=True).splitlines()):
        declared, _, package = line.partition("|")
        name, version = package.split()[:2]
        # Old crates separate alternatives with a slash, which SPDX does not allow.
        expression = " OR ".join(part.strip() for part in declared.split("/"))
        crates.append(Package("cargo", name, version.removeprefix("v"), expression or "NOASSERTION"))
    return [crates[0], *sorted({crate for crate in crates if not crate.name.startswith("trellis")})]


def dashboard_modules() -> list[Package]:
    """Reads the file that tests/dashboard/vendor.sh writes, in which each section starts with a name and a version."""
    modules = []
    for section in filter(str.strip, MODULE_LICENSES.read_text().split("\n----\n")):
        name, version = section.split()[:2]
        if "Apache License" in section:
            declared = "Apache-2.0"
        elif "MIT License" in section:
            declared = "MIT"
        else:
            declared = "NOASSERTION"
        modules.append(Package("npm", name, version, declared))
    return modules


def document() -> dict[str, object]:
    server, *crates = linked_crates()
    parts = crates + dashboard_modules()
    relationships = [("SPDXRef-DOCUMENT", "DESCRIBES", server.identifier)]
    relationships += [(server.identifier, "CONTAINS", part.identifier) for part in parts]
    return {
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": f"trellis-{server.version}",
        "documentNamespace": uuid.uuid4().urn,
        "creationInfo": {"created": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", "creators": ["Tool: deploy/sbom.py"]},
        # The server has no package URL, because it is not the crate of that name on crates.io.
        "packages": [server.describe(), *(part.describe() | {"externalRefs": [part.reference()]} for part in parts)],
        "relationships": [
            {"spdxElementId": whole, "relationshipType": kind, "relatedSpdxElement": part} for whole, kind, part in relationships
        ],
    }


if __name__ == "__main__":
    print(json.dumps(document(), indent=2))
