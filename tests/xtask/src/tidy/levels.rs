//! Only `queue` and `store` name a feature at or below the serving level. No node serves clients
//! below that level, so a check anywhere else is dead code (design 13.5).

use super::{Finding, Tree};

const TABLE: &str = "crates/queue/src/machine/apply/earlier_levels/features.rs";

/// The crates that replay or store the state of old releases.
const ALLOWED: [&str; 2] = ["crates/queue/", "crates/store/"];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let names = earlier_features(tree);
    if names.is_empty() {
        return vec![Finding::new(TABLE, 1, "the table of features is missing")];
    }
    let mut findings = Vec::new();
    for file in tree.with_suffix(".rs") {
        // This file has examples in its test.
        let mut exempt = ALLOWED.into_iter().chain([file!()]);
        if exempt.any(|prefix| file.path.starts_with(prefix)) {
            continue;
        }
        for (number, code) in file.code_lines() {
            for rest in code.split("Feature::").skip(1) {
                let name = rest.split(|c: char| !c.is_alphanumeric()).next();
                if let Some(name) = name.filter(|name| names.contains(name)) {
                    let text =
                        format!("every node that serves clients has {name}: delete this check");
                    findings.push(Finding::new(&file.path, number, text));
                }
            }
        }
    }
    findings
}

/// Returns the names in the rows of [`TABLE`], which have the form `Name = 3,`.
fn earlier_features(tree: &Tree) -> Vec<&str> {
    let table = tree.files.iter().filter(|file| file.path == TABLE);
    let rows = table.flat_map(|file| file.code_lines());
    rows.filter_map(|(_, code)| Some(code.trim().split_once(" = ")?.0))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_feature_is_reported_outside_queue_and_store() {
        let code = "has(Feature::SqsNext);\n// Feature::Sqs\nhas(Feature::Sqs);\n";
        let tree = Tree::from_files(&[
            (TABLE, "    /// A = B.\n    Sqs = 3,\n"),
            ("crates/queue/src/a.rs", code),
            ("crates/store/src/a.rs", code),
            ("crates/node/src/a.rs", code),
        ]);
        let findings = check(&tree);
        let places: Vec<_> = findings
            .iter()
            .map(|it| (it.path.as_str(), it.line))
            .collect();
        assert_eq!(places, [("crates/node/src/a.rs", 3)]);
    }

    #[test]
    fn a_moved_table_does_not_disable_the_rule() {
        assert_eq!(check(&Tree::from_files(&[])).len(), 1);
    }
}
