//! Checks that `tests/features` enables the same dependency features as the whole workspace, so that all dev builds
//! share their compiled dependencies.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, ensure};

use super::Finding;

const MANIFEST: &str = "tests/features/Cargo.toml";

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<Finding>> {
    let workspace = resolve(root, &["--workspace", "--edges=normal,build,dev"])?;
    let unified = resolve(root, &["--package=trellis-features", "--edges=no-dev"])?;
    Ok(compare(&workspace, &unified))
}

/// Runs `cargo tree`, which prints one line per use of a package: `name version (path)|features|library|`.
fn resolve(root: &Path, selection: &[&str]) -> anyhow::Result<String> {
    let output = crate::cargo(root)
        .args(["tree", "--locked", "--prefix=none"])
        .args(["--format", "{p}|{f}|{lib}|"])
        .args(selection)
        .output()
        .context("cargo tree")?;
    ensure!(
        output.status.success(),
        "cargo tree: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn compare(workspace: &str, unified: &str) -> Vec<Finding> {
    let missing = &libraries(workspace) - &libraries(unified);
    let finding = |(package, features)| {
        let text =
            format!("depend on {package} with the features [{features}], as the workspace does");
        Finding::new(MANIFEST, 0, text)
    };
    missing.into_iter().map(finding).collect()
}

/// Returns the package and features of each line. Packages without a library are left out, because they cannot be
/// dependencies.
fn libraries(tree: &str) -> BTreeSet<(&str, &str)> {
    let fields = tree.lines().map(|line| line.split('|').collect::<Vec<_>>());
    fields
        .filter_map(|fields| match fields[..] {
            [package, features, library, _] if !library.is_empty() => Some((package, features)),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_with_different_features_is_reported() {
        let workspace = "server v1|||\ntokio v1|rt,test-util|tokio|\n\nlog v1||log| (*)\n";
        let findings = compare(workspace, "tokio v1|rt|tokio|\nlog v1||log|\n");
        let texts: Vec<_> = findings.iter().map(|finding| &finding.text).collect();
        let expected = "depend on tokio v1 with the features [rt,test-util], as the workspace does";
        assert_eq!(texts, [expected]);
    }
}
