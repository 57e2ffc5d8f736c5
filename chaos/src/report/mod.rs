//! Generates the fault report from the stored results of the test suites.

mod faults;
mod results;
mod sections;
mod summary;

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use anyhow::Result;

use crate::result::{RunResult, RunVerdict};
use faults::FAULTS;
use results::{Results, SimResult};

/// Reads all result files in the directory `results`, writes the full report to `report_path`, and
/// updates the totals in the manual's `page`. The directory `bugs` has the seeded bugs' patches.
pub fn write(results: &Path, bugs: &Path, report_path: &Path, page: Option<&Path>) -> Result<()> {
    let results = Results::read(results, bugs)?;
    fs::write(report_path, render(&results)?)?;
    if let Some(page) = page {
        fs::write(page, summary::update(&fs::read_to_string(page)?, &results)?)?;
    }
    Ok(())
}

/// Returns the report as Markdown. The same results always produce the same text.
fn render(results: &Results) -> Result<String> {
    let mut out = String::new();
    write!(
        out,
        "# Fault report\n\n\
         This report lists the injected faults and what clients observed. `tests/run fault-report` generates it from recorded\n\
         results. A run *passed* if no invariant was violated, and *failed* otherwise. It is *inconclusive*, and not counted, if its\n\
         faults had no effect or too few operations were acknowledged. An outcome is *unknown* if the client got no response.\n\
         `tests/checker/src/invariant.rs` defines the invariants.\n\n"
    )?;
    write_runs(&mut out, results)?;
    write_fault_table(&mut out, results)?;
    sections::write_managed_queues(&mut out, results)?;
    sections::write_groups(&mut out, results)?;
    write_runs_not_passed(&mut out, results)?;
    write_disk_tests(&mut out, &results.disks)?;
    write_seeded_bugs(&mut out, results)?;
    write!(
        out,
        "\n## Reproducing a run\n\n\
         `tests/run chaos SEED=n SCENARIO='name'` injects the same faults in the same order. Real processes are not deterministic,\n\
         so the history may differ. `tests/run sim SEED=n` reproduces a simulation run byte for byte.\n"
    )?;
    Ok(out)
}

/// Writes the totals, and the versions and seeds that were tested.
fn write_runs(out: &mut String, results: &Results) -> Result<()> {
    let (chaos, sims) = (&results.chaos, &results.sims);
    write!(out, "## Runs\n\n")?;
    summary::write_totals(out, results)?;
    let passed: Vec<&RunResult> = chaos
        .iter()
        .filter(|run| run.verdict == RunVerdict::Passed)
        .collect();
    let mut rates: Vec<f64> = passed.iter().map(|run| run.rate()).collect();
    rates.sort_by(f64::total_cmp);
    if let (Some(lowest), Some(highest)) = (rates.first(), rates.last()) {
        write!(
            out,
            "\nPassing chaos runs acknowledged {lowest:.0} to {highest:.0} beanstalkd operations per second while a quorum was available,\n\
         over {:.0} minutes of load. Invariants checked in each run: {}.\n",
            passed.iter().map(|run| run.seconds).sum::<f64>() / 60.0,
            passed[0].invariants.join(", ")
        )?;
    }
    let mut versions: Vec<&str> = chaos.iter().map(|run| run.version.as_str()).collect();
    versions.extend(sims.iter().map(|run| run.commit.as_str()));
    versions.retain(|version| !version.is_empty());
    versions.sort_unstable();
    versions.dedup();
    let mut seeds: Vec<u64> = chaos.iter().map(|run| run.seed).collect();
    seeds.sort_unstable();
    seeds.dedup();
    writeln!(out, "\nVersions: {}.", versions.join("; "))?;
    writeln!(out, "Chaos seeds: {}.", format_ranges(&seeds))?;
    let mut seeds: Vec<u64> = sims.iter().map(|run| run.seed).collect();
    seeds.sort_unstable();
    seeds.dedup();
    if !seeds.is_empty() {
        writeln!(out, "Simulation seeds: {}.", format_ranges(&seeds))?;
    }
    Ok(())
}

/// Formats sorted numbers as a list, with consecutive ones as a range such as `1-3`.
fn format_ranges(numbers: &[u64]) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, to)) if *to + 1 == *number => *to = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    let format_range = |(from, to): (u64, u64)| {
        if from == to {
            from.to_string()
        } else {
            format!("{from}-{to}")
        }
    };
    let ranges: Vec<String> = ranges.into_iter().map(format_range).collect();
    ranges.join(", ")
}

