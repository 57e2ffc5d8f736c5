//! `cargo xtask tidy`: checks the project's conventions.
//!
//! Each rule has its own module, whose `check` function returns [`Finding`]s. There is no separate
//! list of exceptions: to allow something, change the rule.

mod citations;
mod cycles;
mod doctests;
mod documents;
mod features;
mod finding;
mod frontends;
mod imports;
mod layers;
mod levels;
mod names;
mod procedures;
mod proto;
mod seeded;
mod sizes;
mod tree;
mod words;

use std::path::Path;

pub(crate) use finding::Finding;
pub(crate) use tree::{SourceFile, Tree};

/// Checks all rules and prints the findings. Returns true if there are no errors.
pub(crate) fn run(root: &Path) -> anyhow::Result<bool> {
    let tree = Tree::read(root)?;
    let rules: [fn(&Tree) -> Vec<Finding>; 12] = [
        layers::check,
        cycles::check,
        frontends::check,
        levels::check,
        names::check,
        words::check,
        sizes::check,
        doctests::check,
        documents::check,
        procedures::check,
        citations::check,
        proto::check,
    ];
    let mut findings: Vec<Finding> = rules.iter().flat_map(|rule| rule(&tree)).collect();
    findings.extend(seeded::check(root, &tree));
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
