//! The records of a history. Their serde names are the JSON format.

use serde::{Deserialize, Serialize};
use trellis_types::{JobId, Timestamp, TubeName};

use super::{
    Call, JobStats, Nanos, Reply, TubeStats,
    clocks::ClockEvent,
    managed::{Event, ManagedLoad},
};

/// The version of the history format that this crate writes and reads.
pub const VERSION: u32 = 1;

/// Takes the place of the node's name for a connection to `trellis proxy`.
pub const PROXY: &str = "proxy";

/// Takes the place of the node's name for a connection to a load balancer.
pub const BALANCER: &str = "haproxy";

/// One line of a history. The field `t` is the time of the event on the recording clock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "record")]
pub enum Record {
    /// The first record of a history.
    Header(Header),
    /// A client has connected.
    Opened {
        t: Nanos,
        /// The connection's ID, which is unique in the run.
        connection: u64,
        /// The number of the workload client.
        client: u32,
        /// The name of the node that the client connected to, [`PROXY`] or [`BALANCER`].
        node: String,
    },
    /// A connection was closed.
    Closed {
        /// When the client closed the connection or noticed that it was closed.
        t: Nanos,
        connection: u64,
        by: ClosedBy,
    },
    /// A client is about to send a request.
    Invoked {
        t: Nanos,
        /// The operation's ID, which is unique in the run.
        op: u64,
        connection: u64,
        call: Call,
    },
    /// A client has received the whole reply to a request.
    Replied { t: Nanos, op: u64, reply: Reply },
    /// A client will get no reply. The request may have taken effect, may do so later, or may
    /// never.
    Unknown {
        /// When the client gave up.
        t: Nanos,
        op: u64,
        /// The reason, such as `timeout` or `closed`.
        why: String,
    },
    /// A fault was injected or healed.
    Nemesis {
        t: Nanos,
        /// The fault's number in the fault report.
        fault: u32,
        /// A description of the fault.
        what: String,
        /// The names of the affected nodes.
        nodes: Vec<String>,
        stage: FaultStage,
        /// Whether the fault verifiably took effect, for example because the process ended or
        /// packets were dropped.
        effect: bool,
    },
    /// A node's process was started or killed, or its disk failed.
    Node {
        t: Nanos,
        node: String,
        event: NodeEvent,
    },
    /// A node reported its status.
    Sample {
        /// When the response arrived.
        t: Nanos,
        node: String,
        /// The node's applied index.
        applied: u64,
        /// The cluster time at that index, in milliseconds. If the two are read separately, they
        /// must be at most [`TimeBounds::late_ms`] apart.
        now: Option<Timestamp>,
        /// A digest of the node's state.
        digest: Option<String>,
        /// The applied index at which the digest was computed.
        digest_at: Option<u64>,
        /// Whether the node passed its readiness probe.
        #[serde(default)]
        ready: Option<bool>,
        /// Whether the node considered itself the leader.
        #[serde(default)]
        leads: Option<bool>,
    },
    /// The drain phase: after the faults have ended, the clients process all remaining jobs.
    Liveness {
        /// When the phase began.
        t: Nanos,
        /// When the phase ended.
        ended: Nanos,
        /// Whether all jobs were processed within the time limit.
        drained: bool,
        /// A description of what remained.
        left: String,
    },
    /// A node's jobs and tubes at the end of the run.
    Final(FinalState),
    /// An event of the managed workload.
    Managed {
        t: Nanos,
        /// The number of the scenario that the event belongs to.
        scenario: u32,
        event: Event,
    },
    /// An event of a run with clock faults.
    Clock { t: Nanos, event: ClockEvent },
}

/// Describes a run, and sets the tolerances and requirements for checking it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The format version, which must equal [`VERSION`].
    pub version: u32,
    /// The test suite that recorded the history, such as `sim` or `chaos`.
    #[serde(rename = "instrument")]
    pub suite: String,
    /// The seed from which the run was generated.
    pub seed: u64,
    /// The Git commit that was tested, or an empty string.
    pub commit: String,
    /// The name of the workload's profile.
    pub profile: String,
    pub bounds: TimeBounds,
    /// The minimum activity without which the run is inconclusive.
    #[serde(rename = "demands")]
    pub requirements: Requirements,
    /// Whether the nodes ran with `reads = "local"`. Reads may then be stale, so the
    /// linearizability search ignores them.
    pub local_reads: bool,
    /// The groups of a sharded cluster, indexed by group ID. It is empty without sharding.
    #[serde(default)]
    pub groups: Vec<GroupLayout>,
    /// The tubes of the probe clients, if the workload has any.
    #[serde(default, rename = "errands")]
    pub probe_tubes: Option<ProbeTubes>,
    /// The parameters of the managed workload, if the run has one.
    #[serde(default)]
    pub managed: Option<ManagedLoad>,
    /// Set if the run requires progress during faults. Each fault must then name all nodes that it
    /// affects, and samples must include readiness.
    #[serde(default)]
    pub progress: Option<Progress>,
}

/// The parameters of I22 and I23.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The initial voters of all groups.
    pub members: Vec<String>,
    /// How long a write may take on a healthy cluster. It must be well below the delay that a
    /// lasting fault causes.
    pub latency_ms: u64,
    /// How long after the end of a scheduled fault its node counts as healthy again. The node needs
    /// this time to restart or reconnect, and to catch up.
    #[serde(default)]
    pub recovery_ms: u64,
}