/// Writes a table with one row for each of [`FAULTS`].
fn write_fault_table(out: &mut String, results: &Results) -> Result<()> {
    write!(
        out,
        "\n## Faults\n\n\
         *Times* counts how often the fault took effect in passing runs: alone + during another fault. *Acknowledged* and\n\
         *unknown* count the operations of the chaos runs that included it. *Gap* is the longest time without an acknowledgement\n\
         on the unaffected nodes (on any node, if all were affected), from a single fault until all nodes were ready again:\n\
         median / maximum.\n\n\
         | fault | description | chaos: times | acknowledged | unknown | gap, ms | simulation: times | disk tests | other tests and limits |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- | --- |\n"
    )?;
    for fault in FAULTS {
        let passed = results
            .chaos
            .iter()
            .filter(|item| item.verdict == RunVerdict::Passed);
        let runs: Vec<&RunResult> = passed
            .filter(|item| has_fault(item, fault.number))
            .collect();
        let occurrences = runs
            .iter()
            .flat_map(|item| &item.faults)
            .filter(|item| item.fault == fault.number);
        let (alone, paired): (Vec<_>, Vec<_>) =
            occurrences.partition(|item| item.paired_with.is_none());
        let mut gaps: Vec<u64> = alone.iter().map(|item| item.gap_ms).collect();
        gaps.sort_unstable();
        let times = match (fault.number, runs.len(), alone.len(), paired.len()) {
            (LOAD_BALANCER_FAULT, runs @ 1.., ..) => format!("{runs} runs through HAProxy"),
            (_, _, 0, 0) => String::new(),
            (_, _, alone, 0) => alone.to_string(),
            (_, _, alone, paired) => format!("{alone} + {paired}"),
        };
        let total = |field: fn(&RunResult) -> u64| {
            if runs.is_empty() {
                String::new()
            } else {
                runs.iter().map(|item| field(item)).sum::<u64>().to_string()
            }
        };
        let gap = match (gaps.get(gaps.len() / 2), gaps.last()) {
            (Some(median), Some(longest)) => format!("{median} / {longest}"),
            _ => String::new(),
        };
        let sims: u64 = results
            .sims
            .iter()
            .filter(|item| item.passed)
            .filter_map(|item| item.faults.get(&fault.number))
            .sum();
        let sims = if sims == 0 {
            String::new()
        } else {
            sims.to_string()
        };
        let mut disks: BTreeMap<&str, usize> = BTreeMap::new();
        for run in &results.disks {
            let times = run.faults.iter().filter(|item| item.fault == fault.number);
            let times = times.count();
            if run.verdict == RunVerdict::Passed && times > 0 {
                *disks.entry(&run.scenario).or_default() += times;
            }
        }
        let disks: Vec<String> = disks
            .into_iter()
            .map(|(scenario, times)| format!("{scenario}: {times}"))
            .collect();
        let tests = fault.tests.iter().map(|test| format!("`{test}`"));
        let notes = tests.chain(fault.caveat.map(str::to_owned));
        writeln!(
            out,
            "| {} | {} | {times} | {} | {} | {gap} | {sims} | {} | {} |",
            fault.number,
            fault.description,
            total(|item| item.acknowledged),
            total(|item| item.unknown),
            disks.join(", "),
            notes.collect::<Vec<_>>().join("; ")
        )?;
    }
    Ok(())
}

/// The fault number of running behind a load balancer. It has no nemesis, because it is a property
/// of a whole scenario.
const LOAD_BALANCER_FAULT: u32 = 20;

fn has_fault(run: &RunResult, fault: u32) -> bool {
    run.faults.iter().any(|record| record.fault == fault)
        || (fault == LOAD_BALANCER_FAULT && run.balanced)
}

