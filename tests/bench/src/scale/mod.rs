//! `trellis-bench scale`: measures a Trellis cluster with many tubes, connections or jobs, with
//! large bodies, and during disruptive events.
//!
//! Each experiment starts its own clusters and returns [`Verdict`]s: measured values, most of them
//! with a target.

mod administration;
mod backlog;
mod bulk;
mod bystanders;
mod cluster;
mod commands;
mod connections;
mod constrained;
mod context;
mod growth;
mod operator;
mod payload;
mod progress;
mod queues;
mod scattered;
mod storms;
mod traffic;
mod verdict;

use anyhow::Context;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::context::ExperimentContext;
pub(crate) use self::context::ScaleArgs;
use self::verdict::Verdict;
use crate::servers::WorkDir;
use crate::{disk, machine, table};

type Experiment = fn(&ExperimentContext) -> anyhow::Result<Vec<Verdict>>;
/// Estimates the seconds that an experiment takes on two otherwise idle cores.
type DurationEstimate = fn(&ScaleArgs) -> f64;

/// The experiments in the order in which they run, each with its name for `--only`.
const EXPERIMENTS: &[(&str, Experiment, DurationEstimate)] = &[
    ("tubes", connections::many_tubes, |args| {
        30.0 + args.tubes as f64 / 2e3
    }),
    ("waiting", connections::blocked_reserves, |_| 35.0),
    ("ready", backlog::ready_jobs, |args| {
        let more = if args.jobs > backlog::MILLION {
            50.0
        } else {
            0.0
        };
        more + 20.0 + args.jobs as f64 / 35e3
    }),
    ("admin-jobs", administration::plain_jobs, |args| {
        120.0 + args.jobs as f64 / 4e3
    }),
    ("admin-keyed", administration::keyed_messages, |args| {
        120.0 + args.jobs as f64 / 8e3
    }),
    ("storms", storms::storms, |args| {
        140.0 + args.storm as f64 / 6e3
    }),
    ("bodies", traffic::large_bodies, |_| 25.0),
    ("churn", traffic::churn, |args| 10.0 + 60.0 * args.minutes),
    ("gone", backlog::deleted_jobs, |args| {
        15.0 + args.gone as f64 / 20e3
    }),
    ("transfer", storms::leadership_transfer, |_| 45.0),
    (
        "commands",
        commands::every_command,
        commands::estimate_seconds,
    ),
    ("growth", growth::tenfold, |_| 300.0),
    (
        "scattered-clear",
        scattered::clear,
        scattered::estimate_seconds,
    ),
    (
        "scattered-expire",
        scattered::expire,
        scattered::estimate_seconds,
    ),
    (
        "scattered-work",
        scattered::work_off,
        scattered::estimate_seconds,
    ),
];
/// An estimate of a job's disk usage on all nodes together, in a large backlog. It covers the log,
/// the stored state, and a snapshot that retains files which compaction has replaced.
const DISK_BYTES_PER_JOB: f64 = 1_600.0;

/// Runs the selected experiments and prints their results. Returns false if an experiment or one of
/// its operations failed. A missed performance target counts as a failure only in [`growth`], and
/// in the experiments with limited memory and a slow disk ([`constrained`]).
pub(crate) fn run(args: &ScaleArgs) -> anyhow::Result<bool> {
    let requested: Vec<&str> = args
        .only
        .split([' ', ','])
        .filter(|item| !item.is_empty())
        .collect();
    let names: Vec<&str> = EXPERIMENTS.iter().map(|(name, ..)| *name).collect();
    if requested == ["list"] {
        println!("{}", names.join("\n"));
        return Ok(true);
    }
    if let Some(unknown) = requested.iter().find(|item| !names.contains(item)) {
        anyhow::bail!(
            "unknown experiment '{unknown}'; the experiments are {}",
            names.join(", ")
        );
    }
    raise_open_files_limit()?;
    let work_dir = WorkDir::new(&args.data_dir)?;
    println!("{}", machine::describe(&args.data_dir));

    let selected: Vec<_> = EXPERIMENTS
        .iter()
        .filter(|(name, ..)| requested.is_empty() || requested.contains(name))
        .collect();
    let seconds: f64 = selected.iter().map(|(_, _, seconds)| seconds(args)).sum();
    let disk_bytes = selected
        .iter()
        .map(|(name, ..)| estimate_disk_bytes(name, args))
        .fold(0.0, f64::max);
    eprintln!(
        "about {:.0} minutes on two idle cores; up to {:.0} GB of disk",
        (seconds / 60.0).ceil(),
        (1.0 + disk_bytes / 1e9).ceil()
    );

    let mut all_verdicts: Vec<Verdict> = Vec::new();
    for (name, experiment, _) in selected {
        let context = ExperimentContext {
            args,
            work_dir: &work_dir,
        };
        let sync = disk::probe(&args.data_dir)?;
        eprintln!(
            "{name}; fdatasync p50 {}, p99 {}; load average {:.1}",
            table::format_micros(sync.p50_us),
            table::format_micros(sync.p99_us),
            crate::measurement::load_average()
        );
        let verdicts = experiment(&context).unwrap_or_else(|error| {
            let mut verdict = Verdict::without_target(*name, "not measured");
            verdict.error = Some(format!("{error:#}"));
            vec![verdict]
        });
        for verdict in &verdicts {
            eprintln!("  {}", verdict.row().join(" | "));
        }
        all_verdicts.extend(verdicts);
        work_dir.clear()?;
    }
    let rows = all_verdicts.iter().map(Verdict::row);
    println!(
        "\n{}",
        table::format_table(&["measurement", "result", "target", ""], rows)
    );
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_vec_pretty(&all_verdicts)?)
            .with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(all_verdicts.iter().all(|verdict| verdict.error.is_none()))
}

fn estimate_disk_bytes(experiment: &str, args: &ScaleArgs) -> f64 {
    match experiment {
        "commands" => 3e9 + 0.7e9 * args.jobs_factor,
        "growth" => 1e9,
        name if name.starts_with("scattered") => 30e3 * args.scattered as f64,
        _ => args.jobs.max(2 * args.storm) as f64 * DISK_BYTES_PER_JOB,
    }
}

/// Raises the soft limit on open files to the hard limit, because the usual default is too low for
/// 10,000 sockets. The servers inherit the limit.
fn raise_open_files_limit() -> anyhow::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )
    .context("can't raise the number of open files")
}
