//! `cargo xtask seeded-bugs`: tests the tests, by applying one known bug at a time and checking
//! that a test fails.
//!
//! Each bug is a patch in `tests/mutations` that names the test written to expose it. The bug is
//! *caught* if that test passes without the patch and fails with it. The failure must be a failed
//! assertion or, in the simulation, a violation. A patch that does not apply or compile is an
//! error. Patches are applied to a scratch copy of the sources, never to the checkout.

pub(crate) mod patch;
mod report;
mod runner;
mod scratch;
mod suite;
mod verdict;

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, bail, ensure};

use crate::tidy::Tree;
use patch::Patch;
use report::Report;
use runner::Check;
use scratch::Scratch;
use suite::Suite;
use verdict::Verdict;

/// The command-line options.
#[derive(Default)]
struct Options {
    /// `--only`: the names of the bugs to apply. Empty means all.
    bugs: Vec<String>,
    /// `--with`: the suites to run instead of each bug's test.
    suites: Vec<&'static Suite>,
    /// `--every`: continue after the first failure, and also run the suites that each patch lists.
    run_all_suites: bool,
    /// `--no-control`: do not run whole suites without a bug first. Single tests always are.
    skip_suite_controls: bool,
}

impl Options {
    fn parse(args: &[String]) -> anyhow::Result<Self> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--every" => options.run_all_suites = true,
                "--no-control" => options.skip_suite_controls = true,
                "--only" => {
                    let names = args.next().context("--only needs a list of bugs")?;
                    options.bugs.extend(names.split(',').map(str::to_owned));
                }
                "--with" => {
                    let names = args.next().context("--with needs a list of suites")?;
                    options.suites.extend(Suite::parse_list(names)?);
                }
                other => bail!(
                    "unknown option {other}; expected --only, --with, --every or --no-control"
                ),
            }
        }
        Ok(options)
    }

    /// Returns what to run against a bug, in order.
    fn checks<'a>(&self, patch: &'a Patch) -> Vec<Check<'a>> {
        if !self.suites.is_empty() {
            return self.suites.iter().copied().map(Check::Suite).collect();
        }
        let mut checks = vec![Check::Test {
            package: &patch.package,
            name: &patch.test,
            may_hang: patch.hangs,
        }];
        if self.run_all_suites {
            checks.extend(patch.suites.iter().copied().map(Check::Suite));
        }
        checks
    }
}

/// Returns whether every selected bug was caught.
pub(crate) fn run(root: &Path, args: &[String]) -> anyhow::Result<bool> {
    let options = Options::parse(args)?;
    let tree = Tree::read(root)?;
    let mut patches = read_patches(&tree)?;
    for name in &options.bugs {
        let exists = patches.iter().any(|patch| patch.name == *name);
        ensure!(exists, "there is no {}/{name}.patch", patch::DIRECTORY);
    }
    patches.retain(|patch| options.bugs.is_empty() || options.bugs.contains(&patch.name));
    // If consecutive patches change the same crate, one build covers both the revert and the next
    // patch.
    patches.sort_by(|a, b| a.first_file.cmp(&b.first_file));

    let scratch = Scratch::open(root, &tree)?;
    let mut report = Report::open(root, &scratch.dir)?;
    run_controls(&scratch, &options, &patches)?;
    for patch in &patches {
        patch.git_apply(&scratch.source, &[])?;
        let result = run_checks(&scratch, &options, patch, &mut report);
        patch.git_apply(&scratch.source, &["--reverse"])?;
        result.with_context(|| format!("with the bug {}", patch.name))?;
    }
    Ok(report.finish())
}

fn read_patches(tree: &Tree) -> anyhow::Result<Vec<Patch>> {
    let mut patches = Vec::new();
    for file in &tree.files {
        if let Some(name) = patch::bug_name(&file.path) {
            patches.push(Patch::parse(name, &file.text).with_context(|| file.path.clone())?);
        }
    }
    ensure!(!patches.is_empty(), "{} is empty", patch::DIRECTORY);
    Ok(patches)
}

/// Runs each check without a bug. If it does not pass, its failure with a bug would prove nothing.
fn run_controls(scratch: &Scratch, options: &Options, patches: &[Patch]) -> anyhow::Result<()> {
    let mut done = BTreeSet::new();
    for check in patches.iter().flat_map(|patch| options.checks(patch)) {
        let is_skipped = options.skip_suite_controls && matches!(check, Check::Suite(_));
        if is_skipped || !done.insert(check.to_string()) {
            continue;
        }
        let outcome = check.run(scratch, "control")?;
        println!("no bug: {check} {outcome}");
        ensure!(
            outcome.verdict == Verdict::Passed,
            "{check} does not pass without a bug; see {}",
            outcome.log.display()
        );
    }
    Ok(())
}

/// Runs the checks for a patch that has been applied, and records the result.
fn run_checks(
    scratch: &Scratch,
    options: &Options,
    patch: &Patch,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut outcomes = Vec::new();
    for check in options.checks(patch) {
        let outcome = check.run(scratch, &patch.name)?;
        println!("{}: {check} {outcome}", patch.name);
        let has_failed = outcome.failure().is_some();
        outcomes.push((check, outcome));
        if has_failed && !options.run_all_suites {
            break;
        }
    }
    // A suite cannot make up for the bug's own test.
    let is_caught = match outcomes.first() {
        Some((Check::Test { .. }, outcome)) => outcome.failure().is_some(),
        _ => outcomes.iter().any(|(_, run)| run.failure().is_some()),
    };
    report.add(patch, is_caught, &outcomes)
}