/// Lists the chaos and simulation runs that failed or were inconclusive, each with the command that
/// repeats it.
fn write_runs_not_passed(out: &mut String, results: &Results) -> Result<()> {
    let chaos = results
        .chaos
        .iter()
        .filter(|run| run.verdict != RunVerdict::Passed);
    let chaos = chaos.map(|run| {
        let replay = format!("`{}`", run.replay_command());
        (
            run.verdict,
            replay,
            run.version.clone(),
            run.reasons.first().cloned().unwrap_or_default(),
        )
    });
    let sims = results
        .sims
        .iter()
        .filter(|run| !run.passed)
        .map(|run: &SimResult| {
            let replay = format!("`tests/run sim SEED={}`", run.seed);
            (
                run.verdict(),
                replay,
                run.commit.clone(),
                run.reason.clone(),
            )
        });
    let runs: Vec<_> = chaos.chain(sims).collect();
    write!(out, "\n## Failed and inconclusive runs\n\n")?;
    if runs.is_empty() {
        writeln!(out, "None.")?;
        return Ok(());
    }
    for (verdict, replay, version, reason) in runs {
        // If the first line only introduces the details, use the last line instead.
        let first_line = reason.lines().next().unwrap_or_default();
        let reason = if first_line.ends_with(':') {
            reason.lines().last().unwrap_or_default()
        } else {
            first_line
        };
        // Omit temporary paths, which are of no use to readers.
        let words = reason
            .split(' ')
            .map(|word| if word.contains("/tmp/") { "…" } else { word });
        let reason: String = words.collect::<Vec<_>>().join(" ");
        let reason: String = reason.chars().take(300).collect();
        writeln!(out, "- {verdict}: {replay} at {version}: {reason}")?;
    }
    Ok(())
}

/// Returns the text that the report shows for the stored name of a measurement.
fn measurement_label(name: &str) -> String {
    let label = match name {
        "lies" => "ignored_syncs",
        "starts_none_the_worse" => "starts_successful",
        "writes_gone_wrong" => "faulty_writes",
        "ended_after_ms" => "exited_after_ms",
        "taken_again_after_ms" => "accepted_again_after_ms",
        other => other,
    };
    let words = label.split('_').map(|word| match word {
        "calm" => "baseline",
        "answers" => "replies",
        "whole" => "complete",
        other => other,
    });
    words.collect::<Vec<_>>().join(" ")
}

fn write_disk_tests(out: &mut String, disks: &[RunResult]) -> Result<()> {
    if disks.is_empty() {
        return Ok(());
    }
    write!(
        out,
        "\n## Disk tests\n\n\
         In these tests, a node stops when a sync has hung for 10 s. Its process can exit only when the kernel returns from that call, so\n\
         \"exited after\" in `sync-hang` shows the length of the injected hang.\n\n\
         | test | seed | faults in effect | acknowledged | unknown | longest gap, ms | verdict | measurements |\n\
         | --- | --- | --- | --- | --- | --- | --- | --- |\n"
    )?;
    for item in disks {
        let verdict = match item.verdict {
            RunVerdict::Passed => item.verdict.to_string(),
            verdict => format!("{verdict}: {}", item.reasons.join("; ")),
        };
        // Omit text values, such as log lines, which are useful only when debugging the scenario.
        let measurements: Vec<_> = item
            .measurements
            .iter()
            .filter(|(_, value)| value.is_number() || value.is_boolean())
            .map(|(name, value)| format!("{} {value}", measurement_label(name)))
            .collect();
        writeln!(
            out,
            "| {} | {} | {} | {} | {} | {} | {} | {} |",
            item.scenario,
            item.seed,
            item.faults.len(),
            item.acknowledged,
            item.unknown,
            item.faults
                .iter()
                .map(|item| item.gap_ms)
                .max()
                .unwrap_or(0),
            escape_cell(&verdict),
            escape_cell(&measurements.join(", "))
        )?;
    }
    Ok(())
}

fn write_seeded_bugs(out: &mut String, results: &Results) -> Result<()> {
    write!(
        out,
        "\n## Seeded bugs\n\n\
         Known classes of bugs are applied one at a time. {}\n\n\
         | bug | description | found by | after, s |\n\
         | --- | --- | --- | --- |\n",
        summary::seeded_totals(results, "seeded bugs")
    )?;
    for bug in &results.seeded {
        let found_by: Vec<_> = bug
            .by
            .iter()
            .map(|found_by| format!("{} (`{}`)", found_by.suite, found_by.test))
            .collect();
        let durations: Vec<_> = bug
            .by
            .iter()
            .map(|found_by| found_by.seconds.to_string())
            .collect();
        let found_by = if bug.found {
            found_by.join(", ")
        } else {
            format!("not found; tried: {}", bug.tried.join(", "))
        };
        writeln!(
            out,
            "| {} | {} | {} | {} |",
            bug.seeded_bug,
            escape_cell(&bug.description),
            escape_cell(&found_by),
            durations.join(", ")
        )?;
    }
    for name in &results.seeded_not_run {
        writeln!(out, "| {name} | | not run | |")?;
    }
    Ok(())
}

