//! Rejects text that should not be committed, such as debugging macros, conflict markers and
//! machine-specific paths. It also checks that the root file of each crate in `crates/` starts with
//! a module comment.

use super::{Finding, Tree};

/// The patterns that are banned in Rust code outside comments, each with the reason.
const BANNED_IN_RUST: &[(&str, &str)] = &[
    ("todo!", "unfinished"),
    ("unimplemented!", "unfinished"),
    ("dbg!", "leftover debugging code"),
    (
        "#[ignore",
        "a test that does not run proves nothing; give a long one a row in tests/suites.txt",
    ),
];

/// The patterns that are banned in files of any type, each with the reason.
const BANNED_EVERYWHERE: &[(&str, &str)] = &[
    ("/root/", "a machine-specific path"),
    ("/work/", "a machine-specific path"),
    ("<<<<<<< ", "a leftover merge conflict marker"),
    (">>>>>>> ", "a leftover merge conflict marker"),
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in &tree.files {
        // Skip the rules themselves, which contain the banned patterns, and generated lock files.
        if file.path.starts_with("tests/xtask/src/tidy/") || file.path.ends_with(".lock") {
            continue;
        }
        for (number, line) in file.lines() {
            for (word, reason) in BANNED_EVERYWHERE {
                if line.contains(word) {
                    findings.push(Finding::new(
                        &file.path,
                        number,
                        format!("'{}': {reason}", word.trim()),
                    ));
                }
            }
        }
        if !file.path.ends_with(".rs") {
            continue;
        }
        for (number, code) in file.code_lines() {
            for (word, reason) in BANNED_IN_RUST {
                if code.contains(word) {
                    findings.push(Finding::new(
                        &file.path,
                        number,
                        format!("'{word}': {reason}"),
                    ));
                }
            }
        }
        if is_crate_root(&file.path) && !file.text.starts_with("//!") {
            findings.push(Finding::new(
                &file.path,
                1,
                "a crate must start with a //! comment that describes it",
            ));
        }
    }
    findings
}

fn is_crate_root(path: &str) -> bool {
    path.starts_with("crates/") && (path.ends_with("/src/lib.rs") || path.ends_with("/src/main.rs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn banned_words_are_reported_in_code_but_not_in_comments() {
        let tree = Tree::from_files(&[(
            "crates/a/src/b.rs",
            "fn f() { todo!() }\n// no todo! here\n#[ignore]\n",
        )]);
        let lines: Vec<_> = check(&tree)
            .into_iter()
            .map(|finding| finding.line)
            .collect();
        assert_eq!(lines, [1, 3]);
    }

    #[test]
    fn a_crate_root_must_start_with_a_module_comment() {
        let tree = Tree::from_files(&[
            ("crates/a/src/lib.rs", "pub mod b;\n"),
            ("crates/c/src/lib.rs", "//! Words.\n"),
        ]);
        assert_eq!(check(&tree).len(), 1);
    }
}
