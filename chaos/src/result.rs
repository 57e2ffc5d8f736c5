//! The result of a chaos run, which is the input of the fault report.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use trellis_checker::history::{self, Nanos, Record};

/// The result of one run of a scenario, stored as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunResult {
    /// The test suite: `chaos`, or `disks` for a result of `trellis-chaos-disk`.
    pub instrument: String,
    /// The name of the scenario.
    pub story: String,
    /// Whether some clients connected through HAProxy.
    #[serde(default)]
    pub balanced: bool,
    /// Whether the cluster had two groups.
    #[serde(default)]
    pub groups: bool,
    /// The counters of the managed queue workload, by name.
    #[serde(default)]
    pub managed: BTreeMap<String, u64>,
    /// The seed that repeats the run's faults.
    pub seed: u64,
    /// The version of the server binary, followed by the Git commit of the source.
    pub version: String,
    /// The start time, in seconds since the Unix epoch.
    pub at: u64,
    /// How long the workload ran, in seconds.
    pub seconds: f64,
    /// The part of `seconds` for which no minimum rate is required. It covers the steps whose faults are meant to stop
    /// or slow the service, and those whose two faults together affected a majority.
    pub outage_seconds: f64,
    /// The number of replies during `outage_seconds`.
    #[serde(default)]
    pub outage_answers: u64,
    /// The number of operations that were acknowledged.
    pub acknowledged: u64,
    /// The number of operations whose outcome the client never learned.
    pub unknown: u64,
    /// The invariants that the checker verified.
    pub invariants: Vec<String>,
    /// The faults that were injected.
    pub faults: Vec<FaultRecord>,
    pub verdict: RunVerdict,
    /// The reasons why the run did not pass.
    pub why: Vec<String>,
    /// The directory in which the history and the logs were saved, if the run did not pass or `--keep-all` was given.
    pub kept: Option<PathBuf>,
}

/// One injected fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FaultRecord {
    /// The fault's number in the fault report.
    pub fault: u32,
    /// The name of the nemesis.
    pub kind: String,
    /// The name of the other nemesis, if the fault was one of a pair.
    pub with: Option<String>,
    /// A description of the effect that the nemesis observed.
    pub seen: String,
    /// The names of the affected nodes.
    pub nodes: Vec<String>,
    /// When the injection began, on the history's clock.
    pub from: Nanos,
    /// When all nodes were ready again, or `Nanos::MAX` if the step ended with an error.
    pub to: Nanos,
    /// The longest time between `from` and `to` without an acknowledgement on the unaffected nodes. If those
    /// acknowledged nothing in that time, all nodes count.
    pub gap_ms: u64,
}

/// Whether a run passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunVerdict {
    /// Passed: the faults took effect, enough operations were acknowledged, and no invariant was violated.
    Sound,
    /// Failed: an invariant was violated, or the cluster did not recover.
    Broken,
    /// Inconclusive: no violation was found, but a nemesis failed or the workload did too little, for example.
    Rejected,
}

impl RunResult {
    /// Returns the shell command that repeats the run.
    pub fn replay_command(&self) -> String {
        format!("make chaos SEED={} STORY='{}'", self.seed, self.story)
    }

    /// Returns the number of acknowledged operations per second, excluding outages.
    pub fn rate(&self) -> f64 {
        let acknowledged = self.acknowledged.saturating_sub(self.outage_answers);
        acknowledged as f64 / (self.seconds - self.outage_seconds).max(1.0)
    }

    /// Appends the result to a file as one line of JSON. Creates the file and its directory if necessary.
    pub fn append_to(&self, path: &Path) -> Result<()> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let mut file = fs::File::options().create(true).append(true).open(path)?;
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        Ok(file.write_all(&line)?)
    }
}

/// The times at which clients received acknowledgements, by the node to which they were connected.
#[derive(Debug, Default)]
pub(crate) struct AckTimes(BTreeMap<String, Vec<Nanos>>);

impl AckTimes {
    /// Reads the times from a history file. Refusals and `INTERNAL_ERROR` do not count as acknowledgements.
    pub(crate) fn from_history(history: &Path) -> Result<Self> {
        let input = io::BufReader::new(fs::File::open(history)?);
        let mut connection_nodes: BTreeMap<u64, String> = BTreeMap::new();
        let mut op_connections: BTreeMap<u64, u64> = BTreeMap::new();
        let mut ack_times = Self::default();
        for record in history::read(input) {
            match record? {
                Record::Opened {
                    connection, node, ..
                } => {
                    connection_nodes.insert(connection, node);
                }
                Record::Invoked { op, connection, .. } => {
                    op_connections.insert(op, connection);
                }
                Record::Replied { t, op, reply } => {
                    let node = op_connections
                        .remove(&op)
                        .and_then(|connection_id| connection_nodes.get(&connection_id));
                    if !reply.is_refusal()
                        && reply != history::Reply::InternalError
                        && let Some(node) = node
                    {
                        ack_times.0.entry(node.clone()).or_default().push(t);
                    }
                }
                _ => {}
            }
        }
        Ok(ack_times)
    }

    /// Returns the longest time between `from` and `to` without an acknowledgement on any node outside `excluded`. If
    /// those nodes acknowledged nothing in that time, it considers all nodes instead.
    pub(crate) fn longest_gap(&self, excluded: &BTreeSet<String>, from: Nanos, to: Nanos) -> Nanos {
        let times_of = |include: &dyn Fn(&String) -> bool| {
            let nodes = self.0.iter().filter(|(node, _)| include(node));
            let mut times: Vec<Nanos> = nodes
                .flat_map(|(_, times)| times.iter().copied())
                .filter(|t| (from..=to).contains(t))
                .collect();
            times.sort_unstable();
            times
        };
        let mut times = times_of(&|node| !excluded.contains(node));
        if times.is_empty() {
            times = times_of(&|_| true);
        }
        let gap_ends = times.iter().copied().chain([to]);
        let gap_starts = [from].into_iter().chain(times.iter().copied());
        gap_starts
            .zip(gap_ends)
            .map(|(a, b)| b - a)
            .max()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_ignores_acknowledgements_on_the_excluded_nodes() {
        let ack_times = [("a", vec![10, 20, 90]), ("b", vec![15, 40, 60])];
        let ack_times = AckTimes(
            ack_times
                .map(|(node, times)| (node.to_owned(), times))
                .into(),
        );
        let excluding = |name: &str| BTreeSet::from([name.to_owned()]);
        assert_eq!(ack_times.longest_gap(&excluding("a"), 15, 70), 25);
        assert_eq!(ack_times.longest_gap(&excluding("c"), 15, 70), 20);
        assert_eq!(ack_times.longest_gap(&excluding("b"), 20, 95), 70);
    }
}
