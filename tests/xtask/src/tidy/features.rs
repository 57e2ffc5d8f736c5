//! Checks that `tests/features` enables the same dependency features as the whole workspace, so
//! that all dev builds share their compiled dependencies, and that the server on its own is built
//! without test features.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, ensure};

use super::Finding;

const MANIFEST: &str = "tests/features/Cargo.toml";
const SERVER_MANIFEST: &str = "crates/trellis/Cargo.toml";

/// The features of the workspace's crates that must not reach a release.
const TEST_FEATURES: [&str; 3] = ["model", "tamper", "testing"];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<Finding>> {
    let workspace = resolve(root, &["--workspace", "--edges=normal,build,dev"])?;
    let unified = resolve(root, &["--package=trellis-features", "--edges=no-dev"])?;
    let server = resolve(root, &["--package=trellis", "--edges=no-dev"])?;
    let mut findings = compare(&workspace, &unified);
    findings.extend(find_test_features(&server));
    Ok(findings)
}

fn find_test_features(server: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (package, features) in libraries(server) {
        for feature in features.split(',') {
            if package.starts_with("trellis-") && TEST_FEATURES.contains(&feature) {
                let text = format!("the server enables the test feature {feature} of {package}");
                findings.push(Finding::new(SERVER_MANIFEST, 0, text));
            }
        }
    }
    findings
}

/// Runs `cargo tree`, which prints one line per use of a package:
/// `name version (path)|features|library|`.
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

/// Returns the package and features of each line. Packages without a library are left out, because
/// they cannot be dependencies.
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

    #[test]
    fn a_test_feature_in_the_server_is_reported() {
        let server = "trellis-store v1|default,tamper|trellis_store|\nother v1|testing|other|\n";
        let findings = find_test_features(server);
        let texts: Vec<_> = findings.iter().map(|finding| &finding.text).collect();
        let expected = "the server enables the test feature tamper of trellis-store v1";
        assert_eq!(texts, [expected]);
    }
}
