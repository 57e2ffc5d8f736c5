//! The section "Results" of `docs/internals/fault-report.md`. The rest of that page is written by
//! hand.

use std::{collections::BTreeSet, fmt::Write as _};

use anyhow::{Context as _, Result};

use super::results::Results;
use crate::result::RunVerdict;

const HEADING: &str = "\n## Results\n\n";

/// Returns `page` with the totals of `results` in place of those that it had.
pub(super) fn update(page: &str, results: &Results) -> Result<String> {
    let (before, rest) = page
        .split_once(HEADING)
        .context("the page has no section \"Results\"")?;
    let after = rest.find("\n## ").map_or("", |start| &rest[start..]);

    let mut out = format!("{before}{HEADING}");
    write_totals(&mut out, results)?;
    let seeded_bugs = seeded_totals(results, "[seeded bugs](testing.md#seeded-bugs)");
    writeln!(out, "\n{seeded_bugs}")?;
    writeln!(out, "\nBuild: {}.", builds(results).join(", "))?;
    Ok(out + after)
}

/// Returns a sentence that counts all seeded bugs, including those without a result. `label` is
/// the text for "seeded bugs", which may be a link.
pub(super) fn seeded_totals(results: &Results, label: &str) -> String {
    let found = results.seeded.iter().filter(|bug| bug.found).count();
    let not_run = results.seeded_not_run.len();
    let total = results.seeded.len() + not_run;
    format!("The tests found {found} of {total} {label}; {not_run} not run.")
}

/// Writes a table with the totals of each suite.
pub(super) fn write_totals(out: &mut String, results: &Results) -> Result<()> {
    let chaos = &results.chaos;
    write!(
        out,
        "| Suite | Runs | Passed | Failed | Inconclusive | Acknowledged operations | Unknown outcomes |\n\
         | --- | ---: | ---: | ---: | ---: | ---: | ---: |\n"
    )?;
    let count = |verdict| chaos.iter().filter(|run| run.verdict == verdict).count();
    writeln!(
        out,
        "| Chaos: real processes, networks and disks | {} | {} | {} | {} | {} | {} |",
        chaos.len(),
        count(RunVerdict::Passed),
        count(RunVerdict::Failed),
        count(RunVerdict::Inconclusive),
        chaos.iter().map(|run| run.acknowledged).sum::<u64>(),
        chaos.iter().map(|run| run.unknown).sum::<u64>(),
    )?;
    let sims = &results.sims;
    let passed = sims.iter().filter(|run| run.passed).count();
    writeln!(
        out,
        "| Simulation: whole nodes, with a simulated network and disk | {} | {passed} | {} | {} | {} | {} |",
        sims.len(),
        sims.iter()
            .filter(|run| !run.passed && !run.inconclusive)
            .count(),
        sims.iter().filter(|run| run.inconclusive).count(),
        sims.iter().map(|run| run.acknowledged).sum::<u64>(),
        sims.iter().map(|run| run.unknown).sum::<u64>(),
    )?;
    let disks = &results.disks;
    let count = |verdict| {
        let matching = disks.iter().filter(|run| run.verdict == verdict);
        matching.count()
    };
    writeln!(
        out,
        "| Disk tests: real processes on disks that fail on command | {} | {} | {} | {} | {} | {} |",
        disks.len(),
        count(RunVerdict::Passed),
        count(RunVerdict::Failed),
        count(RunVerdict::Inconclusive),
        disks.iter().map(|run| run.acknowledged).sum::<u64>(),
        disks.iter().map(|run| run.unknown).sum::<u64>(),
    )?;
    Ok(())
}

/// Lists each tested build once. A simulation run records only the commit, which a server's version
/// also contains.
fn builds(results: &Results) -> Vec<&str> {
    let servers = results.chaos.iter().map(|run| run.version.as_str());
    let servers: BTreeSet<&str> = servers.collect();
    let commits = results.sims.iter().map(|run| run.commit.as_str());
    let commits: BTreeSet<&str> = commits
        .filter(|commit| !servers.iter().any(|version| version.contains(commit)))
        .collect();
    let builds = servers.into_iter().chain(commits);
    builds.filter(|build| !build.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use trellis_checker::Invariant;

    use super::*;
    use crate::{
        report::faults::FAULTS,
        result::{RunResult, Suite},
    };

    fn page() -> String {
        fs::read_to_string("../docs/internals/fault-report.md").expect("the page")
    }

    #[test]
    fn the_page_lists_every_fault_and_invariant() {
        let page = page();
        for fault in FAULTS {
            assert!(page.contains(&format!("({})", fault.number)), "{fault:?}");
        }
        let invariants = [
            &Invariant::CORE[..],
            &Invariant::PROGRESS,
            &Invariant::CLOCKS,
            &Invariant::MANAGED,
            &Invariant::SHARDED,
        ];
        for invariant in invariants.concat() {
            let line = format!("- {invariant}: {}\n", invariant.description());
            assert!(page.contains(&line), "{line}");
        }
    }

    #[test]
    fn an_update_replaces_only_the_results() {
        let run = RunResult {
            version: "9.9.9 (abc)".to_owned(),
            acknowledged: 77,
            verdict: RunVerdict::Passed,
            ..RunResult::new(Suite::Chaos, "kills", 7)
        };
        let results = Results {
            chaos: vec![run],
            ..Results::default()
        };
        let page = "# Title\n\n## Results\n\nold\n\n## Next\n\nkept\n";
        let updated = update(page, &results).expect("a page");
        assert!(updated.starts_with("# Title\n\n## Results\n\n| Suite"));
        assert!(updated.contains("| 1 | 1 | 0 | 0 | 77 | 0 |"), "{updated}");
        assert!(updated.ends_with(" not run.\n\nBuild: 9.9.9 (abc).\n\n## Next\n\nkept\n"));
    }
}
