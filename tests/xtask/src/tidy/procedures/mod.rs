//! Checks that each procedure of the manual that deletes, replaces or moves data has a test or a
//! reason for having none. See "Procedures of the manual" in `docs/internals/testing.md`.

mod commands;
mod passages;

use std::collections::BTreeSet;

use self::{
    commands::find_destructive,
    passages::{Kind, Marker, Passage, passages},
};
use super::{Finding, SourceFile, Tree};

const PAGE_DIRECTORIES: [&str; 5] = [
    "docs/errors/",
    "docs/guides/",
    "docs/operations/",
    "docs/recipes/",
    "docs/runbooks/",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let tests = test_code(tree);
    let mut names = BTreeSet::new();
    let mut findings = Vec::new();
    let is_page = |file: &&SourceFile| {
        let mut directories = PAGE_DIRECTORIES.iter();
        directories.any(|directory| file.path.starts_with(directory))
    };
    for page in tree.with_suffix(".md").filter(is_page) {
        let is_run_whole = tests.contains(&format!("Page::read(\"{}\")", page.path));
        let is_run = |line| {
            let section = section_at(page, line);
            is_run_whole
                || section
                    .is_some_and(|name| tests.contains(&format!("\"{}\", \"{name}\"", page.path)))
        };
        let needs_marker = |passage: &Passage| match passage.kind {
            Kind::Block if is_run(passage.line) => None,
            Kind::Block | Kind::NumberedList => find_destructive(&passage.script()),
            Kind::Prose => None,
        };
        let mut unmarked = passages(page);
        for (number, line) in page.lines() {
            let Some(marker) = Marker::parse(line) else {
                continue;
            };
            let marked = unmarked.iter().position(|it| it.line == number + 1);
            let problem = match (marker, marked.map(|index| unmarked.remove(index))) {
                (_, None) => "no block or list starts on the line after this marker",
                (Marker::Untested(""), _) => "say why no test runs this procedure",
                (Marker::Untested(_), Some(passage)) if needs_marker(&passage).is_none() => {
                    "remove this marker: the commands are harmless, or a test runs the whole page"
                }
                (Marker::Procedure(name), _) if !is_kebab_case(name) => {
                    "a procedure's name has only lowercase letters, digits and hyphens"
                }
                (Marker::Procedure(name), _) if !names.insert(name) => {
                    "another procedure has this name"
                }
                (Marker::Procedure(name), _) if !tests.contains(&format!("\"{name}\"")) => {
                    "no test in tests/e2e or deploy/tests reads this procedure"
                }
                _ => continue,
            };
            findings.push(Finding::new(&page.path, number, problem));
        }
        for passage in &unmarked {
            if let Some(pattern) = needs_marker(passage) {
                let text = format!(
                    "'{pattern}' deletes, replaces or moves data: test this procedure, and put \
                     <!-- procedure: NAME --> before it, or else <!-- untested: REASON -->"
                );
                findings.push(Finding::new(&page.path, passage.line, text));
            }
        }
    }
    check_readers(tree, &names, &mut findings);
    findings
}

/// Returns the name of the examples, if a line of the page is between their two markers.
fn section_at(page: &SourceFile, line: usize) -> Option<&str> {
    let earlier = page.text.lines().take(line);
    let markers = earlier.filter(|text| text.starts_with("<!--") && text.contains(" examples"));
    (markers.last()?.strip_prefix("<!-- examples: "))?.strip_suffix(" -->")
}

/// Returns the code of the tests that read the manual, without the lines that are comments.
fn test_code(tree: &Tree) -> String {
    let rust = tree.with_suffix(".rs");
    let rust = rust.filter(|file| file.path.starts_with("tests/e2e/"));
    let python = tree.with_suffix(".py");
    let python = python.filter(|file| file.path.starts_with("deploy/tests/"));
    rust.chain(python)
        .flat_map(|file| file.text.lines().map(str::trim))
        .filter(|line| !line.starts_with("//") && !line.starts_with('#'))
        .collect()
}

/// Reports the tests that read a procedure that the manual does not have. Such a test would fail,
/// but most of them run only at night, so CI would not notice.
fn check_readers(tree: &Tree, names: &BTreeSet<&str>, findings: &mut Vec<Finding>) {
    let tests = tree.with_suffix(".rs");
    for file in tests.filter(|file| file.path.starts_with("tests/e2e/")) {
        for (number, code) in file.code_lines() {
            for rest in code.split("Procedure::read(\"").skip(1) {
                let name = rest.split('"').next().unwrap_or_default();
                if !names.contains(name) {
                    let text = format!("the manual has no procedure '{name}'");
                    findings.push(Finding::new(&file.path, number, text));
                }
            }
        }
    }
}

