//! Counts the operations for which a check was skipped or relaxed, so that an exemption cannot grow
//! unnoticed.

use trellis_types::{JobId, Seconds};

use crate::{
    Coverage, Operation, Run,
    history::{Call, Nanos, Reply, SECOND},
    partition::{JobHistory, Partition},
};

pub(super) fn count(run: &Run, partition: &Partition, coverage: &mut Coverage) {
    for op in &run.ops {
        let reply = op.reply();
        let node = run.connections[&op.connection].direct_node();
        let may_be_suspended =
            |group: &_| run.may_be_suspended(node, *group, op.invoked_at, op.completed_at);
        let label = match node {
            Some(_) => "of direct operations: node may be suspended",
            None => "of proxied operations: node may be suspended",
        };
        coverage.excuse_one(label, run.groups.involved(op).iter().any(may_be_suspended));
        let is_timeout = reply == Some(&Reply::TimedOut);
        let has_unseen_reserve = |tube| {
            let unseen = &partition.tubes[tube].unseen_reserves;
            unseen.held_until(op.completed_at, op.invoked_at) >= op.invoked_at
        };
        let may_miss_job = match &op.call {
            Call::Reserve { tubes, .. } => tubes.iter().any(has_unseen_reserve),
            Call::PeekReady { tube } | Call::StatsTube { tube } => has_unseen_reserve(tube),
            _ => false,
        };
        let is_pause = matches!(op.call, Call::PauseTube { delay, .. } if delay.0 > 0);
        for (label, is_excused) in [
            ("unknown outcome", reply.is_none()),
            (
                "timeout on a draining node",
                is_timeout && run.may_be_refused(op),
            ),
            (
                "unseen reserve in the tube",
                reply.is_some() && may_miss_job,
            ),
            ("revoked reserve-job", run.may_repeat_reserve_job(op)),
            ("pause may be lost", is_pause && !run.keeps_pause(op)),
        ] {
            coverage.excuse(label, is_excused);
        }
    }
    for job in &partition.jobs {
        count_for_job(run, job, coverage);
    }
    let unfinished = coverage.tubes_unfinished.values().sum::<u64>();
    coverage.excuse("tube search out of budget", unfinished);
}

/// Follows the job's holder in order of replies, which is close enough for a count.
fn count_for_job(run: &Run, job: &JobHistory, coverage: &mut Coverage) {
    let id = JobId(job.params.id);
    let groups = [id.group()];
    let ops = job.ops.iter().map(|op| &run.ops[*op]);
    let mut ops: Vec<&Operation> = ops.filter(|op| op.is_acknowledged()).collect();
    ops.sort_by_key(|op| op.completed_at);
    // The holder's session, and when its TTR ends at the earliest.
    let mut holder: Option<(u64, Nanos)> = None;
    for op in ops {
        let (from, to, reply) = (op.invoked_at, op.completed_at, op.reply());
        let other = holder.filter(|(session, until)| *session != op.connection && to < *until);
        let other = other.map(|(session, _)| session);
        let is_refused = reply == Some(&Reply::NotFound);
        let is_claim = op.call.claimed_job().is_some();
        let is_redelivery = matches!(op.call, Call::Reserve { .. });
        let timer = match (&op.call, reply) {
            (_, Some(Reply::Reserved { .. } | Reply::Touched)) => {
                holder = Some((op.connection, from.saturating_add(job.params.ttr)));
                job.params.ttr
            }
            (
                Call::Put {
                    delay: Seconds(delay),
                    ..
                }
                | Call::Release {
                    delay: Seconds(delay),
                    ..
                },
                _,
            ) => Nanos::from(*delay) * SECOND,
            _ => 0,
        };
        if matches!(
            reply,
            Some(Reply::Deleted | Reply::Released | Reply::Buried)
        ) {
            holder = None;
        }
        let due = to.saturating_add(timer);
        let is_stalled = timer > 0 && run.stalls_of(&groups).postpone(due) - due > run.late();
        let is = |test: &dyn Fn(u64) -> bool| other.is_some_and(test);
        for (label, is_excused) in [
            (
                "takeover",
                is_claim
                    && !is_refused
                    && is(&|other| run.may_take_over(other, op.connection, &groups, from, to)),
            ),
            (
                "refused takeover",
                is_claim
                    && is_refused
                    && !run.must_take_over(op)
                    && is(&|other| run.has_ended(other, id, from)),
            ),
            (
                "redelivery before the TTR",
                is_redelivery && is(&|other| run.end_of(other, &groups).orphaned_at <= to),
            ),
            ("timer in a stalled log", is_stalled),
        ] {
            coverage.excuse(label, is_excused);
        }
    }
}
