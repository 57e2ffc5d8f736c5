//! Answers `stats-job` for a session's own reservation without a read index (design 8.4).
//!
//! Laravel and other frameworks send this command after every reserve. The node has applied the
//! reservation and all of the session's later commands. Other clients can change a reserved job
//! only in three ways:
//! - Its TTR expires. The deadline must therefore be more than a safety margin ahead.
//! - A claim takes it over after the node was suspended. The delivery lease must therefore be
//!   running. The reply can miss an earlier suspension, which a rejecting firewall causes.
//! - An operator purges or deletes it. The reply can miss this if it has only just happened.

use parking_lot::Mutex;
use trellis_consensus::Consensus;
use trellis_queue::Machine;
use trellis_types::{IncarnationId, SessionId, Timestamp};

use crate::{
    ClusterClock, SessionReply,
    session::{PendingRead, ReadQuery, SessionTable},
};

/// Removes from `reads` those that can be answered now, and returns them with their replies.
pub(super) fn take_stats(
    sessions: &Mutex<SessionTable>,
    consensus: &Consensus,
    clock: &ClusterClock,
    reads: &mut Vec<PendingRead>,
) -> Vec<(PendingRead, SessionReply)> {
    let mut answered = Vec::new();
    let is_stats_job = |read: &PendingRead| matches!(read.query, ReadQuery::StatsJob(_));
    let Some(now) = reads
        .iter()
        .any(is_stats_job)
        .then(|| clock.now())
        .flatten()
    else {
        return answered;
    };
    // The session table is unlocked again before the state machine, which comes first in the lock
    // order, is locked.
    let Some(incarnation) = sessions.lock().leased_incarnation(now) else {
        return answered;
    };
    consensus.with_machine(|machine| {
        reads.retain(|read| {
            let reply = own_job_stats(machine, incarnation, read, now.max(machine.now()));
            let is_pending = reply.is_none();
            answered.extend(reply.map(|reply| (read.clone(), reply)));
            is_pending
        });
    });
    answered
}

fn own_job_stats(
    machine: &Machine,
    incarnation: IncarnationId,
    read: &PendingRead,
    now: Timestamp,
) -> Option<SessionReply> {
    let ReadQuery::StatsJob(job) = read.query else {
        return None;
    };
    let session = SessionId {
        incarnation,
        connection: read.connection,
    };
    let view = machine.job(job, now)?;
    // At least one second is left, which covers the error in this node's estimate of cluster time.
    (view.holder == Some(session) && view.time_left_seconds > 0)
        .then(|| SessionReply::JobStats(Box::new(view)))
}
