//! What came of a story: one line of JSON in the form of the other chaos stories, with figures of its own beside.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::PathBuf,
    process::Command,
};

use serde::Serialize;
use serde_json::{Map, Value};
use trellis_checker::history::{FaultStage, Nanos, Record, Reply};

/// The line.
#[derive(Debug, Serialize)]
pub(super) struct RunResult {
    /// `disks`.
    pub(super) instrument: &'static str,
    /// Which story.
    pub(super) story: String,
    /// What replays it.
    pub(super) seed: u64,
    /// The version of the binary, and the commit of the source.
    pub(super) version: String,
    /// When it began, seconds since 1970.
    pub(super) at: u64,
    /// How long it took, in seconds.
    pub(super) seconds: f64,
    /// Of these, in how many nobody could be served by intent.
    pub(super) outage_seconds: f64,
    /// Operations that were acknowledged.
    pub(super) acknowledged: u64,
    /// Operations whose outcome stayed unknown.
    pub(super) unknown: u64,
    /// Invariants that were decided.
    pub(super) invariants: Vec<String>,
    /// Each thing that was broken.
    pub(super) faults: Vec<FaultRecord>,
    /// `sound`, `broken` or `rejected`.
    pub(super) verdict: &'static str,
    /// Why, if it is not sound.
    pub(super) why: Vec<String>,
    /// Where the history is, if it is not sound.
    pub(super) kept: Option<PathBuf>,
    /// What was seen besides.
    pub(super) figures: Map<String, Value>,
}

/// One thing that was broken.
#[derive(Clone, Debug, Serialize)]
pub(super) struct FaultRecord {
    /// Its number in the list of faults.
    pub(super) fault: u32,
    /// The story.
    pub(super) kind: String,
    /// Nothing else was broken meanwhile.
    pub(super) with: Option<String>,
    /// What was done.
    pub(super) seen: String,
    /// The nodes concerned.
    pub(super) nodes: Vec<String>,
    /// When it began and was mended, on the run's clock.
    pub(super) from: Nanos,
    /// As `from`.
    pub(super) to: Nanos,
    /// The longest time meanwhile in which no client of the other nodes (of any node, if all were concerned) was
    /// acknowledged anything, in milliseconds.
    pub(super) gap_ms: u64,
}

/// The faults of a history, with the gaps that clients saw.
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

/// Nodes may be named in another order when they are mended.
fn sorted(nodes: &[String]) -> Vec<String> {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    nodes
}

/// What of the source this is.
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
