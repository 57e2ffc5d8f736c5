//! Runs the recorded workload of a disk scenario and checks its history.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use trellis_checker::{
    Verdict, check,
    history::{self, FaultStage, Header, NodeEvent, Record, Requirements},
};
use trellis_testkit::recording::Recording;

use crate::{
    cluster::{Cluster, INITIAL_MEMBERS, node_name},
    result::{AckTimes, FaultRecord},
};

/// How long [`Workload::wait_for_replies`] waits.
const REPLIES_TIMEOUT: Duration = Duration::from_secs(60);

/// Clients that run against the cluster and record a history, to which the scenario adds its
/// faults.
pub(super) struct Workload {
    history_path: PathBuf,
    recording: Recording,
    started_at: Instant,
    scenario: String,
}

/// The result of running the checker on a finished workload.
pub(super) struct CheckedHistory {
    pub(super) verdict: Verdict,
    /// The number of replies per second while the workload ran.
    pub(super) rate: f64,
    /// The faults in the history, with the gaps that clients observed.
    pub(super) faults: Vec<FaultRecord>,
    /// The path of the history, which is kept only if it did not pass the checker.
    pub(super) kept_history: Option<PathBuf>,
}

impl Workload {
    /// Starts the clients. The history is inconclusive unless it contains at least `faults_min`
    /// faults.
    pub(super) fn start(
        cluster: &Cluster,
        scenario: &str,
        seed: u64,
        profile: &str,
        faults_min: u64,
    ) -> Result<Self> {
        let file_name = format!(
            "trellis-disk-{scenario}-{seed}-{}.jsonl",
            std::process::id()
        );
        let history_path = std::env::temp_dir().join(file_name);
        let requirements = Requirements {
            acknowledged: 200,
            faults: faults_min,
            finals: INITIAL_MEMBERS as u64,
        };
        let header = Header::for_processes("disks", seed, profile, requirements);
        Ok(Self {
            recording: Recording::start(&history_path, header, cluster.addresses())?,
            history_path,
            started_at: Instant::now(),
            scenario: scenario.to_owned(),
        })
    }

    /// Records that a fault has taken effect. `fault` is its number in the fault report.
    pub(super) fn record_fault_start(&self, fault: u32, description: &str, nodes: &[usize]) {
        self.record_fault(fault, description, nodes, FaultStage::Begin);
    }

    /// Records that the fault on these nodes has been healed.
    pub(super) fn record_fault_end(&self, fault: u32, description: &str, nodes: &[usize]) {
        self.record_fault(fault, description, nodes, FaultStage::End);
    }

    fn record_fault(&self, fault: u32, description: &str, nodes: &[usize], stage: FaultStage) {
        let names: Vec<String> = nodes.iter().map(|node| node_name(*node)).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.recording
            .record_nemesis(fault, description, &names, stage, true);
    }

    /// Records that a node has started or exited, or that its disk has failed.
    pub(super) fn record_node_event(&self, node: usize, event: NodeEvent) {
        self.recording.record_node_event(&node_name(node), event);
    }

    /// Waits until the clients have received `count` more replies, and returns the time that took.
    pub(super) fn wait_for_replies(&self, cluster: &Cluster, count: u64) -> Result<Duration> {
        let start = Instant::now();
        let target = self.recording.reply_count() + count;
        while self.recording.reply_count() < target {
            if start.elapsed() > REPLIES_TIMEOUT {
                bail!(
                    "{} of {target} replies within {REPLIES_TIMEOUT:?}\n{}",
                    self.recording.reply_count(),
                    cluster.log_tails()
                );
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(start.elapsed())
    }

    /// Stops the clients, drains the remaining jobs, and runs the checker on the history.
    pub(super) fn finish_and_check(mut self, cluster: &Cluster) -> Result<CheckedHistory> {
        let replies = self.recording.reply_count();
        let duration = self.started_at.elapsed();
        if let Err(error) = self.recording.drain_and_finish() {
            bail!("{error}\n{}", cluster.log_tails());
        }
        let records = history::read_file(&self.history_path)?;
        let mut faults = collect_faults(&self.scenario, &records);
        AckTimes::from_history(&self.history_path)?.set_gaps(&mut faults);
        let verdict = check(records).context("cannot read the history")?;
        let kept_history = if verdict.passed() {
            fs::remove_file(&self.history_path)?;
            None
        } else {
            Some(self.history_path.clone())
        };
        Ok(CheckedHistory {
            verdict,
            rate: replies as f64 / duration.as_secs_f64(),
            faults,
            kept_history,
        })
    }
}

/// Extracts the faults from a history. A fault without a recorded end lasts no time.
fn collect_faults(scenario: &str, records: &[Record]) -> Vec<FaultRecord> {
    let mut faults: Vec<FaultRecord> = Vec::new();
    let mut active: BTreeMap<Vec<String>, usize> = BTreeMap::new();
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
                    paired_with: None,
                    observation: what.clone(),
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
            _ => {}
        }
    }
    faults
}

/// Returns the key that pairs a fault's start with its end, whose records may list the nodes in
/// different orders.
fn sorted(nodes: &[String]) -> Vec<String> {
    let mut nodes = nodes.to_vec();
    nodes.sort();
    nodes
}
