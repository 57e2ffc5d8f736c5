//! Assembles the records of a history into a [`Run`].

use std::collections::{BTreeMap, HashMap};

use super::{DrainPhase, Fault, Run, Sample};
use crate::{
    groups::GroupMap,
    history::{FaultStage, Nanos, NodeEvent, Record, VERSION},
    operation::{Connection, Operation, Outcome},
    stalls::LogStalls,
};

/// The records do not form a valid history.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    #[error("the first record is not a header")]
    NoHeader,
    /// The header has a format version that this checker does not support.
    #[error("the history has version {found}; this checker reads version {VERSION}")]
    Version { found: u32 },
    #[error("there are two headers")]
    TwoHeaders,
    /// The operation with this ID has an outcome but no earlier request.
    #[error("operation {0} has an outcome but no request")]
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
            exposures: Vec::new(),
            node_events: Vec::new(),
            samples: Vec::new(),
            drain_phase: None,
            final_states: Vec::new(),
            faults_in_effect: 0,
            scenarios: BTreeMap::new(),
            clock_events: Vec::new(),
            groups,
            stalls: BTreeMap::new(),
            possible_outages: Vec::new(),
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
                        ends: BTreeMap::new(),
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
                        has_jobs: false,
                        is_claim: false,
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
                        NodeEvent::Recovered => {}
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
                    ready,
                    leads,
                } => run.samples.push(Sample {
                    time: t,
                    node,
                    applied_index: applied,
                    cluster_time: now.map(|now| now.0),
                    digest,
                    digest_index: digest_at,
                    ready,
                    leads,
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
                Record::Clock { t, event } => run.clock_events.push((t, event)),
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
            // A duplicate, or a node that has joined and left, is not missed.
            let progress = run.header.progress.as_ref();
            if progress.is_none_or(|progress| progress.members.contains(&node)) {
                run.add_fault(0, from, Nanos::MAX, &[node]);
            }
        }
        run.ops.sort_by_key(|op| (op.invoked_at, op.id));
        run.node_events.sort_by_key(|(t, _, _)| *t);
        run.samples.sort_by_key(|sample| sample.time);
        run.exposures = run.find_exposures();
        run.track_held_jobs();
        run.find_session_ends();
        let groups = run.groups.all().iter().map(|group| {
            let stalls = LogStalls::new(&run.ops, &run.connections, *group, &run.groups);
            (*group, stalls)
        });
        run.stalls = groups.collect();
        run.possible_outages = run.find_possible_outages();
        Ok(run)
    }

    fn add_fault(&mut self, number: u32, from: Nanos, to: Nanos, nodes: &[String]) {
        let groups = nodes.iter().filter_map(|node| self.groups.group_of(node));
        let groups = groups.collect();
        self.faults.push(Fault {
            number,
            from,
            to,
            nodes: nodes.to_vec(),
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
}
