//! Two servers in turn, so that what else the machine does strikes both alike.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::measurement::RunResult;
use crate::plan::{Load, Plan, report_failures};
use crate::{drive, table};

/// `trellis-bench pair`
#[derive(Debug, Args)]
pub(crate) struct PairArgs {
    /// The first server: host:port, or several with commas between them.
    #[arg(long)]
    a: String,
    /// The second one; ratios are B to A.
    #[arg(long)]
    b: String,
    /// How often each is measured, in turn.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    #[command(flatten)]
    load: Load,
    /// Write the figures of all rounds as JSON into this file.
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Measures A B A B … and prints every round, the medians and their ratio. False if an operation failed.
pub(crate) fn run(args: &PairArgs) -> anyhow::Result<bool> {
    let plans = [("A", &args.a), ("B", &args.b)].map(|(name, target)| {
        Plan::new(std::slice::from_ref(target), &args.load, &[]).map(|plan| (name, plan))
    });
    let [a, b] = plans;
    let plans = [a?, b?];

    let mut all_succeeded = true;
    let mut rounds: [Vec<RunResult>; 2] = Default::default();
    for _ in 0..args.rounds.max(1) {
        for ((name, plan), results) in plans.iter().zip(&mut rounds) {
            let result = drive::run(plan)?;
            println!(
                "{name} {:.0}/s  {}",
                result.per_second,
                table::format_cpu(&result)
            );
            all_succeeded &= report_failures(&result);
            results.push(result);
        }
    }

    let rows = ["A", "B"].into_iter().zip(&rounds).map(|(name, results)| {
        let mut row = vec![name.to_owned()];
        row.extend(median_cells(results));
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

/// Medians over the rounds: operations per second, p50, p99, p99.9 of the whole operation.
pub(crate) fn median_cells(rounds: &[RunResult]) -> Vec<String> {
    let latency = |metric: fn(&crate::measurement::Latency) -> f64| {
        table::format_micros(median_by(rounds, |round| {
            table::main_latency(round).map_or(f64::NAN, metric)
        }))
    };
    vec![
        format!("{:.0}", median_by(rounds, |round| round.per_second)),
        latency(|round| round.p50_us),
        latency(|round| round.p99_us),
        latency(|round| round.p999_us),
    ]
}

/// The median of a figure; with an even number of rounds the lower of the middle two. NaN if there is none.
pub(crate) fn median_by(rounds: &[RunResult], metric: impl Fn(&RunResult) -> f64) -> f64 {
    median(rounds.iter().map(metric).collect())
}

/// As [`median`], of plain values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values
        .get(values.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or(f64::NAN)
}
