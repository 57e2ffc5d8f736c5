//! Keeps the seeded bugs out of normal builds: no manifest may enable their feature, and only one source file may test
//! it.

use super::{Finding, Tree};

/// The manifest that defines the feature, and the only source file that may test it.
const MANIFEST: &str = "crates/types/Cargo.toml";
const SOURCE: &str = "crates/types/src/seeded.rs";

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |path: &str, number: usize, text: &str| {
        findings.push(Finding::new(path, number, text));
    };
    for file in tree.with_suffix("Cargo.toml") {
        for (number, line) in file.lines() {
            let code = line.split('#').next().unwrap_or_default().trim();
            let is_definition = file.path == MANIFEST && code == "seeded-bugs = []";
            if code.contains("seeded-bugs") && !is_definition {
                report(
                    &file.path,
                    number,
                    "no manifest turns seeded-bugs on: `cargo xtask seeded-bugs` does, for itself",
                );
            }
        }
    }
    for file in tree.with_suffix(".rs") {
        if file.path == SOURCE || file.path.starts_with("tests/xtask/") {
            continue;
        }
        for (number, code) in file.code_lines() {
            if code.contains("\"seeded-bugs\"") {
                report(
                    &file.path,
                    number,
                    "the feature seeded-bugs changes one file: ask `planted` instead",
                );
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let findings = check(&Tree::from_files(&[(path, text)]));
        findings.into_iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_manifest_may_define_the_feature_but_not_enable_it() {
        assert!(lines(MANIFEST, "[features]\n# seeded-bugs\nseeded-bugs = []\n").is_empty());
        assert_eq!(lines(MANIFEST, "default = [\"seeded-bugs\"]\n"), [1]);
        let dependency = "trellis-types = { features = [\"seeded-bugs\"] }\n";
        assert_eq!(lines("crates/node/Cargo.toml", dependency), [1]);
    }

    #[test]
    fn only_one_source_file_may_test_the_feature() {
        let code = "#[cfg(feature = \"seeded-bugs\")]\nfn bug() {}\n";
        assert!(lines(SOURCE, code).is_empty());
        assert_eq!(lines("crates/node/src/a.rs", code), [1]);
    }
}
