//! Counts the beanstalkd workers of each tube on this node.

use std::{collections::BTreeMap, time::Instant};

use trellis_queue::Machine;
use trellis_rpc::pb;
use trellis_types::TubeName;

use super::{pipeline::SessionState, table::SessionTable, tube_refs::TubeRefKind};
use crate::{rights::consumable, stats::census::TubeWorkers};

/// The maximum number of (session, tube) pairs. It limits how long the session table is locked.
const EXAMINED_MAX: usize = 50_000;
/// The maximum number of tubes, which limits the size of the reply.
const TUBES_MAX: usize = 10_000;

impl SessionTable {
    /// Returns a census that has only the workers of this table.
    pub(crate) fn count_workers(&self, machine: &Machine, now: Instant) -> pb::WorkerCensus {
        let mut tubes = BTreeMap::new();
        let mut examined: usize = 0;
        let mut is_truncated = false;
        for session in self.sessions.values() {
            if examined > EXAMINED_MAX || tubes.len() > TUBES_MAX {
                is_truncated = true;
                break;
            }
            examined += add_session(&mut tubes, session, machine, now);
        }
        pb::WorkerCensus {
            tubes: tubes
                .iter()
                .map(|(tube, workers)| workers.encode(tube))
                .collect(),
            is_truncated,
            examined: examined.max(self.sessions.len()) as u64,
            ..pb::WorkerCensus::default()
        }
    }
}

/// Adds a session to each tube that it serves, and returns the number of these tubes.
fn add_session(
    tubes: &mut BTreeMap<TubeName, TubeWorkers>,
    session: &SessionState,
    machine: &Machine,
    now: Instant,
) -> usize {
    let polls = &session.recent_polls;
    let held = held_tube(session, machine);
    let asked = polls.tubes(session.kind.is_sharded(), now);
    let mut served: Vec<TubeName> = asked.chain(&held).cloned().collect();
    // A proxy may have moved the worker here in the middle of a job.
    if polls.has_asked() || (session.is_resumable && held.is_some()) {
        let watched = watched_tubes(session);
        served.extend(consumable(session.rights.as_deref(), &watched).cloned());
    }
    served.sort();
    served.dedup();
    // A worker is also busy in the moment between two jobs.
    let busy_with = match (&held, polls.last_job()) {
        (Some(tube), _) => Some(tube),
        (None, Some((_, tube))) if polls.is_active(now) => tube
            .as_ref()
            .or_else(|| served.iter().max_by_key(|tube| machine.last_reserved(tube))),
        (None, _) => None,
    };
    for tube in &served {
        let workers = tubes.entry(tube.clone()).or_default();
        workers.count += 1;
        match busy_with {
            Some(other) if other != tube && (held.is_some() || !polls.has_returned_to(tube)) => {
                workers.add_busy_with(other);
            }
            _ => workers.is_asked |= polls.is_asking(tube, now),
        }
        if busy_with == Some(tube) && machine.peek_ready(tube).is_some() {
            workers.first_round_tubes = workers.first_round_tubes.max(polls.first_round_tubes());
        }
    }
    served.len()
}

/// Returns the tube of the session's latest job, if the session still holds that job.
fn held_tube(session: &SessionState, machine: &Machine) -> Option<TubeName> {
    let (job, _) = session.recent_polls.last_job()?;
    let view = machine.job(*job, machine.now())?;
    let is_held = session.may_have_jobs() && view.holder?.connection == session.id;
    is_held.then_some(view.tube)
}

fn watched_tubes(session: &SessionState) -> Vec<TubeName> {
    if !session.kind.is_sharded() {
        return session.watched.clone();
    }
    let references = session.listed_tube_refs.iter();
    references
        .filter(|(_, kind)| *kind == TubeRefKind::Watch)
        .map(|(tube, _)| tube.clone())
        .collect()
}
