//! The result of a run, which is the input of the fault report.
//!
//! Stored results must remain readable, so `serde(rename)` keeps the names under which they were
//! first written.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs,
    io::{self, Write as _},
    ops::Range,
    path::{Path, PathBuf},
};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use trellis_checker::history::{self, Nanos, Record};

/// The result of one run of a scenario, stored as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunResult {
    #[serde(rename = "instrument")]
    pub suite: Suite,
    /// The name of the scenario.
    #[serde(rename = "story")]
    pub scenario: String,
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
    /// The value of `--rounds`, for a disk scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds: Option<u32>,
    /// The version of the server binary, followed by the Git commit of the source.
    pub version: String,
    /// The start time, in seconds since the Unix epoch.
    #[serde(rename = "at")]
    pub started_at: u64,
    /// How long the workload ran, or the whole of a disk scenario, in seconds.
    pub seconds: f64,
    /// The part of `seconds` for which no minimum rate is required. It covers the steps whose
    /// faults are meant to stop or slow the service, and those whose two faults together affected a
    /// majority.
    pub outage_seconds: f64,
    /// The number of operations that were acknowledged during `outage_seconds`.
    #[serde(default, rename = "outage_answers")]
    pub outage_acknowledged: u64,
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
    #[serde(rename = "why")]
    pub reasons: Vec<String>,
    /// The directory in which the history and the logs were saved, if the run did not pass or
    /// `--keep-all` was given. A disk scenario saves only its history, and this is the path of that
    /// file.
    pub kept: Option<PathBuf>,
    /// The measurements of a disk scenario, or the [`Figures`](crate::Figures) of each lasting
    /// fault, by name.
    #[serde(default, rename = "figures", skip_serializing_if = "Map::is_empty")]
    pub measurements: Map<String, Value>,
}

/// The kind of scenario that produced a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Suite {
    /// A sequence of nemeses, run by `tests/run chaos`.
    Chaos,
    /// A disk scenario, run by `tests/run disks`.
    Disks,
}

/// One injected fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FaultRecord {
    /// The fault's number in the fault report.
    pub fault: u32,
    /// The name of the nemesis, or of the disk scenario.
    pub kind: String,
    /// The name of the other nemesis, if the fault was one of a pair.
    #[serde(rename = "with")]
    pub paired_with: Option<String>,
    /// A description of the effect that the nemesis observed.
    #[serde(rename = "seen")]
    pub observation: String,
    /// The names of the affected nodes.
    pub nodes: Vec<String>,
    /// When the injection began, on the history's clock. It is zero if there is no history.
    pub from: Nanos,
    /// When all nodes were ready again, or `Nanos::MAX` if the step ended with an error.
    pub to: Nanos,
    /// The longest time between `from` and `to` without an acknowledgement on the unaffected nodes.
    /// If all nodes were affected, all count. It is zero if there is no history.
    pub gap_ms: u64,
}

/// Whether a run passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunVerdict {
    /// The faults took effect, enough operations were acknowledged, and no invariant was violated.
    #[serde(rename = "sound")]
    Passed,
    /// An invariant was violated, the cluster did not recover, or a disk scenario found that the
    /// server misbehaved.
    #[serde(rename = "broken")]
    Failed,
    /// The run neither passed nor failed. For example, a nemesis returned an error, the workload
    /// did too little, or a disk scenario's fault had no effect.
    #[serde(rename = "rejected")]
    Inconclusive,
}

impl fmt::Display for RunVerdict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Inconclusive => "inconclusive",
        })
    }
}

impl RunResult {
    /// Creates the result of a run that has shown nothing yet, and so is inconclusive.
    pub(crate) fn new(suite: Suite, scenario: &str, seed: u64) -> Self {
        Self {
            suite,
            scenario: scenario.to_owned(),
            balanced: false,
            groups: false,
            managed: BTreeMap::new(),
            seed,
            rounds: None,
            version: String::new(),
            started_at: 0,
            seconds: 0.0,
            outage_seconds: 0.0,
            outage_acknowledged: 0,
            acknowledged: 0,
            unknown: 0,
            invariants: Vec::new(),
            faults: Vec::new(),
            verdict: RunVerdict::Inconclusive,
            reasons: Vec::new(),
            kept: None,
            measurements: Map::new(),
        }
    }

