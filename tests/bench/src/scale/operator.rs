//! Performs administrative operations on a cluster, and records a row of the report for each.

use std::time::{Duration, Instant};

use anyhow::Context;

use super::bystanders;
use super::cluster::Cluster;
use super::verdict::Verdict;
use crate::api::Api;
use crate::servers::api_address;
use crate::table::format_micros;

/// A failed operation gets a row like any other, because the next ones can still use the backlog.
pub(super) struct Operator {
    pub(super) cluster: Cluster,
    /// Describes the backlog at the start of each row.
    pub(super) label: String,
    pub(super) verdicts: Vec<Verdict>,
}

impl Operator {
    /// Runs each line as the arguments of `trellis`.
    pub(super) fn commands(&mut self, lines: &[&str]) {
        for line in lines {
            self.observe(line, |cluster, leader| cluster.run_cli(leader, line));
        }
    }

    /// Requests each path from the HTTP API.
    pub(super) fn requests(&mut self, paths: &[&str]) {
        for path in paths {
            self.observe(&format!("GET /v1/{path}"), |_, leader| {
                Api::new(&api_address(leader)?).call("GET", path, "")
            });
        }
    }

    /// Records the duration of `operation` and its effect on other clients. It receives the
    /// leader's address, because work that blocks the leader does the most harm.
    pub(super) fn observe<T>(
        &mut self,
        name: &str,
        operation: impl FnOnce(&Cluster, &str) -> anyhow::Result<T>,
    ) {
        let cluster = &self.cluster;
        let observed = cluster.leader().and_then(|leader| {
            bystanders::observe(&cluster.targets(), bystanders::AFTERMATH, || {
                timed(|| operation(cluster, &leader))
            })
        });
        match observed {
            Ok(((elapsed, result), disruption)) => {
                let value = format!(
                    "took {:>9}; longest pause {:>9}; elections: {}",
                    format_duration(elapsed),
                    format_duration(disruption.longest_pause),
                    disruption.elections
                );
                let of_client = disruption.error.map_or(Ok(()), Err);
                self.record(name, value, result.and(of_client.context("another client")));
            }
            Err(error) => self.record(name, "not measured".to_owned(), Err(error)),
        }
    }

    /// Records the duration of an operation during which the cluster is down.
    pub(super) fn time<T>(
        &mut self,
        name: &str,
        operation: impl FnOnce(&mut Cluster) -> anyhow::Result<T>,
    ) {
        let (elapsed, result) = timed(|| operation(&mut self.cluster));
        let value = format!("took {}", format_duration(elapsed));
        self.record(name, value, result.map(drop));
    }

    pub(super) fn record(&mut self, name: &str, value: String, result: anyhow::Result<()>) {
        let mut verdict = Verdict::without_target(format!("{}: {name}", self.label), value);
        verdict.error = result.err().map(|error| format!("{error:#}"));
        // The experiment takes too long to stay silent until its end.
        eprintln!("    {}", verdict.row().join(" | "));
        self.verdicts.push(verdict);
    }
}

fn timed<T>(operation: impl FnOnce() -> T) -> (Duration, T) {
    let start = Instant::now();
    let result = operation();
    (start.elapsed(), result)
}

fn format_duration(duration: Duration) -> String {
    format_micros(duration.as_secs_f64() * 1e6)
}
