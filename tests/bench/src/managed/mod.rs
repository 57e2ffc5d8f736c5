//! `trellis-bench managed`: measures webhooks, the HTTP API, SQS and CPU time, each as a ratio to a
//! baseline.
//!
//! Each row of the table is the median of several pairs of runs: one of the baseline and one of the
//! workload. A pair is repeated if it had too much *steal time*, in which the hypervisor ran other
//! guests.

mod options;
mod sqs;
mod webhooks;
mod workload;

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;

use self::options::WorkloadArgs;
use self::workload::{Sample, System, Workload};
use crate::drive::{Protocol, SQS_BATCH_MAX};
use crate::measurement::{Spread, median};
use crate::plan::Mix;
use crate::servers::{Server, WorkDir};
use crate::{machine, order, table};

/// The arguments of `trellis-bench managed`.
#[derive(Debug, Args)]
// An option may be repeated, so that a script can set a default that its caller overrides.
#[command(args_override_self = true)]
pub(crate) struct ManagedArgs {
    #[command(flatten)]
    workload: WorkloadArgs,
    /// Measure only these rows, such as `webhooks,sends`.
    #[arg(long, value_delimiter = ',', value_parser = ROWS.iter().chain(&SQS_ROWS).map(|row| row.id).collect::<Vec<_>>())]
    only: Vec<String>,
    /// Repeat a pair of runs if the hypervisor took more than this percentage of the CPU time.
    #[arg(long, default_value_t = 0.5)]
    steal_max: f64,
    /// Give up on a row after this many consecutive pairs with steal time.
    #[arg(long, default_value_t = 5)]
    attempts: usize,
    /// The directory of ElasticMQ's jar files. With it, the default rows are those for SQS.
    #[arg(long)]
    elasticmq: Option<PathBuf>,
}

