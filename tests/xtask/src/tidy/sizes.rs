//! Limits the length of Rust files, with a warning above 500 lines and an error above 1,000, and
//! the width of their comments, which rustfmt leaves alone.

use super::{Finding, Tree};

const LINES_WARNING: usize = 500;
const LINES_MAX: usize = 1000;
/// The width at which rustfmt wraps code.
const COLUMNS_MAX: usize = 100;

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in tree.with_suffix(".rs") {
        for (index, line) in file.text.lines().enumerate() {
            // A row of a table cannot be wrapped.
            let is_prose = line.trim_start().starts_with("//") && !line.contains(" | ");
            if is_prose && line.chars().count() > COLUMNS_MAX {
                let message = format!("wrap this comment at {COLUMNS_MAX} columns");
                findings.push(Finding::new(&file.path, index + 1, message));
            }
        }
        match file.text.lines().count() {
            lines if lines > LINES_MAX => {
                findings.push(Finding::new(
                    &file.path,
                    0,
                    format!("{lines} lines, at most {LINES_MAX}: split it"),
                ));
            }
            lines if lines > LINES_WARNING => {
                findings.push(Finding::warning(
                    &file.path,
                    0,
                    format!("{lines} lines: consider splitting a file above {LINES_WARNING}"),
                ));
            }
            _ => {}
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_wider_than_the_code_is_an_error() {
        let text = format!("    //{0}\n    ///{0}\n//! | a | {0} |\n", "é".repeat(94));
        let findings = check(&Tree::from_files(&[("a.rs", &text)]));
        let lines: Vec<_> = findings.iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2]);
    }

    #[test]
    fn long_is_a_warning_and_too_long_an_error() {
        let tree = Tree::from_files(&[
            ("a.rs", &"\n".repeat(500)),
            ("b.rs", &"\n".repeat(501)),
            ("c.rs", &"\n".repeat(1001)),
        ]);
        let found: Vec<_> = check(&tree)
            .into_iter()
            .map(|finding| (finding.path, finding.warning))
            .collect();
        assert_eq!(
            found,
            [("b.rs".to_owned(), true), ("c.rs".to_owned(), false)]
        );
    }
}
