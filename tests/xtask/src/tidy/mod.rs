//! `cargo xtask tidy`: checks the project's conventions.
//!
//! Each rule has its own module, whose `check` function returns [`Finding`]s. There is no separate list of exceptions:
//! to allow something, change the rule.

mod citations;
mod cycles;
mod documents;
mod features;
mod frontends;
mod imports;
mod layers;
mod names;
mod proto;
mod seeded;
mod sizes;
mod tree;
mod words;

use std::fmt;
use std::path::Path;

pub(crate) use tree::{SourceFile, Tree};

/// A violation of a convention.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Finding {
    /// The file's path, relative to the workspace root.
    path: String,
    /// The line number, starting at 1, or 0 if the finding concerns the whole file.
    line: usize,
    text: String,
    /// A warning is printed but does not fail the check.
    warning: bool,
}

impl Finding {
    fn new(path: &str, line: usize, text: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            line,
            text: text.into(),
            warning: false,
        }
    }

    fn warning(path: &str, line: usize, text: impl Into<String>) -> Self {
        Self {
            warning: true,
            ..Self::new(path, line, text)
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.warning { "warning" } else { "error" };
        match self.line {
            0 => write!(f, "{kind}: {}: {}", self.path, self.text),
            line => write!(f, "{kind}: {}:{line}: {}", self.path, self.text),
        }
    }
}

/// Checks all rules and prints the findings. Returns true if there are no errors.
pub(crate) fn run(root: &Path) -> anyhow::Result<bool> {
    let tree = Tree::read(root)?;
    let rules: [fn(&Tree) -> Vec<Finding>; 10] = [
        layers::check,
        cycles::check,
        frontends::check,
        names::check,
        words::check,
        sizes::check,
        documents::check,
        citations::check,
        proto::check,
        seeded::check,
    ];
    let mut findings: Vec<Finding> = rules.iter().flat_map(|rule| rule(&tree)).collect();
    findings.extend(features::check(root)?);
    findings.sort();
    for finding in &findings {
        eprintln!("{finding}");
    }
    let errors = findings.iter().filter(|finding| !finding.warning).count();
    eprintln!(
        "tidy: {} files, {errors} errors, {} warnings",
        tree.files.len(),
        findings.len() - errors
    );
    Ok(errors == 0)
}
