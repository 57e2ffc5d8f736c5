use std::collections::{BTreeMap, HashMap};

use trellis_types::{GroupId, Seconds};

use crate::groups::Groups;
use crate::history::{
    Call, CloseSide, FinalState, Header, Nanos, NodeEvent, Record, Reply, SECOND, Stage, VERSION,
    managed::Event,
};
use crate::standstill::{Standstill, Standstills};

/// The faults in which a node stops with `SIGTERM`.
const DRAINS: [u32; 2] = [8, 43];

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
    pub liveness: Option<Liveness>,
    /// What nodes held at the end.
    pub finals: Vec<FinalState>,
    /// Faults that were seen to take effect.
    pub faults_in_effect: u64,
    /// The events of the managed workload, by scenario.
    pub(crate) scenarios: BTreeMap<u32, Vec<(Nanos, Event)>>,
    pub(crate) groups: Groups,
    standstills: BTreeMap<GroupId, Standstill>,
}

/// A question and what became of it.
#[derive(Clone, Debug, PartialEq)]
pub struct Operation {
    /// Its number.
    pub op: u64,
    /// Its connection's number.
    pub connection: u64,
    /// When it was asked.
    pub from: Nanos,
    /// When it was answered or given up.
    pub heard: Nanos,
    /// What was asked.
    pub call: Call,
    /// What is known of it.
    pub outcome: Outcome,
}

/// What is known of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// It was answered.
    Said(Reply),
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
    pub opened: Nanos,
    /// When and by whom it was closed.
    pub closed: Option<(Nanos, CloseSide)>,
    /// Its session cannot have ended before this moment.
    pub alive_until: Nanos,
}

/// Where a node stood.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // as in the record
pub struct Sample {
    pub t: Nanos,
    pub node: String,
    pub applied: u64,
    pub now: Option<u64>,
    pub digest: Option<String>,
    pub digest_at: Option<u64>,
}

/// The phase in which everything was to drain.
#[derive(Clone, Debug)]
#[allow(missing_docs)] // as in the record
pub struct Liveness {
    pub t: Nanos,
    pub ended: Nanos,
    pub drained: bool,
    pub left: String,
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
pub enum BadHistory {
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
    NoQuestion(u64),
    /// A number is used twice.
    #[error("operation {0} begins or ends twice")]
    Twice(u64),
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
    Backwards(u64),
}

impl Operation {
    /// The answer, if it tells what happened. `INTERNAL_ERROR` does not: what was handed over may
    /// still be carried out.
    pub fn answer(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Said(Reply::InternalError) | Outcome::Unknown(_) => None,
            Outcome::Said(reply) => Some(reply),
        }
    }

    /// The last moment at which it can have happened.
    pub fn to(&self) -> Nanos {
        if self.answer().is_some() {
            self.heard
        } else {
            Nanos::MAX
        }
    }

    /// Whether it was acknowledged: answered, and not with a refusal.
    pub fn is_acknowledged(&self) -> bool {
        self.answer().is_some_and(|reply| !reply.is_refusal())
    }
}

