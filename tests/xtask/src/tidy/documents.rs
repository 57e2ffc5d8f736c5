//! Checks that the required documents exist, that relative links in Markdown files and messages
//! name an existing file and heading, and that the exit codes are documented.

use super::{Finding, Tree};

const REQUIRED_DOCUMENTS: &[&str] = &[
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "LICENSE-MIT",
    "LICENSE-APACHE",
    "docs/ARCHITECTURE.md",
    "docs/reference/compatibility.md",
    "docs/internals/design.md",
    "docs/operations/troubleshooting.md",
    "docs/internals/beanstalkd-protocol.md",
];

pub(super) fn check(tree: &Tree) -> Vec<Finding> {
    let mut findings: Vec<_> = REQUIRED_DOCUMENTS
        .iter()
        .filter(|path| !tree.contains(path))
        .map(|path| Finding::new(path, 0, "this document is missing"))
        .collect();
    check_exit_codes(tree, &mut findings);
    check_messages(tree, &mut findings);
    for file in tree.with_suffix(".md") {
        for (number, line) in file.lines() {
            for target in links(line) {
                if !exists(tree, &file.path, target) {
                    findings.push(Finding::new(
                        &file.path,
                        number,
                        format!("the link to '{target}' is broken"),
                    ));
                }
            }
        }
    }
    findings
}

/// Checks that the documentation pages and headings named in user-facing messages exist. Also
/// rejects a `docs/` path written directly in a message's text, because users would see the bare
/// path instead of a URL.
fn check_messages(tree: &Tree, findings: &mut Vec<Finding>) {
    let sources = tree
        .with_suffix(".rs")
        .filter(|file| file.path.contains("/src/"));
    let sources = sources.chain(tree.with_suffix(".js"));
    for file in sources.filter(|file| file.path.starts_with("crates/")) {
        for (number, line) in file.code_lines() {
            for (start, _) in line.match_indices("docs/") {
                let (before, rest) = line.split_at(start);
                let mut words = rest.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
                let target = words.next().unwrap_or_default().trim_end_matches('.');
                if before.ends_with('/') || !target.contains(".md") {
                    continue;
                }
                let text = if !exists(tree, "README.md", target) {
                    format!("the link to '{target}' is broken")
                } else if !before.ends_with(['"', '\'']) {
                    format!("pass '{target}' to manual_link")
                } else {
                    continue;
                };
                findings.push(Finding::new(&file.path, number, text));
            }
        }
    }
}

/// Returns whether the target of a link in `document` exists, including the heading that it may
/// name.
fn exists(tree: &Tree, document: &str, target: &str) -> bool {
    let (path, fragment) = target.split_once('#').unwrap_or((target, ""));
    let path = match path {
        "" => document.to_owned(),
        path => resolve(document, path),
    };
    let page = tree.with_suffix(".md").find(|file| file.path == path);
    if let Some(page) = page {
        return fragment.is_empty() || has_anchor(&page.text, fragment);
    }
    let dir = format!("{path}/");
    tree.contains(&path) || tree.files.iter().any(|file| file.path.starts_with(&dir))
}

/// Returns whether a page has an explicit anchor of this name, or a heading that GitHub gives it
/// to.
fn has_anchor(page: &str, name: &str) -> bool {
    let prose = page.split("```").step_by(2).flat_map(str::lines);
    let mut anchors = prose.filter(|line| line.starts_with('#')).map(|heading| {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let title = title.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        title.replace(' ', "-")
    });
    anchors.any(|anchor| anchor == name) || page.contains(&format!("<a id=\"{name}\">"))
}

/// Checks that `docs/operations/troubleshooting.md` has a table row for each exit code of the
/// CLI. The settings reference is generated, so it needs no such check.
fn check_exit_codes(tree: &Tree, findings: &mut Vec<Finding>) {
    let document = "docs/operations/troubleshooting.md";
    let find_file = |path: &str| tree.files.iter().find(|file| file.path == path);
    let Some(operations) = find_file(document) else {
        return;
    };
    let exits = find_file("crates/cli/src/exit.rs")
        .and_then(|file| file.text.split("enum Exit {").nth(1))
        .and_then(|text| text.split("\n}").next())
        .unwrap_or_default();
    for line in exits.lines() {
        let variant = line.trim().trim_end_matches(',').split_once(" = ");
        if let Some((_, code)) = variant
            && code.parse::<u8>().is_ok()
            && !operations.text.contains(&format!("\n| {code} |"))
        {
            findings.push(Finding::new(
                document,
                0,
                format!("the exit code {code} is missing"),
            ));
        }
    }
}

/// Returns the local targets of the `[text](target)` links in a line.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| {
        let target = rest.split(')').next()?;
        (!target.contains("://") && !target.starts_with("mailto:")).then_some(target)
    })
}

/// Returns the target of a link in `document` as a path relative to the workspace root.
fn resolve(document: &str, target: &str) -> String {
    let mut parts: Vec<&str> = document.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            name => parts.push(name),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undocumented_exit_code_is_reported() {
        let tree = Tree::from_files(&[
            ("docs/operations/troubleshooting.md", "\n| 0 | stopped |\n"),
            (
                "crates/cli/src/exit.rs",
                "enum Exit {\n    Done = 0,\n    Disk = 74,\n}\n",
            ),
        ]);
        let mut findings = Vec::new();
        check_exit_codes(&tree, &mut findings);
        let texts: Vec<_> = findings.iter().map(|it| it.text.as_str()).collect();
        assert_eq!(texts, ["the exit code 74 is missing"]);
    }

    #[test]
    fn links_are_resolved_relative_to_their_document() {
        assert_eq!(
            resolve("docs/internals/design/log.md", "../../ARCHITECTURE.md"),
            "docs/ARCHITECTURE.md"
        );
        assert_eq!(
            resolve("README.md", "docs/operations/troubleshooting.md"),
            "docs/operations/troubleshooting.md"
        );
        let found: Vec<_> =
            links("see [a](docs/a.md#part), [b](https://example.org) and [c](#here)").collect();
        assert_eq!(found, ["docs/a.md#part", "#here"]);
    }

    #[test]
    fn a_link_to_a_missing_heading_is_broken() {
        let page = "# The `put` command, again\n```sh\n# comment\n```\n<a id=\"old\"></a>\n";
        let tree = Tree::from_files(&[("docs/a.md", page)]);
        for target in ["a.md", "a.md#the-put-command-again", "#old", "../docs/"] {
            assert!(exists(&tree, "docs/a.md", target), "{target}");
        }
        for target in ["b.md", "a.md#put", "#comment"] {
            assert!(!exists(&tree, "docs/a.md", target), "{target}");
        }
    }

    #[test]
    fn messages_must_link_to_existing_headings() {
        for (code, count) in [
            (r#"manual_link("docs/a.md#title")"#, 0),
            (r#"manual_link("docs/a.md#other")"#, 1),
            (r#"manual_link("docs/b.md")"#, 1),
            (r#"warn!("see docs/a.md.")"#, 1),
        ] {
            let tree = Tree::from_files(&[("docs/a.md", "# Title"), ("crates/a/src/lib.rs", code)]);
            let mut findings = Vec::new();
            check_messages(&tree, &mut findings);
            assert_eq!(findings.len(), count, "{code}");
        }
    }
}
