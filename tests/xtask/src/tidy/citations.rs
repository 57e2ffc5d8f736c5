//! Checks that citations of the design, its decision records and
//! `docs/internals/beanstalkd-protocol.md` refer to numbers that exist. Examples are `design 5.2`,
//! `P4`, `protocol 5.3`, `edges 2, 7-9` and `ADR 0007`.

use std::collections::BTreeSet;

use super::{Finding, SourceFile, Tree};

/// The paths of the design's first page and of its chapters start with this.
const DESIGN: &str = "docs/internals/design";

/// The words that start a citation, each with the kind of the numbers that follow it.
const CITATION_PREFIXES: &[(&str, CitationKind)] = &[
    ("design", CitationKind::Design),
    ("protocol", CitationKind::Protocol),
    ("edge", CitationKind::Edge),
    ("edges", CitationKind::Edge),
    ("adr", CitationKind::Record),
    ("adrs", CitationKind::Record),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CitationKind {
    Design,
    Promise,
    Protocol,
    Edge,
    Record,
}

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut defined = BTreeSet::new();
    for page in tree.with_suffix(".md") {
        if page.path.starts_with(DESIGN) {
            defined.extend(defined_numbers(page, CitationKind::Design));
            defined.extend(record_numbers(page));
        } else if page.path == "docs/internals/beanstalkd-protocol.md" {
            defined.extend(defined_numbers(page, CitationKind::Protocol));
        }
    }
    let mut findings = Vec::new();
    for file in &tree.files {
        for (line, kind, number) in citations(&comment_words(file)) {
            if !defined.contains(&(kind, number.to_owned())) {
                let message = match kind {
                    CitationKind::Design => {
                        format!("design {number} is not in {DESIGN}")
                    }
                    CitationKind::Promise => {
                        format!("the promise {number} is not in docs/internals/design.md")
                    }
                    CitationKind::Protocol => {
                        format!("protocol {number} is not in docs/internals/beanstalkd-protocol.md")
                    }
                    CitationKind::Edge => {
                        format!("edge {number} is not in docs/internals/beanstalkd-protocol.md")
                    }
                    CitationKind::Record => format!("ADR {number} is not in {DESIGN}"),
                };
                findings.push(Finding::new(&file.path, line, message));
            }
        }
    }
    findings
}

/// Returns the numbers that a document defines: those of headings, those in bold at the start of a
/// paragraph, and those of the protocol's list items, which are its edge cases.
fn defined_numbers(document: &SourceFile, kind: CitationKind) -> BTreeSet<(CitationKind, String)> {
    let numbers = document.lines().filter_map(|(_, line)| {
        if let Some(bold) = line.strip_prefix("**") {
            let number = bold.split("**").next()?;
            let kind = if number.starts_with('P') {
                CitationKind::Promise
            } else {
                kind
            };
            return Some((kind, number));
        }
        let heading = line.trim_start_matches('#');
        let number = heading.split_whitespace().next()?;
        if heading.len() < line.len() {
            return Some((kind, number.trim_end_matches('.')));
        }
        if kind != CitationKind::Protocol {
            return None;
        }
        Some((CitationKind::Edge, number.strip_suffix('.')?))
    });
    numbers
        .filter(|(_, number)| is_number(number.trim_start_matches('P')))
        .map(|(kind, number)| (kind, number.to_owned()))
        .collect()
}

/// Returns the numbers of headings such as `### ADR 0007: Title`.
fn record_numbers(page: &SourceFile) -> impl Iterator<Item = (CitationKind, String)> {
    page.lines().filter_map(|(_, line)| {
        let (number, _title) = line.strip_prefix("### ADR ")?.split_once(':')?;
        Some((CitationKind::Record, number.to_owned()))
    })
}

/// Returns the words of a file's comments, or all words of a Markdown file, with their line
/// numbers. A line without a comment yields an empty word, so a citation can continue on the next
/// line but not across code.
fn comment_words<'a>(file: &'a SourceFile) -> Vec<(usize, &'a str)> {
    let comment = |line: &'a str| match file.path.rsplit('.').next().unwrap_or_default() {
        "md" => Some(line),
        "rs" | "proto" => line.split_once("//").map(|(_, text)| text),
        "talk" | "txt" | "toml" | "sh" | "py" => line.trim_start().strip_prefix('#'),
        _ => None,
    };
    let mut words = Vec::new();
    for (number, line) in file.lines() {
        match comment(line) {
            Some(text) => {
                let text = text.trim_start_matches(['/', '!']);
                words.extend(text.split_whitespace().map(|word| (number, word)));
            }
            None => words.push((number, "")),
        }
    }
    words
}