impl Run {
    /// Puts records together.
    ///
    /// # Errors
    ///
    /// [`BadHistory`] names the first record that does not fit.
    pub fn assemble(records: impl IntoIterator<Item = Record>) -> Result<Self, BadHistory> {
        let mut records = records.into_iter();
        let Some(Record::Header(header)) = records.next() else {
            return Err(BadHistory::NoHeader);
        };
        if header.version != VERSION {
            return Err(BadHistory::Version {
                found: header.version,
            });
        }
        let groups = Groups::new(&header.groups);
        let mut run = Self {
            header,
            ops: Vec::new(),
            connections: HashMap::new(),
            faults: Vec::new(),
            node_events: Vec::new(),
            samples: Vec::new(),
            liveness: None,
            finals: Vec::new(),
            faults_in_effect: 0,
            scenarios: BTreeMap::new(),
            groups,
            standstills: BTreeMap::new(),
        };
        let mut open: HashMap<u64, Option<usize>> = HashMap::new();
        let mut begun: BTreeMap<(u32, Vec<String>), Nanos> = BTreeMap::new();
        let mut down: BTreeMap<String, Nanos> = BTreeMap::new();
        for record in records {
            match record {
                Record::Header(_) => return Err(BadHistory::TwoHeaders),
                Record::Opened {
                    t,
                    connection,
                    client,
                    node,
                } => {
                    let opened = Connection {
                        client,
                        node,
                        opened: t,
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
                        return Err(BadHistory::NoConnection { op, connection });
                    }
                    if open.insert(op, Some(run.ops.len())).is_some() {
                        return Err(BadHistory::Twice(op));
                    }
                    run.ops.push(Operation {
                        op,
                        connection,
                        from: t,
                        heard: Nanos::MAX,
                        call,
                        outcome: Outcome::Unknown("the history ends".to_owned()),
                    });
                }
                Record::Replied { t, op, reply } => {
                    run.end(&mut open, op, t, Outcome::Said(reply))?;
                }
                Record::Unknown { t, op, why } => {
                    run.end(&mut open, op, t, Outcome::Unknown(why))?;
                }
                Record::Nemesis {
                    t,
                    fault,
                    nodes,
                    stage,
                    effect,
                    ..
                } => {
                    run.faults_in_effect += u64::from(effect && stage != Stage::End);
                    match stage {
                        Stage::Begin => {
                            begun.insert((fault, nodes), t);
                        }
                        Stage::End => {
                            let key = (fault, nodes);
                            let from = begun.remove(&key).unwrap_or(0);
                            run.fault(fault, from, t, &key.1);
                        }
                        Stage::Once => run.fault(fault, t, t, &nodes),
                    }
                }
                Record::Node { t, node, event } => {
                    match event {
                        NodeEvent::Started => {
                            if let Some(from) = down.remove(&node) {
                                run.fault(0, from, t, std::slice::from_ref(&node));
                            }
                        }
                        NodeEvent::Killed | NodeEvent::DiskFailed => {
                            down.entry(node.clone()).or_insert(t);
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
                    t,
                    node,
                    applied,
                    now: now.map(|now| now.0),
                    digest,
                    digest_at,
                }),
                Record::Liveness {
                    t,
                    ended,
                    drained,
                    left,
                } => {
                    run.liveness = Some(Liveness {
                        t,
                        ended,
                        drained,
                        left,
                    });
                }
                Record::Final(state) => run.finals.push(state),
                Record::Managed { t, scenario, event } => {
                    run.scenarios.entry(scenario).or_default().push((t, event))
                }
            }
        }
        for ((fault, nodes), from) in begun {
            run.fault(fault, from, Nanos::MAX, &nodes);
        }
        for (node, from) in down {
            run.fault(0, from, Nanos::MAX, &[node]);
        }
        run.ops.sort_by_key(|op| (op.from, op.op));
        run.node_events.sort_by_key(|(t, _, _)| *t);
        run.samples.sort_by_key(|sample| sample.t);
        run.prove_lives();
        let groups = run.groups.all().iter().map(|group| {
            let standstill = Standstill::new(&run.ops, &run.connections, *group, &run.groups);
            (*group, standstill)
        });
        run.standstills = groups.collect();
        Ok(run)
    }

    fn fault(&mut self, number: u32, from: Nanos, to: Nanos, nodes: &[String]) {
        let groups = nodes.iter().filter_map(|node| self.groups.of_node(node));
        let groups = groups.collect();
        self.faults.push(Fault {
            number,
            from,
            to,
            groups,
        });
    }

    fn end(
        &mut self,
        open: &mut HashMap<u64, Option<usize>>,
        op: u64,
        t: Nanos,
        outcome: Outcome,
    ) -> Result<(), BadHistory> {
        let at = open.get_mut(&op).ok_or(BadHistory::NoQuestion(op))?;
        let at = at.take().ok_or(BadHistory::Twice(op))?;
        let operation = &mut self.ops[at];
        if t < operation.from {
            return Err(BadHistory::Backwards(op));
        }
        operation.heard = t;
        operation.outcome = outcome;
        Ok(())
    }

    /// A session lives at least until the last command of it that went through the log. Without any
    /// fault around it also lives until its client closes.
    fn prove_lives(&mut self) {
        for op in &self.ops {
            if op.is_acknowledged()
                && !op.call.may_bypass_log()
                && let Some(connection) = self.connections.get_mut(&op.connection)
            {
                connection.alive_until = connection.alive_until.max(op.from);
            }
        }
        let lease = self.lease();
        for connection in self.connections.values_mut() {
            let open_until = match connection.closed {
                Some((closed, CloseSide::Client)) => closed,
                Some(_) => continue,
                None => Nanos::MAX,
            };
            if is_quiet(self.faults.iter(), lease, connection.opened, open_until) {
                connection.alive_until = open_until;
            }
        }
    }

    fn lease(&self) -> Nanos {
        self.header.bounds.lease_ms.saturating_mul(1_000_000)
    }

    /// Whether nothing was broken in this time, nor could still be felt in it.
    pub fn is_quiet(&self, from: Nanos, to: Nanos) -> bool {
        is_quiet(self.faults.iter(), self.lease(), from, to)
    }

    /// The same for what was broken at nodes of one group; what was broken between groups is no fault of any.
    pub(crate) fn is_quiet_in(&self, group: GroupId, from: Nanos, to: Nanos) -> bool {
        let own = self.faults.iter();
        let own = own.filter(|fault| fault.groups.contains(&group));
        is_quiet(own, self.lease(), from, to)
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
            .map_or(0, |it| it.alive_until);
        alive_until <= to && !self.is_quiet(from, to)
    }

    /// Whether `by` may take over a reservation of `holder` in this period. A live holder must have been suspended,
    /// which takes a fault and does not affect the sessions of its own node.
    pub(crate) fn may_take_over(&self, holder: u64, by: u64, from: Nanos, to: Nanos) -> bool {
        let node = |session| self.connections.get(&session).map(|it| &it.node);
        let is_elsewhere = node(holder) != node(by) || self.groups.are_several();
        self.may_be_orphaned(holder, from, to)
            || (is_elsewhere && !is_quiet(self.faults.iter(), 0, from, to))
    }

    /// When the logs of these groups stood still.
    pub(crate) fn standstill(&self, groups: &[GroupId]) -> Standstills<'_> {
        let known = groups
            .iter()
            .filter_map(|group| self.standstills.get(group));
        Standstills(known.collect())
    }

