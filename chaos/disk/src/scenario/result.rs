//! The result of a disk scenario. It has the JSON format of a chaos run's result, plus the scenario's own measurements.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::PathBuf,
    process::Command,
};

use serde::Serialize;
use serde_json::{Map, Value};
use trellis_checker::history::{FaultStage, Nanos, Record, Reply};

/// The result of one run, stored as one line of JSON.
#[derive(Debug, Serialize)]
pub(super) struct RunResult {
    /// The test suite, which is always `disks`.
    pub(super) instrument: &'static str,
    /// The name of the scenario.
    pub(super) story: String,
    /// The seed with which to repeat the run.
    pub(super) seed: u64,
    /// The version of the server binary, followed by the Git commit of the source.
    pub(super) version: String,
    /// The start time, in seconds since the Unix epoch.
    pub(super) at: u64,
    /// The duration of the run.
    pub(super) seconds: f64,
    /// Always zero here. The field is required by the format of chaos results.
    pub(super) outage_seconds: f64,
    /// The number of operations that were acknowledged.
    pub(super) acknowledged: u64,
    /// The number of operations whose outcome the client never learned.
    pub(super) unknown: u64,
    /// The invariants that the checker verified.
    pub(super) invariants: Vec<String>,
    /// The faults that were injected.
    pub(super) faults: Vec<FaultRecord>,
    /// `sound` (passed), `broken` (the checker found a violation) or `rejected` (any other failure).
    pub(super) verdict: &'static str,
    /// The reasons why the run did not pass.
    pub(super) why: Vec<String>,
    /// The path of the history, if it unexpectedly failed the checker.
    pub(super) kept: Option<PathBuf>,
    /// The scenario's own measurements.
    pub(super) figures: Map<String, Value>,
}

/// One injected fault.
#[derive(Clone, Debug, Serialize)]
pub(super) struct FaultRecord {
    /// The fault's number in the fault report.
    pub(super) fault: u32,
    /// The name of the scenario.
    pub(super) kind: String,
    /// The concurrent fault. It is always `None`, because disk scenarios inject one fault at a time.
    pub(super) with: Option<String>,
    /// A description of the fault.
    pub(super) seen: String,
    /// The names of the affected nodes.
    pub(super) nodes: Vec<String>,
    /// When the fault began, on the history's clock. It is zero if there is no history.
    pub(super) from: Nanos,
    /// When the fault was healed, on the same clock as `from`. It equals `from` if no end was recorded.
    pub(super) to: Nanos,
    /// The longest time during the fault without an acknowledgement on the unaffected nodes, or on any node if all were
    /// affected. It is zero if there is no history.
    pub(super) gap_ms: u64,
}

/// Extracts the faults from a history, and computes the longest gap between acknowledgements during each.
pub(super) fn collect_faults(scenario: &str, records: &[Record]) -> Vec<FaultRecord> {
    let mut faults: Vec<FaultRecord> = Vec::new();
    let mut active: BTreeMap<Vec<String>, usize> = BTreeMap::new();
    let mut connection_nodes: HashMap<u64, &str> = HashMap::new();
    let mut op_connections: HashMap<u64, u64> = HashMap::new();
    let mut ack_times: BTreeMap<&str, Vec<Nanos>> = BTreeMap::new();
    for record in records {
        match record {
            Record::Nemesis {
                t,
                fault,
                what,
                nodes,
                stage: FaultStage::Begin,
                ..
            } => {
                active.insert(sorted(nodes), faults.len());
                faults.push(FaultRecord {
                    fault: *fault,
                    kind: scenario.to_owned(),
                    with: None,
                    seen: what.clone(),
                    nodes: nodes.clone(),
                    from: *t,
                    to: *t,
                    gap_ms: 0,
                });
            }
            Record::Nemesis {
                t,
                nodes,
                stage: FaultStage::End,
                ..
            } => {
                let active_index = active.remove(&sorted(nodes));
                if let Some(fault) = active_index.and_then(|index| faults.get_mut(index)) {
                    fault.to = *t;
                }
            }
            Record::Opened {
                connection, node, ..
            } => {
                connection_nodes.insert(*connection, node);
            }
            Record::Invoked { op, connection, .. } => {
                op_connections.insert(*op, *connection);
            }
            Record::Replied { t, op, reply } => {
                let node = op_connections
                    .remove(op)
                    .and_then(|connection_id| connection_nodes.get(&connection_id).copied());
                if let Some(node) = node
                    && !reply.is_refusal()
                    && *reply != Reply::InternalError
                {
                    ack_times.entry(node).or_default().push(*t);
                }
            }
            _ => {}
        }
    }
    for fault in &mut faults {
        let affected: BTreeSet<&str> = fault.nodes.iter().map(String::as_str).collect();
        let all_affected = ack_times.keys().all(|node| affected.contains(node));
        let mut times: Vec<Nanos> = ack_times
            .iter()
            .filter(|(node, _)| all_affected || !affected.contains(*node))
            .flat_map(|(_, times)| times)
            .copied()
            .filter(|t| (fault.from..=fault.to).contains(t))
            .collect();
        times.push(fault.to);
        times.sort_unstable();
        let mut previous = fault.from;
        let mut gap = 0;
        for t in times {
            gap = gap.max(t.saturating_sub(previous));
            previous = t;
        }
        fault.gap_ms = gap / 1_000_000;
    }
    faults
}

/// Returns the key that pairs a fault's start with its end, whose records may list the nodes in different orders.
fn sorted(nodes: &[String]) -> Vec<String> {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    nodes
}

/// Returns the short hash of `HEAD`, with a suffix if tracked files have uncommitted changes.
pub(super) fn git_commit() -> String {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    };
    let head = git(&["rev-parse", "--short", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    match git(&["status", "--porcelain", "--untracked-files=no"]) {
        Some(changes) if !changes.is_empty() => format!("{head}, changed"),
        _ => head,
    }
}