/// The tubes of the probe clients, each of which repeats one simple pattern to test a guarantee of
/// sharded clusters. Ordinary workload clients do not put into or watch these tubes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeTubes {
    /// A single client blocks in long reserves on all of these tubes.
    pub waited: Vec<TubeName>,
    /// Two clients block in reserves on these tubes, which a fault may move to another group.
    pub moving: Vec<TubeName>,
    /// The watch lists of two polling clients. Each keeps a job in the first tube of its list, so
    /// its reserves should not time out.
    #[serde(rename = "doubted")]
    pub polled: [Vec<TubeName>; 2],
    /// Slow workers keep the jobs of these tubes reserved for a while before deleting them.
    pub kept: Vec<TubeName>,
}

impl ProbeTubes {
    pub fn tubes(&self) -> impl Iterator<Item = &TubeName> {
        let single = [&self.waited, &self.moving, &self.kept];
        single.into_iter().chain(&self.polled).flatten()
    }
}

/// The nodes and tubes of one group in a sharded cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLayout {
    /// The group's initial members.
    pub nodes: Vec<String>,
    /// The nodes that may join the group during the run.
    pub others: Vec<String>,
    /// The tubes that the group owned at some time. A tube that was moved appears in several
    /// groups.
    pub tubes: Vec<TubeName>,
}

/// The checker's tolerances for timing. A correct cluster on a busy machine must stay within them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBounds {
    /// How early a timer may fire. This covers clock drift and rounding and, if all nodes may start
    /// together, the error with which they measure their downtime.
    pub early_ms: u64,
    /// How long after its deadline a reply may still show a timer as pending. This covers a tick
    /// and a change of leader. The time for which the log was stalled is added to it.
    pub late_ms: u64,
    /// The node lease: how long an unreachable node keeps its sessions.
    pub lease_ms: u64,
}

/// The minimum activity of a run. A run that falls short cannot pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirements {
    /// The minimum number of acknowledged operations.
    pub acknowledged: u64,
    /// The minimum number of faults that verifiably took effect.
    pub faults: u64,
    /// The minimum number of nodes that report their final state.
    pub finals: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClosedBy {
    /// The client closed the connection normally, with no request outstanding.
    Client,
    /// The client closed the connection because a reply did not arrive in time.
    #[serde(rename = "impatience")]
    Timeout,
    /// The server or the network closed the connection.
    Server,
}

/// Whether a [`Record::Nemesis`] marks the start of a fault, its end, or an instantaneous fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultStage {
    Begin,
    End,
    Once,
}

/// A change in the condition of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeEvent {
    Started,
    /// The process has ended.
    Killed,
    /// From now on, the node's writes and syncs fail.
    DiskFailed,
    /// The node has just been started as the survivor of `trellis recover`.
    Recovered,
}

/// The jobs and tubes that one node reports through its beanstalkd port at the end of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FinalState {
    /// When the client began to read the state.
    pub t: Nanos,
    /// When the client finished reading the state.
    pub ended: Nanos,
    pub node: String,
    /// The node's applied index, or 0 if it was not read. The checker does not use it.
    pub applied: u64,
    /// The digest of the node's state, if it was read.
    pub digest: Option<String>,
    /// The applied index at which the digest was computed.
    pub digest_at: Option<u64>,
    /// The highest job ID that was queried in its group. An ID of that group up to this one that is
    /// missing from `jobs` does not exist.
    pub up_to: JobId,
    /// Like `up_to`, for each of the other groups.
    #[serde(default)]
    pub others_up_to: Vec<JobId>,
    /// The jobs that exist, except in managed queues.
    pub jobs: Vec<FinalJob>,
    /// The tubes that exist, except managed queues.
    pub tubes: Vec<FinalTube>,
    /// The `total-jobs` counter of the whole cluster.
    pub total_jobs: Option<u64>,
}

/// The statistics of a job in a final state.
pub type FinalJob = JobStats;

/// The statistics of a tube in a final state.
pub type FinalTube = TubeStats;

impl Header {
    /// Returns a header with time bounds that suit a test of real processes.
    pub fn for_processes(
        suite: &str,
        seed: u64,
        profile: &str,
        requirements: Requirements,
    ) -> Self {
        Self {
            version: VERSION,
            suite: suite.to_owned(),
            seed,
            commit: String::new(),
            profile: profile.to_owned(),
            // Nodes that start together measure their downtime from clock checkpoints. On a busy
            // machine, those can be inaccurate or out of date.
            bounds: TimeBounds {
                early_ms: 1_000,
                ..TimeBounds::default()
            },
            requirements,
            local_reads: false,
            groups: Vec::new(),
            probe_tubes: None,
            managed: None,
            progress: None,
        }
    }
}

impl Default for TimeBounds {
    /// Returns bounds that suit real processes on a busy machine.
    fn default() -> Self {
        Self {
            early_ms: 150,
            late_ms: 5_000,
            lease_ms: 10_000,
        }
    }
}

impl FinalState {
    /// Whether `job` is in the range of IDs that were queried.
    pub fn covers(&self, job: JobId) -> bool {
        let mut last = [self.up_to].into_iter().chain(self.others_up_to.clone());
        last.any(|last| last.group() == job.group() && job <= last)
    }

    pub fn tube(&self, name: &TubeName) -> Option<&FinalTube> {
        self.tubes.iter().find(|tube| tube.tube == *name)
    }
}
