//! The report's sections on managed queues and on groups.

use std::{collections::BTreeMap, fmt::Write as _};

use anyhow::Result;
use trellis_checker::Invariant;

use super::results::Results;
use crate::result::{RunResult, RunVerdict};

fn passing_chaos_runs(results: &Results) -> impl Iterator<Item = &RunResult> {
    results
        .chaos
        .iter()
        .filter(|run| run.verdict == RunVerdict::Passed)
}

fn write_invariants(out: &mut String, invariants: &[Invariant]) -> Result<()> {
    for invariant in invariants {
        writeln!(out, "- {invariant}: {}", invariant.description())?;
    }
    Ok(())
}

pub(super) fn write_managed_queues(out: &mut String, results: &Results) -> Result<()> {
    let sims = results
        .sims
        .iter()
        .filter(|run| run.passed)
        .map(|run| (0, &run.managed));
    let chaos = passing_chaos_runs(results).map(|run| (1 + usize::from(run.groups), &run.managed));
    let mut rows: BTreeMap<&str, [u64; 3]> = BTreeMap::new();
    for (column, counts) in sims.chain(chaos) {
        for (counter, count) in counts {
            rows.entry(counter).or_default()[column] += count;
        }
    }
    writeln!(out, "\n## Managed queues\n")?;
    if rows.is_empty() {
        writeln!(out, "No passing run had managed load.")?;
        return Ok(());
    }
    writeln!(
        out,
        "The managed workload runs during the faults above. The checker verifies:\n"
    )?;
    write_invariants(out, &Invariant::MANAGED)?;
    writeln!(
        out,
        "\n| in passing runs | simulation | chaos, one group | chaos, two groups |"
    )?;
    writeln!(out, "| --- | --- | --- | --- |")?;
    for (counter, [simulation, one_group, two_groups]) in rows {
        writeln!(
            out,
            "| {counter} | {simulation} | {one_group} | {two_groups} |"
        )?;
    }
    Ok(())
}

pub(super) fn write_groups(out: &mut String, results: &Results) -> Result<()> {
    let runs: Vec<_> = passing_chaos_runs(results)
        .filter(|item| item.groups)
        .collect();
    writeln!(out, "\n## Groups\n")?;
    if runs.is_empty() {
        writeln!(out, "No passing run had two groups.")?;
        return Ok(());
    }
    writeln!(
        out,
        "These chaos runs had two groups (shards) of three nodes. The checker also verifies:\n"
    )?;
    write_invariants(out, &Invariant::SHARDED)?;
    writeln!(
        out,
        "\n| seed | faults | acknowledged | unknown |\n| --- | --- | --- | --- |"
    )?;
    for run in runs {
        let faults: Vec<_> = run.faults.iter().map(|item| item.kind.as_str()).collect();
        writeln!(
            out,
            "| {} | {} | {} | {} |",
            run.seed,
            faults.join(", "),
            run.acknowledged,
            run.unknown
        )?;
    }
    Ok(())
}
