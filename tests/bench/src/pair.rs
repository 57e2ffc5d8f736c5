//! `trellis-bench pair`: measures two running servers in alternating rounds, so that other activity
//! on the machine affects both alike.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::measurement::{RunResult, median_by, report_failures};
use crate::plan::{Load, Plan};
use crate::{drive, order, table};

/// The arguments of `trellis-bench pair`.
#[derive(Debug, Args)]
pub(crate) struct PairArgs {
    /// The first server, as host:port or a comma-separated list of them.
    #[arg(long)]
    a: String,
    /// The second server. The reported ratio is B divided by A.
    #[arg(long)]
    b: String,
    /// Number of times that each server is measured.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    #[command(flatten)]
    load: Load,
    /// Write the results of all rounds to this file as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Measures A and B alternately, and prints every round, the medians and the ratio of the median
/// rates. Returns false if an operation failed.
pub(crate) fn run(args: &PairArgs) -> anyhow::Result<bool> {
    let plans = [("A", &args.a), ("B", &args.b)].map(|(name, target)| {
        Plan::new(std::slice::from_ref(target), &args.load, &[]).map(|plan| (name, plan))
    });
    let [a, b] = plans;
    let plans = [a?, b?];

    let mut all_succeeded = true;
    let mut rounds: [Vec<RunResult>; 2] = Default::default();
    for round in 0..args.rounds.max(1) {
        for index in order::indexes(round, plans.len()) {
            let (name, plan) = &plans[index];
            let result = drive::run(plan)?;
            println!(
                "{name} {:.0}/s  {}",
                result.per_second,
                table::format_cpu(&result)
            );
            all_succeeded &= report_failures(&result);
            rounds[index].push(result);
        }
    }

    let rows = ["A", "B"].into_iter().zip(&rounds).map(|(name, results)| {
        let mut row = vec![name.to_owned()];
        row.extend(table::median_cells(results));
        row
    });
    print!(
        "{}",
        table::format_table(&["", "per second", "p50", "p99", "p99.9"], rows)
    );
    let [rate_a, rate_b] = rounds
        .each_ref()
        .map(|results| median_by(results, |round| round.per_second));
    println!("B/A: {:.2}", rate_b / rate_a);
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_vec_pretty(&rounds)?)
            .with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(all_succeeded)
}
