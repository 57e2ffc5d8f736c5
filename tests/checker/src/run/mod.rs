//! A [`Run`] is an assembled history. It answers the checks' questions about faults and sessions.

mod assemble;
mod exposure;
mod fault;
mod outages;
mod periods;
mod planned;
mod sessions;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
};

use trellis_types::{GroupId, TubeName};

use crate::groups::GroupMap;
use crate::history::{
    Call, FinalState, Header, MILLI, Nanos, NodeEvent, Reply, SECOND, clocks::ClockEvent,
    managed::Event,
};
use crate::operation::{Connection, Operation};
use crate::stalls::{GroupStalls, LogStalls};
use crate::workload::schedule::SCHEDULE;

pub use assemble::HistoryError;
use fault::{Exposure, Fault};
pub(crate) use periods::Period;
pub(crate) use planned::{Disturbance, DisturbanceKind};

/// The numbers of the faults that drain their nodes: `SIGTERM`, a change of members, a rolling
/// restart, an upgrade and a removal.
const DRAIN_FAULTS: [u32; 5] = [8, 40, 43, 44, 68];

/// The fault that replaces the cluster by one restored from a backup. It ends all deliveries.
pub(crate) const RESTORE: u32 = 47;

/// A step of a wall clock. Not even a managed queue may notice it.
const CLOCK_STEP: u32 = 23;

/// A complete history, with each request joined to its outcome.
#[derive(Debug)]
pub struct Run {
    pub header: Header,
    /// The operations in order of invocation.
    pub ops: Vec<Operation>,
    /// The client connections by ID.
    pub connections: HashMap<u64, Connection>,
    /// The intervals in which an injected fault was active or a node was down.
    faults: Vec<Fault>,
    exposures: Vec<Exposure>,
    /// Process starts, kills and disk failures with the node's name, in order of time.
    pub node_events: Vec<(Nanos, String, NodeEvent)>,
    /// The status samples of all nodes, in order of time.
    pub samples: Vec<Sample>,
    /// The last phase of the run, if it was recorded.
    pub drain_phase: Option<DrainPhase>,
    /// The jobs and tubes that nodes reported at the end of the run.
    pub final_states: Vec<FinalState>,
    /// The number of injected faults that verifiably took effect.
    pub faults_in_effect: u64,
    /// The events of the managed workload, by scenario.
    pub(crate) scenarios: BTreeMap<u32, Vec<(Nanos, Event)>>,
    /// The events of a run with clock faults, in order of time.
    pub(crate) clock_events: Vec<(Nanos, ClockEvent)>,
    pub(crate) groups: GroupMap,
    stalls: BTreeMap<GroupId, LogStalls>,
    /// The intervals in which a group may have had an outage that extends reservations.
    possible_outages: Vec<(GroupId, Range<Nanos>)>,
}

/// A node's status at one time. See [`Record::Sample`](crate::history::Record::Sample).
#[derive(Clone, Debug)]
#[allow(missing_docs)] // described by the record
pub struct Sample {
    pub time: Nanos,
    pub node: String,
    pub applied_index: u64,
    pub cluster_time: Option<u64>,
    pub digest: Option<String>,
    pub digest_index: Option<u64>,
    pub ready: Option<bool>,
    pub leads: Option<bool>,
}

/// The last phase of a run, in which the faults are over and all remaining jobs must be processed.
/// See [`Record::Liveness`](crate::history::Record::Liveness).
#[derive(Clone, Debug)]
#[allow(missing_docs)] // described by the record
pub struct DrainPhase {
    pub started_at: Nanos,
    pub ended_at: Nanos,
    pub drained: bool,
    pub remainder: String,
}

impl Run {
    pub(crate) fn node_lease(&self) -> Nanos {
        self.header.bounds.lease_ms.saturating_mul(MILLI)
    }

    /// Whether the nodes competed for a machine's CPU and disk, unlike those of the simulation.
    pub(crate) fn has_real_processes(&self) -> bool {
        self.header.suite != "sim"
    }

    /// How early a timer may fire.
    pub(crate) fn early(&self) -> Nanos {
        self.header.bounds.early_ms.saturating_mul(MILLI)
    }

    /// How late a timer may fire, in addition to stalls of the log.
    pub(crate) fn late(&self) -> Nanos {
        self.header.bounds.late_ms.saturating_mul(MILLI)
    }

    /// Whether no fault was active in this period, and the cluster had had time to recover from
    /// earlier ones. This is for the rules that concern the whole cluster, such as ADR 0015.
    pub fn is_fault_free(&self, from: Nanos, to: Nanos) -> bool {
        is_fault_free(self.faults.iter(), self.node_lease(), from, to)
    }

