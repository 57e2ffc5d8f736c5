//! Assembles the records of a history into a [`Run`], and answers questions about its faults and sessions.

use std::collections::{BTreeMap, HashMap};

use trellis_types::{GroupId, Seconds};

use crate::groups::GroupMap;
use crate::history::{
    Call, ClosedBy, FaultStage, FinalState, Header, Nanos, NodeEvent, Record, Reply, SECOND,
    VERSION, managed::Event,
};
use crate::stalls::{GroupStalls, LogStalls};

/// The numbers of the faults that stop a node with `SIGTERM`: a single drain and a rolling restart.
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

/// A client request and its outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// The ID from the history, which is unique in the run.
    pub id: u64,
    /// The ID of the connection that sent the request.
    pub connection: u64,
    pub invoked_at: Nanos,
    /// When the reply arrived or the client gave up. `Nanos::MAX` if the history ends first.
    pub completed_at: Nanos,
    pub call: Call,
    pub outcome: Outcome,
}

/// What the client learned about its request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Replied(Reply),
    /// No reply arrived, for the given reason. The request may have taken effect, may do so later, or may never.
    Unknown(String),
}

/// A client connection, which corresponds to one session of the cluster.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The number of the workload client that opened the connection.
    pub client: u32,
    /// The name of the node that the client connected to.
    pub node: String,
    pub opened_at: Nanos,
    /// When and by whom the connection was closed, if it was.
    pub closed: Option<(Nanos, ClosedBy)>,
    /// The connection's session cannot have ended before this time.
    pub alive_until: Nanos,
}

/// A node's status at one time. See [`Record::Sample`].
#[derive(Clone, Debug)]
#[allow(missing_docs)] // described by the record
pub struct Sample {
    pub time: Nanos,
    pub node: String,
    pub applied_index: u64,
    pub cluster_time: Option<u64>,
    pub digest: Option<String>,
    pub digest_index: Option<u64>,
}

/// The last phase of a run, in which the faults are over and all remaining jobs must be processed. See
/// [`Record::Liveness`].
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
    /// The groups of the affected nodes.
    groups: Vec<GroupId>,
}

/// The records do not form a valid history.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    #[error("the first record is no header")]
    NoHeader,
    /// The header has a format version that this checker does not support.
    #[error("it has version {found}; this checker reads {VERSION}")]
    Version { found: u32 },
    #[error("there are two headers")]
    TwoHeaders,
    /// The operation with this ID has an outcome but no earlier request.
    #[error("operation {0} ends without having begun")]
    NotInvoked(u64),
    /// The operation with this ID has two requests or two outcomes.
    #[error("operation {0} begins or ends twice")]
    DuplicateOperation(u64),
    /// An operation refers to a connection that has no earlier `Opened` record.
    #[error("operation {op} is on connection {connection}, which was never opened")]
    NoConnection { op: u64, connection: u64 },
    /// The outcome of the operation with this ID has an earlier timestamp than its request.
    #[error("operation {0} ends before it begins")]
    EndsBeforeStart(u64),
}

impl Operation {
    /// Returns the reply, or `None` if the outcome is unknown. `INTERNAL_ERROR` counts as unknown, because the command
    /// may still be applied.
    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Replied(Reply::InternalError) | Outcome::Unknown(_) => None,
            Outcome::Replied(reply) => Some(reply),
        }
    }

    /// The latest time at which the operation can have taken effect. It is `Nanos::MAX` if the outcome is unknown.
    pub fn latest_effect(&self) -> Nanos {
        if self.reply().is_some() {
            self.completed_at
        } else {
            Nanos::MAX
        }
    }

    /// Whether the operation has a known outcome other than a refusal (see [`Reply::is_refusal`]).
    pub fn is_acknowledged(&self) -> bool {
        self.reply().is_some_and(|reply| !reply.is_refusal())
    }
}

