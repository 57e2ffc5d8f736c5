use std::collections::{BTreeMap, HashMap};

use trellis_types::{GroupId, Seconds};

use crate::groups::GroupMap;
use crate::history::{
    Call, ClosedBy, FaultStage, FinalState, Header, Nanos, NodeEvent, Record, Reply, SECOND,
    VERSION, managed::Event,
};
use crate::stalls::{GroupStalls, LogStalls};

/// The faults in which a node stops with `SIGTERM`.
const DRAIN_FAULTS: [u32; 2] = [8, 43];

/// A whole history, its lines put together.
#[derive(Debug)]
pub struct Run {
    /// What it is about.
    pub header: Header,
    /// By the moment of their questions.
    pub ops: Vec<Operation>,
    /// By number.
    pub connections: HashMap<u64, Connection>,
    /// Times in which something was broken, or was recovering from it.
    faults: Vec<Fault>,
    /// What became of the nodes' processes, by time.
    pub node_events: Vec<(Nanos, String, NodeEvent)>,
    /// Where nodes stood, by time.
    pub samples: Vec<Sample>,
    /// The last phase, if there was one.
    pub drain_phase: Option<DrainPhase>,
    /// What nodes held at the end.
    pub final_states: Vec<FinalState>,
    /// Faults that were seen to take effect.
    pub faults_in_effect: u64,
    /// The events of the managed workload, by scenario.
    pub(crate) scenarios: BTreeMap<u32, Vec<(Nanos, Event)>>,
    pub(crate) groups: GroupMap,
    stalls: BTreeMap<GroupId, LogStalls>,
}

/// A question and what became of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// Its number.
    pub id: u64,
    /// Its connection's number.
    pub connection: u64,
    /// When it was asked.
    pub invoked_at: Nanos,
    /// When it was answered or given up.
    pub completed_at: Nanos,
    /// What was asked.
    pub call: Call,
    /// What is known of it.
    pub outcome: Outcome,
}

/// What is known of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// It was answered.
    Replied(Reply),
    /// It may have happened, may happen later, or never.
    Unknown(String),
}

/// A connection from beginning to end.
#[derive(Clone, Debug)]
pub struct Connection {
    /// Whose.
    pub client: u32,
    /// To which node.
    pub node: String,
    /// Since when.
    pub opened_at: Nanos,
    /// When and by whom it was closed.
    pub closed: Option<(Nanos, ClosedBy)>,
    /// Its session cannot have ended before this moment.
    pub alive_until: Nanos,
}

/// Where a node stood.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // as in the record
pub struct Sample {
    pub time: Nanos,
    pub node: String,
    pub applied_index: u64,
    pub cluster_time: Option<u64>,
    pub digest: Option<String>,
    pub digest_index: Option<u64>,
}

/// The phase in which everything was to drain.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // as in the record
pub struct DrainPhase {
    pub started_at: Nanos,
    pub ended_at: Nanos,
    pub drained: bool,
    pub remainder: String,
}

#[derive(Clone, Debug)]
struct Fault {
    /// Its number in the list of faults; 0 for the downtime of a process.
    number: u32,
    from: Nanos,
    to: Nanos,
    /// Groups one of whose nodes it concerned.
    groups: Vec<GroupId>,
}

/// Lines that make no history.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// Nothing says what it is about.
    #[error("the first record is no header")]
    NoHeader,
    /// Another format.
    #[error("it has version {found}; this checker reads {VERSION}")]
    Version {
        /// Its version.
        found: u32,
    },
    /// A second header.
    #[error("there are two headers")]
    TwoHeaders,
    /// An answer to nothing.
    #[error("operation {0} ends without having begun")]
    NotInvoked(u64),
    /// A number is used twice.
    #[error("operation {0} begins or ends twice")]
    DuplicateOperation(u64),
    /// A question on no connection.
    #[error("operation {op} is on connection {connection}, which was never opened")]
    NoConnection {
        /// Which.
        op: u64,
        /// On which.
        connection: u64,
    },
    /// A clock ran back.
    #[error("operation {0} ends before it begins")]
    EndsBeforeStart(u64),
}

impl Operation {
    /// The answer, if it tells what happened. `INTERNAL_ERROR` does not: what was handed over may
    /// still be carried out.
    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Replied(Reply::InternalError) | Outcome::Unknown(_) => None,
            Outcome::Replied(reply) => Some(reply),
        }
    }

    /// The last moment at which it can have happened.
    pub fn latest_effect(&self) -> Nanos {
        if self.reply().is_some() {
            self.completed_at
        } else {
            Nanos::MAX
        }
    }

    /// Whether it was acknowledged: answered, and not with a refusal.
    pub fn is_acknowledged(&self) -> bool {
        self.reply().is_some_and(|reply| !reply.is_refusal())
    }
}

impl Run {
    /// Puts records together.
    ///
    /// # Errors
    ///
    /// [`BadHistory`] names the first record that does not fit.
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

    /// A session lives at least until the last command of it that went through the log. Without any
    /// fault around it also lives until its client closes.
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

    /// Whether nothing was broken in this time, nor could still be felt in it.
    pub fn is_fault_free(&self, from: Nanos, to: Nanos) -> bool {
        is_fault_free(self.faults.iter(), self.node_lease(), from, to)
    }

    /// The same for what was broken at nodes of one group; what was broken between groups is no fault of any.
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

    /// Whether `by` may take over a reservation of `holder` in this period. A live holder must have been suspended,
    /// which takes a fault and does not affect the sessions of its own node.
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

    /// When the logs of these groups stood still.
    pub(crate) fn stalls_of(&self, groups: &[GroupId]) -> GroupStalls<'_> {
        let stalls = groups.iter().filter_map(|group| self.stalls.get(group));
        GroupStalls(stalls.collect())
    }

    /// Whether a `TIMED_OUT` to this reserve says that nothing was ready. A wait of a node that was
    /// away ends beside a ready job; a poll never does, nor one who waits in several groups: he looks again. A draining
    /// node hands out no jobs at all.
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

    /// Whether only the group of the asked node had to do with it.
    pub(crate) fn is_group_local(&self, op: &Operation) -> bool {
        if !self.groups.is_sharded() {
            return true;
        }
        let node_group = self.groups.group_of(self.client_and_node(op).1);
        let mut involved = match &op.call {
            // Whatever it got, it has looked at all of them.
            Call::Reserve { tubes, .. } => {
                let owners = tubes.iter().flat_map(|tube| self.groups.owners(tube));
                owners.copied().collect()
            }
            _ => self.groups.involved(op),
        }
        .into_iter();
        involved.all(|group| Some(group) == node_group)
    }

    /// Client and node of an operation, for people.
    pub fn client_and_node(&self, op: &Operation) -> (u32, &str) {
        self.connections
            .get(&op.connection)
            .map_or((0, "?"), |connection| {
                (connection.client, connection.node.as_str())
            })
    }

    /// The moment of the first question: where people's times start.
    pub fn start_time(&self) -> Nanos {
        self.ops.first().map_or(0, |op| op.invoked_at)
    }

    /// Operations that were acknowledged.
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
    // After a fault a lease must run out and a leader be found.
    let recovery_time = lease.saturating_add(5 * SECOND);
    faults.all(|fault| fault.to.saturating_add(recovery_time) < from || fault.from > to)
}
