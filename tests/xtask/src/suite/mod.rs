//! `cargo xtask test`: runs tiers of the test suite with cargo-nextest, and ends with one line of
//! totals.
//!
//! nextest cannot skip a test at run time, and counts the tests of other tiers as skipped. This
//! command probes what the tests require, excludes those that cannot run, and reports only them as
//! skipped.

mod report;
mod schedule;
mod tiers;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use report::Report;
use tiers::{TIERS, Test, Tiers};

const TIERS_FILE: &str = "tests/tiers.toml";
const NEXTEST_FILE: &str = ".config/nextest.toml";
const RELEASES_FILE: &str = "tests/releases.txt";

/// The number of nextest thread slots per core. `.config/nextest.toml` sets how many slots each
/// test takes.
const SLOTS_PER_CORE: usize = 7;

/// Runs the selected tests. Returns false if any failed, or was skipped while `CI` is set.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<bool> {
    let mut selected = Vec::new();
    let mut args = args;
    while let Some(tier) = args.first().and_then(|arg| arg.strip_prefix("--tier=")) {
        tiers::check_tier(tier)?;
        selected.push(tier);
        args = &args[1..];
    }
    // nextest would run the union of the user's filterset and that of the tiers, instead of their
    // intersection.
    ensure!(
        !args
            .iter()
            .any(|arg| arg.starts_with("-E") || arg.starts_with("--filter")),
        "select tests by name, or pass the expression to `sh tests/scripts/cargo.sh nextest run`"
    );
    let names: Vec<_> = args
        .iter()
        .map(String::as_str)
        .take_while(|arg| !arg.starts_with('-'))
        .collect();

    let tiers = read_tiers(root)?;
    let is_selected = |tier: &str| selected.is_empty() || selected.contains(&tier);
    let unused = tiers.unused_packages(is_selected);
    let tests = list(root, &unused)?;
    let groups = tiers.assign(&tests, &unused).context(TIERS_FILE)?;
    // A filter may name tests of a package that was not built. CI builds all but the benchmarks,
    // which no filter names by a module.
    if unused.iter().all(|package| *package == "trellis-bench") {
        let config = std::fs::read_to_string(root.join(NEXTEST_FILE)).context(NEXTEST_FILE)?;
        schedule::check_filters(&config, &tests).context(NEXTEST_FILE)?;
    }
    for tier in TIERS.into_iter().filter(|tier| is_selected(tier)) {
        let members = groups.iter().filter(|group| tiers.tier_of(**group) == tier);
        println!("The tier {tier} has {} tests.", members.count());
    }

    let candidates = tests
        .iter()
        .map(|test| test.name.as_str())
        .zip(groups)
        .filter(|(_, group)| is_selected(tiers.tier_of(*group)));
    let mut wanted = count_matches(&candidates.collect::<Vec<_>>(), &names)?;
    let skipped = exclude_unmet(root, &tiers, &mut wanted)?;

    let mut report = Report::default();
    let mut succeeded = true;
    if !wanted.is_empty() {
        let filter = tiers.filter(|group| wanted.contains_key(&group));
        let mut nextest = nextest(root, "run", &unused);
        nextest.args(["--color", "never", "--filterset", &filter]);
        if std::env::var_os("NEXTEST_TEST_THREADS").is_none() {
            let slots = usable_cores()? * SLOTS_PER_CORE;
            nextest.env("NEXTEST_TEST_THREADS", slots.to_string());
        }
        nextest.args(args);
        succeeded = run_and_collect(nextest, &mut report).context("cargo nextest run")?;
    }
    Ok(summarize(&mut report, &skipped) && succeeded)
}

fn read_tiers(root: &Path) -> Result<Tiers> {
    let text = std::fs::read_to_string(root.join(TIERS_FILE)).context(TIERS_FILE)?;
    let mut tiers = Tiers::parse(&text).context(TIERS_FILE)?;
    let releases = std::fs::read_to_string(root.join(RELEASES_FILE)).context(RELEASES_FILE)?;
    tiers
        .add_previous_release(&releases)
        .context(RELEASES_FILE)?;
    Ok(tiers)
}

/// Counts, by group, the tests whose names contain one of `filters`, or all tests if there is no
/// filter. Fails if a filter matches no test, even if the others do.
fn count_matches(
    tests: &[(&str, Option<usize>)],
    filters: &[&str],
) -> Result<BTreeMap<Option<usize>, usize>> {
    for filter in filters {
        ensure!(
            tests.iter().any(|(name, _)| name.contains(filter)),
            "the filter '{filter}' matches no test in the selected tiers"
        );
    }
    let mut counts = BTreeMap::new();
    for (name, group) in tests {
        if filters.is_empty() || filters.iter().any(|filter| name.contains(filter)) {
            *counts.entry(*group).or_default() += 1;
        }
    }
    Ok(counts)
}

/// Returns how many cores the tests may use. The count is capped by `CARGO_BUILD_JOBS`, which
/// `tests/scripts/cache.sh` derives from the machine's memory. It is at least two, because some
/// tests reserve most of the nextest threads that are allotted to two cores.
fn usable_cores() -> Result<usize> {
    let cores = std::thread::available_parallelism()?.get();
    let jobs = std::env::var("CARGO_BUILD_JOBS").ok();
    let jobs = jobs.and_then(|jobs| jobs.parse().ok()).unwrap_or(cores);
    Ok(cores.min(jobs).max(2))
}