/// Escapes text for a cell of a Markdown table.
fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::result::{FaultRecord, Suite};

    fn run_result(verdict: RunVerdict, gap_ms: u64, paired_with: Option<&str>) -> RunResult {
        RunResult {
            version: "0.1.0 (abc)".to_owned(),
            seconds: 60.0,
            acknowledged: 60_000,
            unknown: 3,
            invariants: vec!["I1".to_owned()],
            faults: vec![FaultRecord {
                fault: 1,
                kind: "kill-leader".to_owned(),
                paired_with: paired_with.map(str::to_owned),
                observation: String::new(),
                nodes: Vec::new(),
                from: 0,
                to: 1,
                gap_ms,
            }],
            verdict,
            reasons: vec!["I1: lost".to_owned()],
            ..RunResult::new(Suite::Chaos, "kills", 7)
        }
    }

    #[test]
    fn only_passing_runs_are_counted_and_the_others_are_listed() {
        let results = Results {
            chaos: vec![
                run_result(RunVerdict::Passed, 700, None),
                run_result(RunVerdict::Passed, 900, None),
                run_result(RunVerdict::Passed, 9_000, Some("loss")),
                run_result(RunVerdict::Failed, 50_000, None),
            ],
            ..Results::default()
        };
        let text = render(&results).expect("a report");
        let line = text.lines().find(|line| line.starts_with("| 1 |"));
        let line = line.expect("a line for fault 1");
        let cells: Vec<&str> = line.split(" | ").collect();
        assert_eq!(cells[2..6], ["2 + 1", "180000", "9", "900 / 900"]);
        assert!(text.contains(
            "- failed: `tests/run chaos SEED=7 SCENARIO='kills'` at 0.1.0 (abc): I1: lost"
        ));
        assert_eq!(
            text.lines().filter(|line| line.starts_with("| ")).count(),
            // There is a row for each of the three suites and for each fault. Their tables and that
            // of the seeded bugs have a header and a separator each.
            3 + FAULTS.len() + 6
        );
    }

    #[test]
    fn managed_load_is_summed_by_number_of_groups() {
        let run = |verdict, groups, queues| RunResult {
            groups,
            managed: [("queues".to_owned(), queues)].into(),
            ..run_result(verdict, 0, None)
        };
        let chaos = vec![
            run(RunVerdict::Passed, false, 1),
            run(RunVerdict::Passed, false, 2),
            run(RunVerdict::Passed, true, 4),
            run(RunVerdict::Failed, true, 8),
        ];
        let text = render(&Results {
            chaos,
            ..Results::default()
        })
        .expect("a report");
        assert!(text.contains("| queues | 0 | 3 | 4 |"), "{text}");
        assert_eq!(text.matches("| 7 | kill-leader | 60000 | 3 |").count(), 1);
    }

    #[test]
    fn the_patches_determine_which_seeded_bugs_count() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        for name in ["caught.patch", "missed.patch", "new.patch"] {
            fs::write(dir.join(name), "").expect("a patch");
        }
        let runs = [
            ("caught", false),
            ("caught", true),
            ("missed", false),
            ("deleted", true),
        ];
        let lines = runs.map(|(name, found)| {
            serde_json::json!({"seeded_bug": name, "does": "", "found": found, "by": []})
                .to_string()
        });
        fs::write(dir.join("seeded-bugs.jsonl"), lines.join("\n")).expect("results");
        let page = dir.join("page.md");
        fs::write(&page, "# Title\n\n## Results\n\n").expect("a page");
        let report = dir.join("report.md");

        write(dir, dir, &report, Some(&page)).expect("a report");

        let page = fs::read_to_string(page).expect("the page");
        let totals = "found 1 of 3 [seeded bugs](testing.md#seeded-bugs); 1 not run.";
        assert!(page.contains(totals), "{page}");
        let report = fs::read_to_string(report).expect("the report");
        assert!(report.contains("found 1 of 3 seeded bugs; 1 not run."));
        assert!(report.contains("| new | | not run | |"), "{report}");
        assert!(!report.contains("| deleted |"), "{report}");
    }

    #[test]
    fn consecutive_seeds_are_formatted_as_ranges() {
        assert_eq!(format_ranges(&[1, 2, 3, 7, 9, 10]), "1-3, 7, 9-10");
    }
}
