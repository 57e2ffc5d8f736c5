use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use trellis_checker::{
    Verdict, check,
    history::{self, FaultStage, Header, NodeEvent, Requirements},
};
use trellis_testkit::recording::{NodeAddress, Recording};

use super::{
    cluster::{Cluster, NODES},
    result::{self, FaultRecord},
};

/// How long a story's load may take to get so many answers more.
const REPLIES_TIMEOUT: Duration = Duration::from_secs(60);

/// A recorded load on a cluster, and the checker's word on it at the end.
pub(super) struct Workload {
    history_path: PathBuf,
    recording: Recording,
    started_at: Instant,
    scenario: String,
}

/// What came of it.
pub(super) struct CheckedHistory {
    pub(super) verdict: Verdict,
    /// Operations acknowledged in a second, while the load ran.
    pub(super) rate: f64,
    /// What was broken, and what clients saw of it.
    pub(super) faults: Vec<FaultRecord>,
    /// Where the history is, if it is not sound.
    pub(super) kept_history: Option<PathBuf>,
}

impl Workload {
    /// Starts the load.
    pub(super) fn start(
        cluster: &Cluster,
        scenario: &str,
        seed: u64,
        profile: &str,
        faults_min: u64,
    ) -> Result<Self> {
        let nodes = (0..NODES)
            .map(|node| NodeAddress {
                name: Cluster::name(node),
                clients: cluster.client_address(node),
                admin: Some(cluster.admin_address(node)),
            })
            .collect();
        let file_name = format!(
            "trellis-disk-{scenario}-{seed}-{}.jsonl",
            std::process::id()
        );
        let history_path = std::env::temp_dir().join(file_name);
        let requirements = Requirements {
            acknowledged: 200,
            faults: faults_min,
            finals: NODES as u64,
        };
        let header = Header::for_processes("disks", seed, profile, requirements);
        Ok(Self {
            recording: Recording::start(&history_path, header, nodes)?,
            history_path,
            started_at: Instant::now(),
            scenario: scenario.to_owned(),
        })
    }

    /// Something is broken, and was seen to be.
    pub(super) fn record_fault_start(&self, fault: u32, description: &str, nodes: &[usize]) {
        self.record_fault(fault, description, nodes, FaultStage::Begin);
    }

    /// It is mended.
    pub(super) fn record_fault_end(&self, fault: u32, description: &str, nodes: &[usize]) {
        self.record_fault(fault, description, nodes, FaultStage::End);
    }

    fn record_fault(&self, fault: u32, description: &str, nodes: &[usize], stage: FaultStage) {
        let names: Vec<String> = nodes.iter().map(|node| Cluster::name(*node)).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        self.recording
            .record_nemesis(fault, description, &names, stage, true);
    }

    /// A node's process or disk changed.
    pub(super) fn record_node_event(&self, node: usize, event: NodeEvent) {
        self.recording
            .record_node_event(&Cluster::name(node), event);
    }

    /// Waits until clients heard so many more answers; how long that took.
    pub(super) fn wait_for_replies(&self, cluster: &Cluster, count: u64) -> Result<Duration> {
        let start = Instant::now();
        let target = self.recording.reply_count() + count;
        while self.recording.reply_count() < target {
            if start.elapsed() > REPLIES_TIMEOUT {
                bail!(
                    "{} of {target} answers within {REPLIES_TIMEOUT:?}\n{}",
                    self.recording.reply_count(),
                    cluster.log_tails()
                );
            }
            thread::sleep(Duration::from_millis(5));
        }
        Ok(start.elapsed())
    }

    /// Ends the load, lets everything drain, and asks the checker.
    pub(super) fn finish_and_check(mut self, cluster: &Cluster) -> Result<CheckedHistory> {
        let replies = self.recording.reply_count();
        let duration = self.started_at.elapsed();
        if let Err(error) = self.recording.drain_and_finish() {
            bail!("{error}\n{}", cluster.log_tails());
        }
        let records = history::read_file(&self.history_path)?;
        let faults = result::collect_faults(&self.scenario, &records);
        let verdict = check(records).context("the history can't be read")?;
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