/// Builds the test binaries of all packages that are not `excluded`, and lists their tests.
fn list(root: &Path, excluded: &[&str]) -> Result<Vec<Test>> {
    let output = nextest(root, "list", excluded)
        .args(["--message-format", "oneline", "--color", "never"])
        .stderr(Stdio::inherit())
        .output()
        .context("cargo nextest list")?;
    ensure!(output.status.success(), "the tests do not build");
    let text = String::from_utf8(output.stdout)?;
    let pairs = text.lines().filter_map(|line| line.split_once(' '));
    let tests = pairs.map(|(binary, name)| Test {
        binary: binary.to_owned(),
        name: name.to_owned(),
    });
    Ok(tests.collect())
}

/// Removes the groups that cannot run from `wanted`, and sets up the others. Returns the number of
/// removed tests by reason.
fn exclude_unmet<'a>(
    root: &Path,
    tiers: &'a Tiers,
    wanted: &mut BTreeMap<Option<usize>, usize>,
) -> Result<BTreeMap<&'a str, usize>> {
    let shell = |script: &str| {
        let mut shell = crate::command(root, "sh");
        shell.args(["-c", script]).stdout(Stdio::null());
        shell
    };
    let mut is_met = BTreeMap::new();
    let mut skipped = BTreeMap::new();
    let mut setups = BTreeSet::new();
    wanted.retain(|group, count| {
        let names = group
            .iter()
            .flat_map(|index| &tiers.groups[*index].requires);
        let requirements = names.map(|name| &tiers.requirements[name]);
        let unmet = requirements.clone().find(|requirement| {
            !*is_met.entry(&requirement.probe).or_insert_with(|| {
                let status = shell(&requirement.probe).stderr(Stdio::null()).status();
                status.is_ok_and(|status| status.success())
            })
        });
        match unmet {
            Some(requirement) => *skipped.entry(&*requirement.reason).or_default() += *count,
            None => setups.extend(requirements.filter_map(|it| it.setup.as_deref())),
        }
        unmet.is_none()
    });
    for setup in setups {
        ensure!(shell(setup).status()?.success(), "`{setup}` failed");
    }
    Ok(skipped)
}

/// Prints the end of the log, and returns whether it shows a success.
fn summarize(report: &mut Report, skipped: &BTreeMap<&str, usize>) -> bool {
    // After a failure, its output is more useful at the end of the log.
    if report.failed == 0 && report.passed > 20 {
        println!("The slowest tests:");
        for (seconds, name) in report.slowest(20) {
            println!("{seconds:8.1} s  {name}");
        }
    }
    for (reason, count) in skipped {
        println!("skipped {count}: they {reason}");
    }
    let skipped: usize = skipped.values().sum();
    let skips_fail = skipped > 0 && std::env::var_os("CI").is_some();
    if skips_fail {
        println!("error: no test may be skipped while CI is set");
    }
    let is_empty = report.passed + report.failed + skipped == 0;
    if is_empty {
        println!("error: no test ran");
    }
    println!(
        "{} passed, {} failed, {skipped} skipped",
        report.passed, report.failed
    );
    report.failed == 0 && !skips_fail && !is_empty
}

fn nextest(root: &Path, subcommand: &str, excluded: &[&str]) -> Command {
    let mut cargo = crate::cargo(root);
    cargo.args(["nextest", subcommand, "--workspace"]);
    cargo.args(
        excluded
            .iter()
            .map(|package| format!("--exclude={package}")),
    );
    cargo
}

/// Runs a command, and copies both of its output streams to standard output and into the report.
fn run_and_collect(mut command: Command, report: &mut Report) -> Result<bool> {
    let (output, writer) = std::io::pipe()?;
    let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the write end of the pipe, which would prevent the end of file.
    drop(command);
    let mut out = std::io::stdout().lock();
    for line in BufReader::new(output).split(b'\n') {
        let line = line?;
        // A test may print any bytes; they are passed on as they are.
        out.write_all(&line)?;
        out.write_all(b"\n")?;
        out.flush()?;
        report.add_line(&String::from_utf8_lossy(&line));
    }
    Ok(child.wait()?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_filter_must_match_a_test() {
        let tests = [("disk::full", Some(0)), ("put", None), ("kick", None)];
        let count = |filters: &[&str]| count_matches(&tests, filters);
        assert_eq!(count(&[]).unwrap(), [(None, 2), (Some(0), 1)].into());
        assert_eq!(count(&["put"]).unwrap(), [(None, 1)].into());
        assert_eq!(
            count(&["put", "bury"]).unwrap_err().to_string(),
            "the filter 'bury' matches no test in the selected tiers"
        );
    }

    #[test]
    fn the_upgrade_tier_needs_only_one_release() {
        let tiers = read_tiers(&crate::root()).expect("valid files");
        let groups = tiers.groups.iter().filter(|group| group.tier == "upgrade");
        assert_eq!(groups.flat_map(|group| &group.requires).count(), 1);
    }

    #[test]
    fn a_group_with_an_unmet_requirement_is_skipped_with_its_reason() {
        let tiers = Tiers::parse(
            r#"
            requirements.met = { reason = "need nothing", probe = "true" }
            requirements.unmet = { reason = "need root", probe = "false", setup = "false" }
            groups = [
                { tier = "faults", requires = ["met"] },
                { tier = "faults", requires = ["met", "unmet"] },
            ]"#,
        )
        .expect("a valid file");
        let mut wanted = BTreeMap::from([(None, 1), (Some(0), 2), (Some(1), 4)]);
        let skipped = exclude_unmet(Path::new("."), &tiers, &mut wanted).expect("no setup runs");
        assert_eq!(wanted, BTreeMap::from([(None, 1), (Some(0), 2)]));
        assert_eq!(skipped, BTreeMap::from([("need root", 4)]));
    }
}
