//! `trellis-bench`, a load generator and benchmark suite for Trellis and comparable servers.
//!
//! It is a black-box client: the same driver loads beanstalkd, a Trellis cluster and other queues
//! over their network protocols. It measures its own CPU usage, so that a reader can tell whether
//! the load generator was the bottleneck.
//!
//! The exit code is 1 if an operation failed or a measurement is missing, and 2 for an error that
//! aborts the command. See `docs/internals/benchmarks.md`.

mod api;
mod client;
mod comparison;
mod disk;
mod drive;
mod machine;
mod managed;
mod measurement;
mod order;
mod pair;
mod parallel;
mod peers;
mod plan;
mod run;
mod scale;
mod servers;
mod side_by_side;
mod table;
mod thread_usage;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Load generator and benchmarks for Trellis and other queue servers.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure one running server or cluster.
    Run(run::RunArgs),
    /// Measure two running servers in alternating rounds, and print the ratio of their median
    /// rates.
    Pair(pair::PairArgs),
    /// Start a Trellis cluster and beanstalkd (without a binlog, with one, and syncing every
    /// write), and compare them. Also compare Trellis with another build, and with itself on more
    /// runtime threads or with shards.
    SideBySide(side_by_side::SideBySideArgs),
    /// Start a Trellis cluster and each installed competing system, and compare them in alternating
    /// rounds.
    Peers(peers::PeersArgs),
    /// Measure webhooks, the HTTP API, SQS and CPU time, each against a baseline, and print one
    /// table.
    Managed(managed::ManagedArgs),
    /// Start Trellis clusters and measure them with many tubes, connections and jobs.
    Scale(scale::ScaleArgs),
}

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Run(args) => run::run(&args),
        Command::Pair(args) => pair::run(&args),
        Command::SideBySide(args) => side_by_side::run(&args),
        Command::Peers(args) => peers::run(&args),
        Command::Managed(args) => managed::run(&args),
        Command::Scale(args) => scale::run(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("trellis-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}