/// Returns the line, kind and number of each citation.
fn citations<'a>(words: &[(usize, &'a str)]) -> Vec<(usize, CitationKind, &'a str)> {
    let mut found = Vec::new();
    for (index, (line, word)) in words.iter().enumerate() {
        let word = word.trim_matches(|c: char| !c.is_alphanumeric());
        if word.strip_prefix('P').is_some_and(is_number) {
            found.push((*line, CitationKind::Promise, word));
        }
        let Some((_, kind)) = CITATION_PREFIXES
            .iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name))
        else {
            continue;
        };
        // Read a list of numbers such as `5.1, 1.6 to 1.8 and 7`. Any other word, or punctuation
        // other than a comma, ends it.
        for (line, word) in words.iter().skip(index + 1) {
            if matches!(*word, "and" | "or" | "to") {
                continue;
            }
            // In a Markdown link, the number is followed by the link's target.
            let text = word.split_once("](").map_or(*word, |(text, _target)| text);
            let number = text.trim_end_matches(|c: char| !c.is_ascii_digit());
            if !number.split('-').all(is_number) {
                break;
            }
            found.extend(number.split('-').map(|number| (*line, *kind, number)));
            if !matches!(word.strip_prefix(number), Some("" | ",")) {
                break;
            }
        }
    }
    found
}

/// Returns whether `text` is a section number such as `7` or `5.3`.
fn is_number(text: &str) -> bool {
    text.split('.')
        .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn citations_in(path: &str, text: &str) -> Vec<String> {
        let tree = Tree::from_files(&[(path, text)]);
        let found = citations(&comment_words(&tree.files[0]));
        let show = |(line, kind, number)| format!("{line} {kind:?} {number}");
        found.into_iter().map(show).collect()
    }

    #[test]
    fn lists_and_ranges_continue_across_lines() {
        let text = "/// Source: design 5.2; protocol 1.6 to 1.8 and\n    /// 7. But 9 is not.\nfn f() {}\n";
        let found = [
            "1 Design 5.2",
            "1 Protocol 1.6",
            "1 Protocol 1.8",
            "2 Protocol 7",
        ];
        assert_eq!(citations_in("a.rs", text), found);
        assert_eq!(
            citations_in("a.talk", "# edges 2, 7-9\nann> put 0 0 1 1\n"),
            ["1 Edge 2", "1 Edge 7", "1 Edge 9"]
        );
        assert_eq!(
            citations_in("a.rs", "// Promise P4 (edge 5): 3 s\n"),
            ["1 Promise P4", "1 Edge 5"]
        );
    }

    #[test]
    fn code_and_prose_cite_nothing() {
        assert!(citations_in("a.rs", "let edge = 7; // by design\nlet x = 5;\n").is_empty());
    }

    #[test]
    fn citations_of_undefined_numbers_are_reported() {
        let tree = Tree::from_files(&[
            (
                "docs/internals/design.md",
                "## 1. Promises\n\n**P1** Kept.\n\n## 5. A write\n\n**5.1** So.\n",
            ),
            (
                "docs/internals/beanstalkd-protocol.md",
                "### 5.3 `reserve`\n\n1. An edge.\n",
            ),
            (
                "good.rs",
                "// design 5, design 5.1, P1, protocol 5.3, edge 1\n",
            ),
            ("bad.rs", "// design 5.2\n// P2, protocol 5.4\n// edge 5\n"),
        ]);
        let found: Vec<_> = check(&tree)
            .into_iter()
            .map(|it| (it.path, it.line))
            .collect();
        let bad = |line| ("bad.rs".to_owned(), line);
        assert_eq!(found, [bad(1), bad(2), bad(2), bad(3)]);
    }

    #[test]
    fn citations_of_missing_decision_records_are_reported() {
        let tree = Tree::from_files(&[
            ("docs/internals/design.md", ""),
            ("docs/internals/beanstalkd-protocol.md", ""),
            ("docs/internals/design/log.md", "### ADR 0001: Rows\n"),
            ("good.rs", "// See ADR 0001.\n"),
            ("list.rs", "// See ADRs 0001 and 0002.\n"),
            ("wrapped.rs", "/// Rows (ADR\n/// 0002).\n"),
            ("link.md", "See [ADR 0002](design/log.md).\n"),
            ("script.sh", "    # Rows (ADR 0002).\n"),
        ]);
        let found: Vec<_> = check(&tree).iter().map(Finding::to_string).collect();
        let expected = ["list.rs:1", "wrapped.rs:2", "link.md:1", "script.sh:1"]
            .map(|place| format!("error: {place}: ADR 0002 is not in docs/internals/design"));
        assert_eq!(found, expected);
    }
}