impl Run {
    /// Assembles a run. Fails at the first record that is inconsistent with the earlier ones.
    pub fn from_records(records: impl IntoIterator<Item = Record>) -> Result<Self, HistoryError> {
        let mut records = records.into_iter();
        let Some(Record::Header(header)) = records.next() else {
            return Err(HistoryError::NoHeader);
        };
        if header.version != VERSION {
            return Err(HistoryError::Version {
                found: header.version,
            });
        }
        let groups = GroupMap::new(&header.groups);
        let mut run = Self {
            header,
            ops: Vec::new(),
            connections: HashMap::new(),
            faults: Vec::new(),
            node_events: Vec::new(),
            samples: Vec::new(),
            drain_phase: None,
            final_states: Vec::new(),
            faults_in_effect: 0,
            scenarios: BTreeMap::new(),
            groups,
            stalls: BTreeMap::new(),
        };
        let mut pending: HashMap<u64, Option<usize>> = HashMap::new();
        let mut active_faults: BTreeMap<(u32, Vec<String>), Nanos> = BTreeMap::new();
        let mut down_since: BTreeMap<String, Nanos> = BTreeMap::new();
        for record in records {
            match record {
                Record::Header(_) => return Err(HistoryError::TwoHeaders),
                Record::Opened {
                    t,
                    connection,
                    client,
                    node,
                } => {
                    let opened = Connection {
                        client,
                        node,
                        opened_at: t,
                        closed: None,
                        alive_until: 0,
                    };
                    run.connections.insert(connection, opened);
                }
                Record::Closed { t, connection, by } => {
                    if let Some(connection) = run.connections.get_mut(&connection) {
                        connection.closed.get_or_insert((t, by));
                    }
                }
                Record::Invoked {
                    t,
                    op,
                    connection,
                    call,
                } => {
                    if !run.connections.contains_key(&connection) {
                        return Err(HistoryError::NoConnection { op, connection });
                    }
                    if pending.insert(op, Some(run.ops.len())).is_some() {
                        return Err(HistoryError::DuplicateOperation(op));
                    }
                    run.ops.push(Operation {
                        id: op,
                        connection,
                        invoked_at: t,
                        completed_at: Nanos::MAX,
                        call,
                        outcome: Outcome::Unknown("the history ends".to_owned()),
                    });
                }
                Record::Replied { t, op, reply } => {
                    run.complete_op(&mut pending, op, t, Outcome::Replied(reply))?;
                }
                Record::Unknown { t, op, why } => {
                    run.complete_op(&mut pending, op, t, Outcome::Unknown(why))?;
                }
                Record::Nemesis {
                    t,
                    fault,
                    nodes,
                    stage,
                    effect,
                    ..
                } => {
                    run.faults_in_effect += u64::from(effect && stage != FaultStage::End);
                    match stage {
                        FaultStage::Begin => {
                            active_faults.insert((fault, nodes), t);
                        }
                        FaultStage::End => {
                            let key = (fault, nodes);
                            let from = active_faults.remove(&key).unwrap_or(0);
                            run.add_fault(fault, from, t, &key.1);
                        }
                        FaultStage::Once => run.add_fault(fault, t, t, &nodes),
                    }
                }
                Record::Node { t, node, event } => {
                    match event {
                        NodeEvent::Started => {
                            if let Some(from) = down_since.remove(&node) {
                                run.add_fault(0, from, t, std::slice::from_ref(&node));
                            }
                        }
                        NodeEvent::Killed | NodeEvent::DiskFailed => {
                            down_since.entry(node.clone()).or_insert(t);
                        }
                    }
                    run.node_events.push((t, node, event));
                }
                Record::Sample {
                    t,
                    node,
                    applied,
                    now,
                    digest,
                    digest_at,
                } => run.samples.push(Sample {
                    time: t,
                    node,
                    applied_index: applied,
                    cluster_time: now.map(|now| now.0),
                    digest,
                    digest_index: digest_at,
                }),
                Record::Liveness {
                    t,
                    ended,
                    drained,
                    left,
                } => {
                    run.drain_phase = Some(DrainPhase {
                        started_at: t,
                        ended_at: ended,
                        drained,
                        remainder: left,
                    });
                }
                Record::Final(state) => run.final_states.push(state),
                Record::Managed { t, scenario, event } => {
                    run.scenarios.entry(scenario).or_default().push((t, event))
                }
            }
        }
        for ((fault, nodes), from) in active_faults {
            run.add_fault(fault, from, Nanos::MAX, &nodes);
        }
        for (node, from) in down_since {
            run.add_fault(0, from, Nanos::MAX, &[node]);
        }
        run.ops.sort_by_key(|op| (op.invoked_at, op.id));
        run.node_events.sort_by_key(|(t, _, _)| *t);
        run.samples.sort_by_key(|sample| sample.time);
        run.compute_session_lifetimes();
        let groups = run.groups.all().iter().map(|group| {
            let stalls = LogStalls::new(&run.ops, &run.connections, *group, &run.groups);
            (*group, stalls)
        });
        run.stalls = groups.collect();
        Ok(run)
    }