/// A row of the table: a workload and its baseline, each with its description.
struct Row {
    id: &'static str,
    subject: (&'static str, Workload),
    baseline: (&'static str, Workload),
}

const ONE_WEBHOOK_QUEUE: Workload = Workload::Webhooks(1, Some(256));

const ROWS: [Row; 7] = [
    Row {
        id: "webhooks",
        subject: ("Webhooks into nginx, concurrency 256", ONE_WEBHOOK_QUEUE),
        baseline: ("Cycles, 256 connections", Workload::Cycles(256)),
    },
    Row {
        id: "queues",
        subject: (
            "Webhooks from 1,000 queues",
            Workload::Webhooks(1_000, None),
        ),
        baseline: ("Webhooks from one queue", ONE_WEBHOOK_QUEUE),
    },
    Row {
        id: "lone",
        subject: ("Latency of a lone webhook", Workload::LoneWebhook),
        baseline: ("Put to a waiting worker", Workload::LoneDelivery),
    },
    Row {
        id: "sends",
        subject: (
            "HTTP sends, 64 connections to one node",
            Workload::Sends(Protocol::Http),
        ),
        baseline: ("Puts", Workload::Sends(Protocol::Beanstalk)),
    },
    Row {
        id: "batches",
        subject: (
            "HTTP send, pull and settle, batches of 100",
            Workload::Batches(Protocol::Http),
        ),
        baseline: (
            "NATS, 3 replicas, synced",
            Workload::Batches(Protocol::Nats),
        ),
    },
    Row {
        id: "put-cpu",
        subject: (
            "Busiest node's CPU per put, 256 connections",
            Workload::CpuTime(System::Trellis, Mix::Put, 256),
        ),
        baseline: (
            "beanstalkd without a log",
            Workload::CpuTime(System::Beanstalkd, Mix::Put, 256),
        ),
    },
    Row {
        id: "cycle-cpu",
        subject: (
            "Busiest node's CPU per cycle, 64 connections",
            Workload::CpuTime(System::Trellis, Mix::Cycle, 64),
        ),
        baseline: (
            "beanstalkd without a log",
            Workload::CpuTime(System::Beanstalkd, Mix::Cycle, 64),
        ),
    },
];

const SQS_SINGLE_MESSAGES: (&str, Workload) = (
    "SQS send, receive and delete, 64 connections",
    Workload::Messages(Protocol::Sqs, 1),
);
const SQS_BATCHES: (&str, Workload) = (
    "SQS batches of 10, 64 connections",
    Workload::Messages(Protocol::Sqs, SQS_BATCH_MAX),
);

/// These rows are not measured by default, because ElasticMQ needs Java.
const SQS_ROWS: [Row; 4] = [
    Row {
        id: "sqs-elasticmq",
        subject: SQS_SINGLE_MESSAGES,
        baseline: ("ElasticMQ in memory", Workload::ElasticMq(1)),
    },
    Row {
        id: "sqs-batches-elasticmq",
        subject: SQS_BATCHES,
        baseline: ("ElasticMQ in memory", Workload::ElasticMq(SQS_BATCH_MAX)),
    },
    Row {
        id: "sqs-v1",
        subject: SQS_SINGLE_MESSAGES,
        baseline: ("HTTP API", Workload::Messages(Protocol::Http, 1)),
    },
    Row {
        id: "sqs-batches-v1",
        subject: SQS_BATCHES,
        baseline: (
            "HTTP API",
            Workload::Messages(Protocol::Http, SQS_BATCH_MAX),
        ),
    },
];

const HEADER: [&str; 7] = [
    "Workload",
    "Result",
    "Baseline",
    "Result",
    "Ratio",
    "Range",
    "Peak memory",
];

/// The samples of a workload and of its baseline.
type Pair = (Sample, Sample);

/// Measures the rows and prints the table. Returns false if a row could not be measured.
pub(crate) fn run(args: &ManagedArgs) -> anyhow::Result<bool> {
    let comparison = &args.workload.comparison;
    ensure!(comparison.rounds >= 1, "--rounds must be at least 1");
    ensure!(
        args.workload.backlog >= 1_000,
        "--backlog must be at least 1000"
    );
    ensure!(
        args.workload.jvm_warm_up > 0.0,
        "--jvm-warm-up must be more than 0"
    );
    let work_dir = WorkDir::new(&comparison.data_dir)?;
    println!("{}", machine::describe(&comparison.data_dir));
    println!("medians of {} pairs of runs\n", comparison.rounds);
    let (mut results, mut is_complete) = (Vec::new(), true);
    let mut elasticmq = None;
    for row in selected_rows(args) {
        match measure_row(row, args, &work_dir, &mut elasticmq) {
            Ok(pairs) => results.push((row, pairs)),
            Err(error) => {
                eprintln!("trellis-bench: {}: {error:#}", row.id);
                is_complete = false;
            }
        }
    }
    print!(
        "{}",
        table::format_table(
            &HEADER,
            results.iter().map(|(row, pairs)| table_row(row, pairs))
        )
    );
    let by_id = results.iter().map(|(row, pairs)| (row.id, pairs));
    comparison.write_json(&by_id.collect::<std::collections::BTreeMap<_, _>>())?;
    Ok(is_complete)
}

fn selected_rows(args: &ManagedArgs) -> Vec<&'static Row> {
    if !args.only.is_empty() {
        let rows = ROWS.iter().chain(&SQS_ROWS);
        rows.filter(|row| args.only.iter().any(|id| id == row.id))
            .collect()
    } else if args.elasticmq.is_some() {
        SQS_ROWS.iter().collect()
    } else {
        ROWS.iter().collect()
    }
}

/// Measures one pair per round. Consecutive rows that need ElasticMQ share the warmed-up process in
/// `elasticmq`, and any other row stops it.
fn measure_row(
    row: &Row,
    args: &ManagedArgs,
    work_dir: &WorkDir,
    elasticmq: &mut Option<Server>,
) -> anyhow::Result<Vec<Pair>> {
    if !matches!(row.baseline.1, Workload::ElasticMq(_)) {
        *elasticmq = None;
    } else if let (None, Some(jars)) = (&elasticmq, &args.elasticmq) {
        *elasticmq = Some(sqs::start_warm_elasticmq(jars, &args.workload, work_dir)?);
    }
    (0..args.workload.comparison.rounds)
        .map(|round| measure_pair(row, round, args, work_dir, elasticmq.as_ref()))
        .collect()
}

fn measure_pair(
    row: &Row,
    round: usize,
    args: &ManagedArgs,
    work_dir: &WorkDir,
    elasticmq: Option<&Server>,
) -> anyhow::Result<Pair> {
    for _ in 0..args.attempts {
        let (stolen_before, total_before) = cpu_ticks()?;
        let (subject, baseline) = order::run_pair(
            round,
            || row.subject.1.measure(&args.workload, work_dir, elasticmq),
            || row.baseline.1.measure(&args.workload, work_dir, elasticmq),
        )?;
        let (stolen, total) = cpu_ticks()?;
        let steal = 100.0 * (stolen - stolen_before) / (total - total_before);
        eprintln!(
            "{}: {:.1} against {:.1}, {:.1}% steal time",
            row.id, subject.value, baseline.value, steal
        );
        if steal <= args.steal_max {
            return Ok((subject, baseline));
        }
    }
    bail!(
        "{} pairs in a row had steal time; use a quieter machine, or raise --attempts or --steal-max",
        args.attempts
    )
}

/// Returns the machine's steal time and total CPU time since boot, in clock ticks.
fn cpu_ticks() -> anyhow::Result<(f64, f64)> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    // The eighth column is the steal time. The columns after it are guest times, which the first
    // two already include.
    let columns = stat.split_whitespace().skip(1).take(8).map(str::parse);
    let ticks = columns.collect::<Result<Vec<f64>, _>>()?;
    Ok((
        *ticks.last().context("/proc/stat is empty")?,
        ticks.iter().sum(),
    ))
}

fn table_row(row: &Row, pairs: &[Pair]) -> Vec<String> {
    let median_by = |metric: fn(&Pair) -> f64| median(pairs.iter().map(metric).collect());
    let format_value = |value: f64, workload: Workload| {
        let decimals = usize::from(value < 100.0);
        format!("{value:.decimals$}{}", workload.unit())
    };
    let ratios = pairs
        .iter()
        .map(|(subject, baseline)| subject.value / baseline.value);
    let ratio = Spread::new(ratios.collect());
    let peak_mib = median_by(|(subject, _)| subject.peak_bytes as f64) / f64::from(1 << 20);
    vec![
        row.subject.0.to_owned(),
        format_value(median_by(|(subject, _)| subject.value), row.subject.1),
        row.baseline.0.to_owned(),
        format_value(median_by(|(_, baseline)| baseline.value), row.baseline.1),
        format!("{:.2}", ratio.median),
        format!("{:.2} to {:.2}", ratio.lowest, ratio.highest),
        format!("{peak_mib:.0} MiB"),
    ]
}
