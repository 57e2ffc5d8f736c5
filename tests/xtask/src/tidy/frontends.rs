//! The HTTP API and Adf only translate requests. Commands and routing between groups belong to the
//! service.

use super::{Finding, Tree};

const FRONTENDS: &[&str] = &["crates/http/src/api", "crates/http/src/adf"];

/// The patterns that a frontend must not contain, each with a description for the error message.
const FORBIDDEN: &[(&str, &str)] = &[
    ("Command::", "builds a state machine command"),
    ("ManagedReply", "unpacks a state machine reply"),
    (".routing()", "reads the routing table"),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree
        .with_suffix(".rs")
        .filter(|file| is_frontend(&file.path))
    {
        for (number, code) in file.code_lines() {
            for (pattern, effect) in FORBIDDEN {
                if contains_whole(code, pattern) {
                    let text = format!("'{pattern}' {effect}: call the service instead");
                    findings.push(Finding::new(&file.path, number, text));
                }
            }
        }
    }
    findings
}

fn is_frontend(path: &str) -> bool {
    let mut rests = FRONTENDS
        .iter()
        .filter_map(|module| path.strip_prefix(module));
    rests.any(|rest| rest == ".rs" || rest.starts_with('/'))
}

/// Returns whether `pattern` occurs other than as part of a longer identifier.
fn contains_whole(code: &str, pattern: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let joins = |left: &str, right: &str| left.ends_with(is_word) && right.starts_with(is_word);
    code.match_indices(pattern)
        .any(|(at, _)| !joins(&code[..at], pattern) && !joins(pattern, &code[at + pattern.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIOLATIONS: &str =
        "queue::Command::Send(send);\nuse queue::{ManagedReply};\nmembers.routing();";

    fn lines(path: &str, text: &str) -> Vec<usize> {
        let findings = check(&Tree::from_files(&[(path, text)]));
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn commands_replies_and_routing_are_rejected_in_frontends() {
        for file in ["api.rs", "api/send.rs", "adf/socket/read.rs"] {
            assert_eq!(
                lines(&format!("crates/http/src/{file}"), VIOLATIONS),
                [1, 2, 3],
                "{file}"
            );
        }
    }

    #[test]
    fn other_modules_may_use_them() {
        for path in [
            "crates/http/src/admin/mod.rs",
            "crates/http/src/api_keys.rs",
            "crates/service/src/lib.rs",
        ] {
            assert!(lines(path, VIOLATIONS).is_empty(), "{path}");
        }
    }

    #[test]
    fn comments_and_longer_names_are_accepted() {
        let text = "// ManagedReply\nAdfCommand::Pull;\nManagedReplyKind;\nuse axum::routing::get;";
        assert!(lines("crates/http/src/adf/mod.rs", text).is_empty());
    }
}