    /// Like [`Self::is_fault_free`], but considers only the faults that name a node of `group`.
    pub(crate) fn is_fault_free_in(&self, group: GroupId, from: Nanos, to: Nanos) -> bool {
        let group_faults = self.faults.iter();
        let group_faults = group_faults.filter(|fault| fault.groups.contains(&group));
        is_fault_free(group_faults, self.node_lease(), from, to)
    }

    /// Whether a fault with one of these numbers was in effect at some time in this period.
    pub(crate) fn had_fault(&self, numbers: &[u32], from: Nanos, to: Nanos) -> bool {
        self.faults
            .iter()
            .any(|fault| numbers.contains(&fault.number) && fault.overlaps(from, to))
    }

    /// Returns the log stalls of `groups`.
    pub(crate) fn stalls_of(&self, groups: &[GroupId]) -> GroupStalls<'_> {
        let stalls = groups.iter().filter_map(|group| self.stalls.get(group));
        GroupStalls(stalls.collect())
    }

    /// Whether the tube certainly exists for the whole pause that `op` requests. A client of each
    /// node watches it, and an empty tube without references is removed with its pause.
    pub(crate) fn keeps_pause(&self, op: &Operation) -> bool {
        let Call::PauseTube { tube, delay } = &op.call else {
            return false;
        };
        let end = op.invoked_at.saturating_add(Nanos::from(delay.0) * SECOND);
        op.reply().is_some()
            && (self.has_unexposed_node(self.groups.owners(tube), op.invoked_at, end)
                || self.has_job_throughout(tube, op.invoked_at, end))
    }

    /// Whether a job was put into `tube` before this period, and no client tried to delete it
    /// before the end of the period.
    fn has_job_throughout(&self, tube: &TubeName, from: Nanos, to: Nanos) -> bool {
        let mut jobs = BTreeSet::new();
        let mut deleted = BTreeSet::new();
        for op in &self.ops {
            match (&op.call, op.reply()) {
                (Call::Put { tube: target, .. }, Some(Reply::Inserted { job }))
                    if target == tube && op.completed_at < from =>
                {
                    jobs.insert(*job);
                }
                (Call::Delete { job }, _) if op.invoked_at <= to => {
                    deleted.insert(*job);
                }
                _ => {}
            }
        }
        !jobs.is_subset(&deleted)
    }

    /// Whether `op` involved only the group of the node that received it.
    pub(crate) fn is_group_local(&self, op: &Operation) -> bool {
        if !self.groups.is_sharded() {
            return true;
        }
        let node_group = self.groups.group_of(self.client_and_node(op).1);
        self.groups_of_tubes_and_jobs(op)
            .into_iter()
            .all(|group| Some(group) == node_group)
    }

    /// Returns the groups on which `op` depends, including that of its node. That may be any group
    /// behind a proxy or load balancer.
    pub(crate) fn groups_needed_by(&self, op: &Operation) -> Vec<GroupId> {
        let node_group = self.groups.group_of(self.client_and_node(op).1);
        let is_direct = self.connections[&op.connection].direct_node().is_some();
        // A reserve also asks the groups in which the client has jobs.
        match node_group {
            Some(group) if is_direct && !op.has_jobs => {
                [self.groups_of_tubes_and_jobs(op), vec![group]].concat()
            }
            _ => self.groups.all().to_vec(),
        }
    }

    fn groups_of_tubes_and_jobs(&self, op: &Operation) -> Vec<GroupId> {
        match &op.call {
            // A reserve involves the owners of all watched tubes, whichever job it got.
            Call::Reserve { tubes, .. } => {
                let owners = tubes.iter().flat_map(|tube| self.groups.owners(tube));
                owners.copied().collect()
            }
            _ => self.groups.involved(op),
        }
    }

    /// Returns the number of the client that sent `op`, and the name of the node that received it.
    pub fn client_and_node(&self, op: &Operation) -> (u32, &str) {
        self.connections
            .get(&op.connection)
            .map_or((0, "?"), |connection| {
                (connection.client, connection.node.as_str())
            })
    }

    /// The time of the first request. Findings show times relative to it.
    pub fn start_time(&self) -> Nanos {
        self.ops.first().map_or(0, |op| op.invoked_at)
    }

    pub fn acknowledged_count(&self) -> u64 {
        self.ops.iter().filter(|op| op.is_acknowledged()).count() as u64
    }
}

/// After a fault ends, the node lease may still have to expire, and a leader may have to be
/// elected.
fn recovery_time(lease: Nanos) -> Nanos {
    lease.saturating_add(5 * SECOND)
}

fn is_fault_free<'a>(
    mut faults: impl Iterator<Item = &'a Fault>,
    lease: Nanos,
    from: Nanos,
    to: Nanos,
) -> bool {
    faults.all(|fault| {
        [CLOCK_STEP, SCHEDULE].contains(&fault.number)
            || !fault.overlaps(from.saturating_sub(recovery_time(lease)), to)
    })
}
