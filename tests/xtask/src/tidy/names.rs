//! Rejects vague names, such as `util` or `SessionManager`, for files, directories, modules and
//! types.

use super::{Finding, Tree};

const VAGUE_NAMES: &[&str] = &[
    "manager", "handler", "helper", "util", "utils", "helpers", "handlers", "managers", "common",
    "misc",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.with_suffix(".rs") {
        for part in file.path.trim_end_matches(".rs").split('/') {
            if VAGUE_NAMES.contains(&part) {
                findings.push(Finding::new(
                    &file.path,
                    0,
                    format!("'{part}' is too vague: name it after what it does"),
                ));
            }
        }
        for (number, code) in file.code_lines() {
            if let Some(name) = declared_name(code) {
                let lower = name.to_lowercase();
                if VAGUE_NAMES.iter().any(|word| {
                    lower == *word
                        || (lower.ends_with(word) && name.len() > word.len() && is_camel(name))
                }) {
                    findings.push(Finding::new(
                        &file.path,
                        number,
                        format!("'{name}' is too vague: name it after what it does"),
                    ));
                }
            }
        }
    }
    findings
}

fn is_camel(name: &str) -> bool {
    name.starts_with(|c: char| c.is_uppercase())
}

/// Returns the name of the type, trait or module that a line declares.
fn declared_name(code: &str) -> Option<&str> {
    let mut words = code
        .split_whitespace()
        .skip_while(|word| word.starts_with("pub"));
    let keyword = words.next()?;
    if !matches!(
        keyword,
        "struct" | "enum" | "trait" | "mod" | "type" | "union"
    ) {
        return None;
    }
    words.next().map(|word| {
        word.split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
            .unwrap_or(word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vague_names_of_files_modules_and_types_are_rejected() {
        let tree = Tree::from_files(&[
            ("crates/a/src/util.rs", ""),
            (
                "crates/a/src/b.rs",
                "pub(crate) struct SessionManager<T> {}\nmod common;\nstruct Commonality;\n",
            ),
        ]);
        let lines: Vec<_> = check(&tree)
            .into_iter()
            .map(|finding| (finding.path, finding.line))
            .collect();
        assert_eq!(
            lines,
            [
                ("crates/a/src/util.rs".to_owned(), 0),
                ("crates/a/src/b.rs".to_owned(), 1),
                ("crates/a/src/b.rs".to_owned(), 2)
            ]
        );
    }
}
