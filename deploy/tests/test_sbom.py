"""Tests the bill of materials that deploy/sbom.py prints. Needs Cargo."""

import json
import subprocess
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class SbomTest(unittest.TestCase):
    def test_it_lists_what_the_binary_contains(self) -> None:
        document = json.loads(subprocess.check_output([sys.executable, ROOT / "deploy/sbom.py"]))
        server, *parts = document["packages"]
        versions = {part["name"]: part["versionInfo"] for part in parts}
        self.assertEqual(server["name"], "trellis")
        self.assertLessEqual({"librocksdb-sys", "openraft", "tokio"}, versions.keys())
        self.assertEqual({"proptest", "criterion", "fuser", "bindgen", "trellis-testkit"} & versions.keys(), set())

        pinned = json.loads((ROOT / "tests/dashboard/package.json").read_text())["dependencies"]
        for module in ("preact", "htm", "@preact/signals", "@preact/signals-core", "uplot"):
            self.assertEqual(versions.get(module), pinned[module], module)

        self.assertEqual([part["name"] for part in parts if part["licenseDeclared"] == "NOASSERTION"], [])
        self.assertEqual(len({part["SPDXID"] for part in parts}), len(parts))
