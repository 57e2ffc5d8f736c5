//! Keeps the seeded bugs in step with the code: every patch in `tests/mutations` must apply, and
//! its test must exist.

use std::path::Path;

use anyhow::{Context, ensure};

use super::{Finding, Tree};
use crate::seeded::patch::{self, Patch};

pub(super) fn check(root: &Path, tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in &tree.files {
        let Some(name) = patch::bug_name(&file.path) else {
            continue;
        };
        let result = Patch::parse(name, &file.text).and_then(|patch| {
            check_test(tree, &patch)?;
            patch.git_apply(root, &["--check"])
        });
        if let Err(error) = result {
            findings.push(Finding::new(&file.path, 0, format!("{error:#}")));
        }
    }
    findings
}

/// Checks that the patch's package has a function with the name of its test.
fn check_test(tree: &Tree, patch: &Patch) -> anyhow::Result<()> {
    let Patch { package, test, .. } = patch;
    let declaration = format!("[package]\nname = \"{package}\"\n");
    let dir = tree
        .with_suffix("/Cargo.toml")
        .find(|file| file.text.contains(&declaration))
        .and_then(|file| file.path.strip_suffix("Cargo.toml"))
        .with_context(|| format!("there is no package {package}"))?;
    let signature = format!("fn {test}(");
    let exists = tree
        .with_suffix(".rs")
        .any(|file| file.path.starts_with(dir) && file.text.contains(&signature));
    ensure!(exists, "{package} has no test {test}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    const PATCH: &str = "\
Description: The log is not synced.
Consequence: Writes are lost.
Package: a
Test: writes_are_synced
Suites: store, disks

diff --git a/a/lib.rs b/a/lib.rs
--- a/a/lib.rs
+++ b/a/lib.rs
@@ -1 +1 @@
-const SYNC: bool = true;
+const SYNC: bool = false;
";

    /// Returns the findings for a patch, in sources that are unpacked inside an unrelated
    /// repository.
    fn findings(patch: &str) -> String {
        let files = [
            ("a/Cargo.toml", "[package]\nname = \"a\"\n"),
            ("a/lib.rs", "const SYNC: bool = true;\n"),
            ("a/tests.rs", "#[test]\nfn writes_are_synced() {}\n"),
            ("b/Cargo.toml", "[package]\nname = \"b\"\n"),
            ("tests/mutations/no-sync.patch", patch),
        ];
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut git = Command::new("git");
        git.env_remove("GIT_DIR")
            .args(["init", "--quiet"])
            .arg(dir.path());
        assert!(git.status().expect("git").success());
        let root = dir.path().join("sources");
        for (path, text) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        let findings = check(&root, &Tree::from_files(&files));
        findings.into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn a_patch_must_apply() {
        assert_eq!(findings(PATCH), "");
        assert!(findings(&PATCH.replace("-const", "-static")).contains("does not apply"));
    }

    #[test]
    fn the_test_must_exist_in_the_named_package() {
        assert_eq!(
            findings(&PATCH.replace("_are_synced", "")),
            "a has no test writes"
        );
        assert_eq!(
            findings(&PATCH.replace("Package: a", "Package: b")),
            "b has no test writes_are_synced"
        );
        assert_eq!(
            findings(&PATCH.replace("Package: a", "Package: c")),
            "there is no package c"
        );
    }

    #[test]
    fn the_header_must_be_complete_and_name_known_suites() {
        assert_eq!(
            findings(&PATCH.replace("Test:", "Note:")),
            "the header has no `Test:`"
        );
        assert!(findings(&PATCH.replace("disks", "tapes")).starts_with("unknown suite tapes"));
    }
}
