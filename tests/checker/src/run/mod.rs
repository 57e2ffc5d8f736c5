//! A [`Run`] is an assembled history. It answers the checks' questions about faults and sessions.

mod assemble;
mod periods;

use std::collections::{BTreeMap, HashMap};

use trellis_types::{GroupId, Seconds};

use crate::groups::GroupMap;
use crate::history::{Call, FinalState, Header, Nanos, NodeEvent, PROXY, SECOND, managed::Event};
use crate::operation::{Connection, Operation};
use crate::stalls::{GroupStalls, LogStalls};

pub use assemble::HistoryError;
pub(crate) use periods::Period;

/// The numbers of the faults that stop a node with `SIGTERM`: a single drain and a rolling restart.
/// The simulation also records a leadership transfer as number 8.
const DRAIN_FAULTS: [u32; 2] = [8, 43];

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
    pub(crate) groups: GroupMap,
    stalls: BTreeMap<GroupId, LogStalls>,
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

#[derive(Clone, Debug)]
struct Fault {
    /// The fault's number in the fault report, or 0 for the downtime of a node.
    number: u32,
    from: Nanos,
    to: Nanos,
    /// The names of the affected nodes.
    nodes: Vec<String>,
    /// The groups of the affected nodes.
    groups: Vec<GroupId>,
}

impl Run {
    fn node_lease(&self) -> Nanos {
        self.header.bounds.lease_ms.saturating_mul(1_000_000)
    }

    /// Whether no fault was active in this period, and the cluster had had time to recover from
    /// earlier ones.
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
            .any(|fault| numbers.contains(&fault.number) && fault.from <= to && from <= fault.to)
    }

    /// Returns the earliest time at which this session may have ended in one of `groups`.
    pub(crate) fn earliest_end(&self, session: u64, groups: &[GroupId]) -> Nanos {
        let Some(connection) = self.connections.get(&session) else {
            return 0;
        };
        let end_in = |group| connection.alive_until.get(group).copied().unwrap_or(0);
        groups.iter().map(end_in).min().unwrap_or(0)
    }

    /// Whether one of `groups` may have ended this session by `to`, so that its reservations are
    /// orphaned.
    pub(crate) fn may_be_orphaned(
        &self,
        session: u64,
        groups: &[GroupId],
        from: Nanos,
        to: Nanos,
    ) -> bool {
        self.earliest_end(session, groups) <= to && !self.is_fault_free(from, to)
    }

    /// Whether the proxy may have been moving this session to another node in this period. Its
    /// reservations are orphaned meanwhile, so a TTR that expires is not counted as a timeout.
    pub(crate) fn may_be_moving(&self, session: u64, from: Nanos, to: Nanos) -> bool {
        let connection = self.connections.get(&session);
        connection.is_some_and(|connection| connection.node == PROXY)
            && !self.is_fault_free(from, to)
    }

    /// Whether the session `taker` may take over a reservation of `holder` in this period
    /// (design 7.10).
    ///
    /// If the holder's session is still alive, its node must have been suspended. That takes a
    /// fault and, without sharding, rules out a takeover by a session of the same node. Two clients
    /// of the proxy may be on different nodes.
    pub(crate) fn may_take_over(
        &self,
        holder: u64,
        taker: u64,
        groups: &[GroupId],
        from: Nanos,
        to: Nanos,
    ) -> bool {
        let node_of = |session| {
            self.connections
                .get(&session)
                .map(|connection| &connection.node)
        };
        let may_be_on_other_node = node_of(holder) != node_of(taker)
            || node_of(holder).is_some_and(|node| node == PROXY)
            || self.groups.is_sharded();
        self.may_be_orphaned(holder, groups, from, to)
            || (may_be_on_other_node && !is_fault_free(self.faults.iter(), 0, from, to))
    }

    /// Returns the log stalls of `groups`.
    pub(crate) fn stalls_of(&self, groups: &[GroupId]) -> GroupStalls<'_> {
        let stalls = groups.iter().filter_map(|group| self.stalls.get(group));
        GroupStalls(stalls.collect())
    }

    /// Whether the checker takes a `TIMED_OUT` reply to this reserve as proof that no job was
    /// ready.
    ///
    /// It does for a poll (a timeout of zero), and for a reserve across groups, which polls again
    /// before it times out. Any other reserve counts only with `strict_reserve_timeouts` and in the
    /// absence of faults. That is more lenient than the cluster, which postpones the timeout of a
    /// suspended node's reserve while a job is ready (ADR 0004). During a drain the reply proves
    /// nothing, because a draining node delivers no jobs.
    pub fn timeout_proves_empty(&self, op: &Operation) -> bool {
        if self.is_during_node_drain(op) {
            return false;
        }
        let is_poll = matches!(
            op.call,
            Call::Reserve {
                timeout: Some(Seconds(0)),
                ..
            }
        );
        let spans_groups =
            matches!(&op.call, Call::Reserve { tubes, .. } if self.groups.spans_groups(tubes));
        is_poll
            || spans_groups
            || (self.header.bounds.strict_reserve_timeouts
                && self.is_fault_free(op.invoked_at, op.completed_at))
    }

    /// Whether one of the [`DRAIN_FAULTS`] was active on any node during this operation.
    pub(crate) fn is_during_node_drain(&self, op: &Operation) -> bool {
        self.had_fault(&DRAIN_FAULTS, op.invoked_at, op.completed_at)
    }

    /// Whether `op` involved only the group of the node that received it.
    pub(crate) fn is_group_local(&self, op: &Operation) -> bool {
        if !self.groups.is_sharded() {
            return true;
        }
        let node_group = self.groups.group_of(self.client_and_node(op).1);
        let mut involved = match &op.call {
            // A reserve involves the owners of all watched tubes, whichever job it got.
            Call::Reserve { tubes, .. } => {
                let owners = tubes.iter().flat_map(|tube| self.groups.owners(tube));
                owners.copied().collect()
            }
            _ => self.groups.involved(op),
        }
        .into_iter();
        involved.all(|group| Some(group) == node_group)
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

fn is_fault_free<'a>(
    mut faults: impl Iterator<Item = &'a Fault>,
    lease: Nanos,
    from: Nanos,
    to: Nanos,
) -> bool {
    // After a fault ends, the node lease may still have to expire, and a leader may have to be
    // elected.
    let recovery_time = lease.saturating_add(5 * SECOND);
    faults.all(|fault| fault.to.saturating_add(recovery_time) < from || fault.from > to)
}
