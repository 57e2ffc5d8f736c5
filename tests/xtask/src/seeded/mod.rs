//! `cargo xtask seeded-bugs`: tests the test suites, by enabling one known bug at a time and checking that a suite
//! fails.
//!
//! The suites are built once with all bugs of `trellis_types::seeded` compiled in, and the variable `SEEDED_BUG`
//! selects one for a run. Each bug has a *targeted test* that was written to expose it. That test first runs without
//! the bug, as a control, and then with it. If it misses the bug, or with `--every`, whole suites run too. A bug that
//! no suite finds shows a gap in the tests.

mod build;
mod plan;
mod report;
mod runner;
mod suite;

use std::path::Path;

use anyhow::{Context, bail};
use trellis_types::seeded::Bug;

use build::Artifacts;
use report::{Detection, Report};
use runner::{Outcome, run_suite};
use suite::Suite;

/// The command-line options.
#[derive(Default)]
struct Options {
    /// `--only`: the bugs to enable. Empty means all.
    bugs: Vec<Bug>,
    /// `--with`: the suites to run instead of each bug's targeted test and default suites.
    suites: Vec<Suite>,
    /// `--every`: continue with the more expensive suites after one has found the bug.
    run_all_suites: bool,
    /// `--no-control`: skip the runs without a bug.
    skip_control: bool,
}

/// Returns whether every selected bug was found. Returns an error if a control run does not pass.
pub(crate) fn run(root: &Path, args: &[String]) -> anyhow::Result<bool> {
    let options = parse_options(args)?;
    let bugs = match options.bugs.is_empty() {
        true => Bug::ALL,
        false => &options.bugs,
    };
    let suites_for = |bug: Bug| match options.suites.is_empty() {
        true => plan::suites(bug),
        false => &options.suites,
    };
    let mut artifacts = Artifacts::new(root)?;
    let mut report = Report::open(root, &artifacts)?;
    // A bug's targeted test runs first, unless `--with` names the suites.
    let targeted_test_for = |bug: Bug| options.suites.is_empty().then(|| plan::targeted_test(bug));
    let mut passed = true;
    if !options.skip_control {
        for bug in bugs {
            if let Some((suite, name)) = targeted_test_for(*bug) {
                let outcome = run_suite(&mut artifacts, suite, None, Some(name))?;
                passed &= report.print_control(name, &outcome);
            }
        }
        let mut control_suites: Vec<Suite> =
            match options.run_all_suites || !options.suites.is_empty() {
                true => bugs
                    .iter()
                    .flat_map(|bug| suites_for(*bug))
                    .copied()
                    .collect(),
                false => Vec::new(),
            };
        control_suites.sort();
        control_suites.dedup();
        for suite in control_suites {
            let outcome = run_suite(&mut artifacts, suite, None, None)?;
            passed &= report.print_control(suite.name(), &outcome);
        }
        if !passed {
            bail!("something fails without a bug: nothing that is found now would prove anything");
        }
    }
    for bug in bugs {
        let mut detections = Vec::new();
        let mut tried = Vec::new();
        let targeted_test = targeted_test_for(*bug).map(|(suite, name)| (suite, Some(name)));
        let whole_suites = suites_for(*bug).iter().map(|suite| (*suite, None));
        for (suite, test_name) in targeted_test.into_iter().chain(whole_suites) {
            let outcome = run_suite(&mut artifacts, suite, Some(*bug), test_name)?;
            let is_detected = matches!(outcome, Outcome::Failed { .. });
            report.print_attempt(*bug, suite, &outcome);
            tried.push(suite);
            if let Outcome::Failed {
                test,
                message,
                elapsed,
            } = outcome
            {
                detections.push(Detection {
                    suite,
                    test,
                    message,
                    elapsed,
                });
            }
            if is_detected && !options.run_all_suites {
                break;
            }
        }
        passed &= !detections.is_empty();
        report.add(*bug, detections, tried)?;
    }
    report.print_table()?;
    Ok(passed)
}

fn parse_options(args: &[String]) -> anyhow::Result<Options> {
    let mut options = Options::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--every" => options.run_all_suites = true,
            "--no-control" => options.skip_control = true,
            "--only" => {
                for name in args.next().context("--only BUG,BUG")?.split(',') {
                    let bug = Bug::named(name).with_context(|| {
                        let all: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
                        format!("there is no bug {name}; there are {}", all.join(", "))
                    })?;
                    options.bugs.push(bug);
                }
            }
            "--with" => {
                for name in args
                    .next()
                    .context("--with INSTRUMENT,INSTRUMENT")?
                    .split(',')
                {
                    let suite = Suite::from_name(name).with_context(|| {
                        let all: Vec<_> = Suite::ALL.iter().map(|known| known.name()).collect();
                        format!(
                            "there is no instrument {name}; there are {}",
                            all.join(", ")
                        )
                    })?;
                    options.suites.push(suite);
                }
            }
            other => bail!("unknown: {other}; there are --only, --with, --every and --no-control"),
        }
    }
    Ok(options)
}