fn is_kebab_case(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !name.is_empty() && name.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "```sh\ntrellis status &&\n  rm a\n```\n";
    const LIST: &str = "1. Stop.\n\n2. Run `trellis member\n   remove a`.\n";

    /// Asserts the line and a part of the text of each finding.
    #[track_caller]
    fn assert_findings(page: &str, test: &str, expected: &[(usize, &str)]) {
        let tree = Tree::from_files(&[("docs/guides/a.md", page), ("tests/e2e/a.rs", test)]);
        let findings = check(&tree);
        assert_eq!(findings.len(), expected.len(), "{findings:?}");
        for (finding, (line, text)) in findings.iter().zip(expected) {
            assert!(
                finding.line == *line && finding.text.contains(text),
                "{finding}"
            );
        }
    }

    #[test]
    fn an_unmarked_block_or_list_is_reported() {
        assert_findings(BLOCK, "", &[(1, "'rm'")]);
        assert_findings(LIST, "", &[(1, "'member remove'")]);
        assert_findings("Run:\n\n    rm a\n", "", &[(3, "'rm'")]);
    }

    #[test]
    fn prose_other_languages_and_other_directories_are_not_searched() {
        assert_findings("Run `rm a`.\n\n```text\nrm a\n```\n", "", &[]);
        assert_findings("1. Stop.\n\nLater, `rm a`.\n", "", &[]);
        assert!(check(&Tree::from_files(&[("docs/reference/a.md", BLOCK)])).is_empty());
    }

    #[test]
    fn a_list_and_a_block_in_it_each_need_a_marker() {
        let page = "1. Run:\n\n   ```sh\n   rm a\n   ```\n\n   Then `mv a b`.\n";
        assert_findings(page, "", &[(1, "'mv'"), (3, "'rm'")]);
        let page = page.replace("   ```sh", "   <!-- untested: why -->\n   ```sh");
        assert_findings(&page, "", &[(1, "'mv'")]);
        assert_findings(&format!("<!-- untested: why -->\n{page}"), "", &[]);
    }

    #[test]
    fn a_named_procedure_needs_a_test_that_reads_it() {
        let page = format!("<!-- procedure: a-b -->\n{BLOCK}");
        assert_findings(&page, r#"read("a-b")"#, &[]);
        for test in ["", r#"read("a-b-c")"#, r#"// read("a-b")"#] {
            assert_findings(&page, test, &[(1, "no test")]);
        }
        let files = [
            ("docs/operations/a.md", page.as_str()),
            ("deploy/tests/a.py", r#"read("a-b")"#),
        ];
        assert!(check(&Tree::from_files(&files)).is_empty());
    }

    #[test]
    fn a_test_of_a_section_covers_only_the_blocks_in_it() {
        let page = format!("<!-- examples: b -->\n\n{BLOCK}\n<!-- end of examples -->\n\n{BLOCK}");
        let test = r#"Page::section("docs/guides/a.md", "b")"#;
        assert_findings(&page, test, &[(10, "'rm'")]);
        assert_findings(&page, "", &[(3, "'rm'"), (10, "'rm'")]);
    }

    #[test]
    fn a_test_of_the_whole_page_covers_its_blocks_but_not_its_lists() {
        let test = r#"Page::read("docs/guides/a.md")"#;
        assert_findings(BLOCK, test, &[]);
        assert_findings(LIST, test, &[(1, "'member remove'")]);
        let page = format!("<!-- untested: why -->\n{BLOCK}");
        assert_findings(&page, test, &[(1, "remove this marker")]);
    }

    #[test]
    fn stale_and_malformed_markers_are_reported() {
        let test = r#""a" "A""#;
        for (marker, rest, problem) in [
            ("untested: why", "```sh\nls\n```\n", "remove this marker"),
            ("untested: why", "\n# Heading\n", "no block or list"),
            ("procedure: a", "", "no block or list"),
            ("untested:", BLOCK, "say why"),
            ("procedure: A", BLOCK, "lowercase"),
        ] {
            assert_findings(&format!("<!-- {marker} -->\n{rest}"), test, &[(1, problem)]);
        }
        let twice = format!("<!-- procedure: a -->\n{BLOCK}").repeat(2);
        assert_findings(&twice, test, &[(6, "another procedure")]);
    }

    #[test]
    fn a_test_must_not_read_an_unknown_procedure() {
        assert_findings("", r#"Procedure::read("a")"#, &[(1, "no procedure 'a'")]);
    }
}