    fn add_fault(&mut self, number: u32, from: Nanos, to: Nanos, nodes: &[String]) {
        let groups = nodes.iter().filter_map(|node| self.groups.group_of(node));
        let groups = groups.collect();
        self.faults.push(Fault {
            number,
            from,
            to,
            groups,
        });
    }

    fn complete_op(
        &mut self,
        pending: &mut HashMap<u64, Option<usize>>,
        op: u64,
        time: Nanos,
        outcome: Outcome,
    ) -> Result<(), HistoryError> {
        let index = pending.get_mut(&op).ok_or(HistoryError::NotInvoked(op))?;
        let index = index.take().ok_or(HistoryError::DuplicateOperation(op))?;
        let operation = &mut self.ops[index];
        if time < operation.invoked_at {
            return Err(HistoryError::EndsBeforeStart(op));
        }
        operation.completed_at = time;
        operation.outcome = outcome;
        Ok(())
    }

    /// Sets [`Connection::alive_until`].
    ///
    /// A session lasts at least until the invocation of its last acknowledged command that went through the log. If its
    /// whole lifetime was free of faults and the connection was not lost, it lasts until the client closes it.
    fn compute_session_lifetimes(&mut self) {
        for op in &self.ops {
            if op.is_acknowledged()
                && !op.call.may_bypass_log()
                && let Some(connection) = self.connections.get_mut(&op.connection)
            {
                connection.alive_until = connection.alive_until.max(op.invoked_at);
            }
        }
        let lease = self.node_lease();
        for connection in self.connections.values_mut() {
            let open_until = match connection.closed {
                Some((closed, ClosedBy::Client)) => closed,
                Some(_) => continue,
                None => Nanos::MAX,
            };
            if is_fault_free(self.faults.iter(), lease, connection.opened_at, open_until) {
                connection.alive_until = open_until;
            }
        }
    }

    fn node_lease(&self) -> Nanos {
        self.header.bounds.lease_ms.saturating_mul(1_000_000)
    }

    /// Whether no fault was active in this period, and the cluster had had time to recover from earlier ones.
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

    /// Whether the cluster may have ended this session by `to`, so that its reservations are orphaned.
    pub(crate) fn may_be_orphaned(&self, session: u64, from: Nanos, to: Nanos) -> bool {
        let alive_until = self
            .connections
            .get(&session)
            .map_or(0, |connection| connection.alive_until);
        alive_until <= to && !self.is_fault_free(from, to)
    }

    /// Whether the session `taker` may take over a reservation of `holder` in this period (design 7.10).
    ///
    /// If the holder's session is still alive, its node must have been suspended. That takes a fault and, without
    /// sharding, rules out a takeover by a session of the same node.
    pub(crate) fn may_take_over(&self, holder: u64, taker: u64, from: Nanos, to: Nanos) -> bool {
        let node_of = |session| {
            self.connections
                .get(&session)
                .map(|connection| &connection.node)
        };
        let may_be_on_other_node = node_of(holder) != node_of(taker) || self.groups.is_sharded();
        self.may_be_orphaned(holder, from, to)
            || (may_be_on_other_node && !is_fault_free(self.faults.iter(), 0, from, to))
    }

    /// Returns the log stalls of `groups`.
    pub(crate) fn stalls_of(&self, groups: &[GroupId]) -> GroupStalls<'_> {
        let stalls = groups.iter().filter_map(|group| self.stalls.get(group));
        GroupStalls(stalls.collect())
    }

    /// Whether a `TIMED_OUT` reply to this reserve proves that no job was ready.
    ///
    /// A blocked reserve on a suspended node is skipped, so it can time out although a job is ready. This cannot happen
    /// to a poll (a timeout of zero), or to a reserve across groups, which polls again before it times out. During a
    /// drain the reply proves nothing, because a draining node delivers no jobs.
    pub fn timeout_proves_empty(&self, op: &Operation) -> bool {
        if self.is_during_drain(op) {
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
            || (self.header.bounds.firm_waits && self.is_fault_free(op.invoked_at, op.completed_at))
    }

    /// Whether a node was stopping with `SIGTERM` during this operation.
    pub(crate) fn is_during_drain(&self, op: &Operation) -> bool {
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
    // After a fault ends, the node lease may still have to expire, and a leader may have to be elected.
    let recovery_time = lease.saturating_add(5 * SECOND);
    faults.all(|fault| fault.to.saturating_add(recovery_time) < from || fault.from > to)
}
