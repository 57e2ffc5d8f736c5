//! `trellis-bench run`: measures one running server or cluster.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::measurement::report_failures;
use crate::plan::{Load, Plan};
use crate::{drive, table};

/// The arguments of `trellis-bench run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// A server's host:port. Repeat it for each node of a cluster.
    #[arg(long = "target", required = true)]
    targets: Vec<String>,
    #[command(flatten)]
    load: Load,
    /// Write the result to this file as JSON. With `-`, print JSON instead of the table.
    #[arg(long)]
    json: Option<PathBuf>,
    /// ID of a server process whose CPU usage is reported. Repeat it for each process.
    #[arg(long = "watch-pid")]
    watch_pids: Vec<u32>,
}

/// Runs the load once and prints the result. Returns false if an operation failed.
pub(crate) fn run(args: &RunArgs) -> anyhow::Result<bool> {
    let plan = Plan::new(&args.targets, &args.load, &args.watch_pids)?;
    let result = drive::run(&plan)?;
    match &args.json {
        Some(path) if path.as_os_str() == "-" => {
            println!("{}", serde_json::to_string_pretty(&result)?)
        }
        path => {
            print!("{}", table::format_run(&result));
            if let Some(path) = path {
                std::fs::write(path, serde_json::to_vec_pretty(&result)?)
                    .with_context(|| format!("can't write {}", path.display()))?;
            }
        }
    }
    Ok(report_failures(&result))
}