    /// Whether a `TIMED_OUT` to this reserve says that nothing was ready. A wait of a node that was
    /// away ends beside a ready job; a poll never does, nor one who waits in several groups: he looks again. A draining
    /// node hands out no jobs at all.
    pub fn is_firm(&self, op: &Operation) -> bool {
        if self.is_during_drain(op) {
            return false;
        }
        let poll = matches!(
            op.call,
            Call::Reserve {
                timeout: Some(Seconds(0)),
                ..
            }
        );
        let spans =
            matches!(&op.call, Call::Reserve { tubes, .. } if self.groups.are_spanned(tubes));
        poll || spans || (self.header.bounds.firm_waits && self.is_quiet(op.from, op.heard))
    }

    /// Whether a node was stopping with `SIGTERM` during this operation.
    pub(crate) fn is_during_drain(&self, op: &Operation) -> bool {
        self.had_fault(&DRAINS, op.from, op.heard)
    }

    /// Whether only the group of the asked node had to do with it.
    pub(crate) fn is_at_home(&self, op: &Operation) -> bool {
        if !self.groups.are_several() {
            return true;
        }
        let home = self.groups.of_node(self.whose(op).1);
        let mut concerned = match &op.call {
            // Whatever it got, it has looked at all of them.
            Call::Reserve { tubes, .. } => {
                let owners = tubes.iter().flat_map(|tube| self.groups.owners(tube));
                owners.copied().collect()
            }
            _ => self.groups.concerned(op),
        }
        .into_iter();
        concerned.all(|group| Some(group) == home)
    }

    /// Client and node of an operation, for people.
    pub fn whose(&self, op: &Operation) -> (u32, &str) {
        self.connections
            .get(&op.connection)
            .map_or((0, "?"), |connection| {
                (connection.client, connection.node.as_str())
            })
    }

    /// The moment of the first question: where people's times start.
    pub fn start(&self) -> Nanos {
        self.ops.first().map_or(0, |op| op.from)
    }

    /// Operations that were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.ops.iter().filter(|op| op.is_acknowledged()).count() as u64
    }
}

fn is_quiet<'a>(
    mut faults: impl Iterator<Item = &'a Fault>,
    lease: Nanos,
    from: Nanos,
    to: Nanos,
) -> bool {
    // After a fault a lease must run out and a leader be found.
    let felt = lease.saturating_add(5 * SECOND);
    faults.all(|fault| fault.to.saturating_add(felt) < from || fault.from > to)
}
