//! The command-line options that `side-by-side`, `peers` and `managed` share.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde::Serialize;

use crate::plan::{Load, Mix};

/// Options for a comparison that starts its own servers.
#[derive(Clone, Debug, Args)]
pub(crate) struct ComparisonArgs {
    /// The `trellis` binary.
    #[arg(long, default_value = "trellis")]
    pub(crate) trellis: PathBuf,
    /// Number of nodes in the Trellis cluster.
    #[arg(long, default_value_t = 3)]
    pub(crate) nodes: u16,
    /// Directory for the servers' data. It should be on the disk that you want to measure, not in
    /// memory.
    #[arg(long, default_value = "data/bench")]
    pub(crate) data_dir: PathBuf,
    /// Measured seconds in each round.
    #[arg(long, short = 's', default_value_t = 3.0)]
    pub(crate) seconds: f64,
    /// Seconds of warm-up before each measurement.
    #[arg(long, default_value_t = 1.0)]
    pub(crate) warm_up: f64,
    /// Number of times that each server is measured under each load.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// Size of a job's body in bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) body_bytes: usize,
    /// Number of load generator threads.
    #[arg(long, default_value_t = 1)]
    pub(crate) threads: usize,
    /// Write the results of all rounds to this file as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
}

impl ComparisonArgs {
    /// Returns a closed-loop load on one tube, in the beanstalkd protocol.
    pub(crate) fn load(&self, mix: Mix, connections: usize, depth: usize) -> Load {
        Load {
            protocol: Default::default(),
            mix,
            connections,
            depth,
            batch: 1,
            body_bytes: self.body_bytes,
            tubes: 1,
            tube: None,
            rotate_tubes: 0,
            rate: None,
            warm_up: self.warm_up,
            seconds: self.seconds,
            threads: self.threads,
            timeout: 30.0,
        }
    }

    /// Writes `results` to the file that `--json` names, if that option was given.
    pub(crate) fn write_json(&self, results: &impl Serialize) -> anyhow::Result<()> {
        let Some(path) = &self.json else {
            return Ok(());
        };
        std::fs::write(path, serde_json::to_vec_pretty(results)?)
            .with_context(|| format!("can't write {}", path.display()))
    }
}