    /// Returns the shell command that repeats the run.
    pub fn replay_command(&self) -> String {
        let (seed, scenario) = (self.seed, &self.scenario);
        match (self.suite, self.rounds) {
            (Suite::Chaos, _) => format!("tests/run chaos SEED={seed} SCENARIO='{scenario}'"),
            (Suite::Disks, None) => format!("tests/run disks SEED={seed} DISKS={scenario}"),
            (Suite::Disks, Some(rounds)) => {
                format!("tests/run disks SEED={seed} DISKS={scenario} CUTS={rounds}")
            }
        }
    }

    /// Returns the number of acknowledged operations per second, excluding outages.
    pub fn rate(&self) -> f64 {
        let acknowledged = self.acknowledged.saturating_sub(self.outage_acknowledged);
        acknowledged as f64 / (self.seconds - self.outage_seconds).max(1.0)
    }

    /// Appends the result to a file as one line of JSON. Creates the file and its directory if
    /// necessary.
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
    /// Reads the times from a history file. Refusals and `INTERNAL_ERROR` do not count as
    /// acknowledgements.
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

    /// Returns the number of acknowledgements in any of `periods`.
    pub(crate) fn count_during(&self, periods: &[Range<Nanos>]) -> u64 {
        let is_in_a_period = |time: &&Nanos| periods.iter().any(|period| period.contains(time));
        self.0.values().flatten().filter(is_in_a_period).count() as u64
    }

    /// Computes [`FaultRecord::gap_ms`] for each fault.
    pub(crate) fn set_gaps(&self, faults: &mut [FaultRecord]) {
        for fault in faults {
            let affected = fault.nodes.iter().cloned().collect();
            fault.gap_ms = self.longest_gap(&affected, fault.from, fault.to) / 1_000_000;
        }
    }

    /// Returns the longest time between `from` and `to` without an acknowledgement on any node
    /// outside `excluded`. If no such node served clients during the whole run, it considers all
    /// nodes instead.
    fn longest_gap(&self, excluded: &BTreeSet<String>, from: Nanos, to: Nanos) -> Nanos {
        let all_excluded = self.0.keys().all(|node| excluded.contains(node));
        let nodes = self
            .0
            .iter()
            .filter(|(node, _)| all_excluded || !excluded.contains(*node));
        let mut times: Vec<Nanos> = nodes
            .flat_map(|(_, times)| times.iter().copied())
            .filter(|t| (from..=to).contains(t))
            .collect();
        times.sort_unstable();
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
    use serde_json::json;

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
        assert_eq!(
            ack_times.longest_gap(&excluding("b"), 30, 70),
            40,
            "the unaffected node acknowledged nothing"
        );
        let all = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        assert_eq!(ack_times.longest_gap(&all, 30, 70), 20);
    }

    #[test]
    fn only_acknowledgements_inside_the_periods_are_counted() {
        let replies = [
            (5, "deleted"),
            (10, "deleted"),
            (11, "internal-error"),
            (12, "draining"),
            (25, "deleted"),
            (35, "not-found"),
        ];
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let mut append = |record: Value| writeln!(file, "{record}").unwrap();
        append(json!({ "record": "opened", "t": 0, "connection": 1, "client": 1, "node": "a" }));
        for (op, (time, reply)) in replies.into_iter().enumerate() {
            let call = json!({ "do": "delete", "job": 1 });
            append(
                json!({ "record": "invoked", "t": time, "op": op, "connection": 1, "call": call }),
            );
            append(json!({ "record": "replied", "t": time, "op": op, "reply": { "say": reply } }));
        }
        let ack_times = AckTimes::from_history(file.path()).unwrap();
        assert_eq!(ack_times.count_during(&[10..20, 30..40]), 2);
    }

    #[test]
    fn a_stored_result_is_read_and_written_with_the_same_names() {
        let stored = json!({
            "instrument": "disks", "story": "power-cut", "seed": 1, "version": "", "at": 2, "seconds": 3.0,
            "outage_seconds": 0.0, "acknowledged": 4, "unknown": 5, "invariants": ["I1"], "verdict": "sound",
            "why": [], "kept": null, "figures": { "power_cuts": 1 },
            "faults": [{
                "fault": 31, "kind": "power-cut", "with": null, "seen": "", "nodes": [], "from": 0, "to": 1, "gap_ms": 0
            }]
        });
        let result: RunResult = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(
            (result.suite, result.verdict),
            (Suite::Disks, RunVerdict::Passed)
        );
        let written = serde_json::to_value(result).unwrap();
        for (name, value) in stored.as_object().unwrap() {
            assert_eq!(written.get(name), Some(value), "{name}");
        }
    }
}
