//! How a Trellis cluster behaves when there is much of something: each figure with its bar, held or not.

mod backlog;
mod client;
mod cluster;
mod connections;
mod progress;
mod storms;
mod traffic;
mod verdict;

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::cluster::Cluster;
use self::verdict::Verdict;
use crate::servers::WorkDir;
use crate::{disk, machine, table};

/// `trellis-bench scale`
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// The `trellis` binary.
    #[arg(long, default_value = "trellis")]
    trellis: PathBuf,
    /// Only these, with spaces or commas between them; all if it is empty. `list` names them.
    #[arg(long, default_value = "")]
    only: String,
    /// Tubes.
    #[arg(long, default_value_t = 30_000)]
    tubes: usize,
    /// Connections that wait.
    #[arg(long, default_value_t = 10_000)]
    waiting: usize,
    /// Jobs that are ready; if it is more than 1,000,000, both that many and this many.
    #[arg(long, default_value_t = 1_000_000)]
    jobs: u64,
    /// Jobs that fall due and are kicked.
    #[arg(long, default_value_t = 1_000_000)]
    storm: u64,
    /// Jobs that are put and deleted; the bar is set for 5,000,000.
    #[arg(long, default_value_t = 5_000_000)]
    gone: u64,
    /// Minutes of short jobs beside one that stays; the bar is set for 10.
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Where the servers write. It should be on the disk that you mean to use, not in memory.
    #[arg(long, default_value = "data/bench")]
    data_dir: PathBuf,
    /// Nodes of the cluster.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Write the figures as JSON into this file.
    #[arg(long)]
    json: Option<PathBuf>,
}

type Experiment = fn(&ExperimentContext) -> anyhow::Result<Vec<Verdict>>;
/// What it takes on two cores with nothing else to do, roughly.
type DurationEstimate = fn(&ScaleArgs) -> f64;

/// By name, in the order in which they are made: each with a cluster of its own.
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
    ("storms", storms::storms, |args| {
        140.0 + args.storm as f64 / 6e3
    }),
    ("bodies", traffic::large_bodies, |_| 25.0),
    ("churn", traffic::churn, |args| 10.0 + 60.0 * args.minutes),
    ("gone", backlog::deleted_jobs, |args| {
        15.0 + args.gone as f64 / 20e3
    }),
    ("transfer", storms::leadership_transfer, |_| 45.0),
];
/// Bytes of disk that a job takes on all nodes together while there are many: log, state, and a snapshot that keeps what
/// compaction has replaced.
const DISK_BYTES_PER_JOB: f64 = 1_600.0;

/// What an experiment stands on.
struct ExperimentContext<'a> {
    args: &'a ScaleArgs,
    work_dir: &'a WorkDir,
}

impl ExperimentContext<'_> {
    /// A new cluster, its settings at their defaults but for those named.
    fn start_cluster(&self, name: &str, settings: &[&str]) -> anyhow::Result<Cluster> {
        let launcher = self.work_dir.launcher(name)?;
        Cluster::start(&self.args.trellis, self.args.nodes, launcher, settings)
    }
}

/// Makes the experiments and prints what they found. False if one could not be made; a bar that is not held is told.
pub(crate) fn run(args: &ScaleArgs) -> anyhow::Result<bool> {
    let requested: Vec<&str> = args
        .only
        .split([' ', ','])
        .filter(|item| !item.is_empty())
        .collect();
    let is_known = |item: &&str| EXPERIMENTS.iter().any(|(name, ..)| name == item);
    if let Some(unknown) = requested.iter().find(|item| !is_known(item)) {
        let names: Vec<&str> = EXPERIMENTS.iter().map(|(name, ..)| *name).collect();
        anyhow::bail!("--only names '{unknown}'; known are {}", names.join(", "));
    }
    raise_open_files_limit()?;
    let work_dir = WorkDir::new(&args.data_dir)?;
    println!("{}", machine::describe(&args.data_dir));

    let selected: Vec<_> = EXPERIMENTS
        .iter()
        .filter(|(name, ..)| requested.is_empty() || requested.contains(name))
        .collect();
    let seconds: f64 = selected.iter().map(|(_, _, seconds)| seconds(args)).sum();
    eprintln!(
        "about {:.0} minutes on two idle cores; up to {:.0} GB of disk",
        (seconds / 60.0).ceil(),
        (1.0 + args.jobs.max(2 * args.storm) as f64 * DISK_BYTES_PER_JOB / 1e9).ceil()
    );

    let mut all_measured = true;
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
        match experiment(&context) {
            Ok(verdicts) => {
                for verdict in &verdicts {
                    eprintln!("  {}", verdict.row().join(" | "));
                }
                all_verdicts.extend(verdicts);
            }
            Err(error) => {
                all_measured = false;
                eprintln!("  NOT MEASURED: {error:#}");
                all_verdicts.push(Verdict::without_target(
                    *name,
                    format!("NOT MEASURED: {error:#}"),
                ));
            }
        }
        work_dir.clear()?;
    }
    let rows = all_verdicts.iter().map(Verdict::row);
    println!(
        "\n{}",
        table::format_table(&["what", "figure", "bar", ""], rows)
    );
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_vec_pretty(&all_verdicts)?)
            .with_context(|| format!("can't write {}", path.display()))?;
    }
    Ok(all_measured)
}

/// Ten thousand sockets are more than a shell allows by default; the servers inherit it.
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
