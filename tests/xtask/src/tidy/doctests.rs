//! Rejects doctests. No suite runs them, because cargo-nextest cannot, and Cargo would
//! compile every library to look for them.

use super::{Finding, Tree};

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.with_suffix(".rs") {
        let mut is_in_block = false;
        for (number, line) in file.lines() {
            let line = line.trim_start();
            let comment = line.strip_prefix("///").or(line.strip_prefix("//!"));
            let Some(language) = comment.and_then(|text| text.trim().strip_prefix("```")) else {
                continue;
            };
            is_in_block = !is_in_block;
            if is_in_block && !matches!(language, "text" | "sh" | "json" | "toml") {
                let advice = "nothing runs doctests; write a test, or mark the block as `text`";
                findings.push(Finding::new(&file.path, number, advice));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_blocks_in_other_languages_are_allowed() {
        let count = |text| check(&Tree::from_files(&[("a.rs", text)])).len();
        assert_eq!(count("//! ```text\n//! a\n//! ```\n"), 0);
        assert_eq!(
            count("/// ```\n/// a();\n/// ```\n    /// ```rust\n/// ```\n"),
            2
        );
    }
}
