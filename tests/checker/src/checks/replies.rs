//! Checks each reply against its request and the job's put: bodies (I20), IDs and tubes (I7, I8,
//! I17), and `DEADLINE_SOON` (I5).

use std::collections::{HashMap, HashSet};

use trellis_types::JobId;

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{Body, Call, Reply},
    partition::Partition,
};

pub(super) fn check(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Vec<Finding> {
    let mut puts: HashMap<&str, (usize, &Body)> = HashMap::new();
    for (index, op) in run.ops.iter().enumerate() {
        if let Call::Put { body, .. } = &op.call
            && let Some(key) = &body.key
        {
            puts.insert(key, (index, body));
        }
    }
    let mut findings = Vec::new();
    let mut bodies_compared = 0;
    let mut ids: HashMap<&str, (JobId, usize)> = HashMap::new();
    let mut reported_connections = HashSet::new();
    let mut report = |invariant, index: usize, description: String, ops: Vec<usize>| {
        let excerpt = display::format_ops(run, ops);
        findings.push(Finding::new(
            run,
            invariant,
            run.ops[index].completed_at,
            description,
            excerpt,
        ));
    };
    // For each connection, the invocation time of its first successful reserve or touch.
    let mut first_reserved: HashMap<u64, u64> = HashMap::new();
    for op in &run.ops {
        if let Some(Reply::Reserved { .. } | Reply::Touched) = op.reply() {
            let since = first_reserved.entry(op.connection).or_insert(op.invoked_at);
            *since = (*since).min(op.invoked_at);
        }
    }
    for (index, op) in run.ops.iter().enumerate() {
        let Some(reply) = op.reply() else { continue };
        match (reply, &op.call) {
            (Reply::Inserted { job }, Call::Put { body, .. }) => {
                if let Some(key) = &body.key {
                    ids.entry(key).or_insert((*job, index));
                }
            }
            (Reply::Reserved { job, body } | Reply::Found { job, body }, call) => {
                bodies_compared += 1;
                let Some((key, (put, put_body))) =
                    body.key.as_deref().and_then(|key| puts.get_key_value(key))
                else {
                    let description = format!("job {job} has a body that no client put");
                    let put_op = partition
                        .by_id
                        .get(&job.0)
                        .map(|job| partition.jobs[*job].put);
                    report(
                        Invariant::I20,
                        index,
                        description,
                        put_op.into_iter().chain([index]).collect(),
                    );
                    continue;
                };
                if body != *put_body {
                    let description = format!(
                        "the body [{key}] of job {job} was put as {} bytes with CRC {:08x} and returned as {} bytes with CRC {:08x}",
                        put_body.bytes, put_body.crc, body.bytes, body.crc
                    );
                    report(Invariant::I20, index, description, vec![*put, index]);
                }
                if let Some(refusal) = run.ops[*put].reply().filter(|reply| reply.is_refusal()) {
                    let description =
                        format!("the put of [{key}] got {refusal}, but was stored as job {job}");
                    report(Invariant::I17, index, description, vec![*put, index]);
                }
                let (first_id, first) = *ids.entry(key).or_insert((*job, index));
                if first_id != *job {
                    let description =
                        format!("the put of [{key}] has two IDs, {first_id} and {job}");
                    report(Invariant::I7, index, description, vec![*put, first, index]);
                }
                if call.job().is_some_and(|requested| requested != *job) {
                    let description =
                        format!("the reply contains job {job}, which was not requested");
                    report(Invariant::I17, index, description, vec![index]);
                }
                if let (Call::Reserve { tubes, .. }, Call::Put { tube, .. }) =
                    (call, &run.ops[*put].call)
                    && !tubes.contains(tube)
                {
                    let description = format!(
                        "job {job} of tube {tube} was delivered to a client that does not watch that tube"
                    );
                    report(Invariant::I8, index, description, vec![*put, index]);
                }
            }
            (Reply::DeadlineSoon, Call::Reserve { .. }) => {
                let has_reserved = first_reserved
                    .get(&op.connection)
                    .is_some_and(|since| *since < op.completed_at);
                if !has_reserved && reported_connections.insert(op.connection) {
                    let description =
                        "DEADLINE_SOON was sent to a client that never held a job".to_owned();
                    report(Invariant::I5, index, description, vec![index]);
                }
            }
            (Reply::JobStats(stats), Call::StatsJob { job }) => {
                if stats.job != *job {
                    let description = format!(
                        "the reply describes job {}, which was not requested",
                        stats.job
                    );
                    report(Invariant::I17, index, description, vec![index]);
                }
            }
            (reply, call) => {
                if !is_valid_reply(reply, call) {
                    let description = "the reply is not valid for this request".to_owned();
                    report(Invariant::I17, index, description, vec![index]);
                }
            }
        }
    }
    coverage
        .conditions
        .insert("bodies compared".to_owned(), bodies_compared);
    findings
}

/// Whether the protocol allows `reply` in response to `call`, for the pairs that [`check`] does not
/// handle itself.
fn is_valid_reply(reply: &Reply, call: &Call) -> bool {
    match reply {
        Reply::OutOfMemory => true,
        // Any request may get this error. I26 says when.
        Reply::InternalError => true,
        Reply::Draining => matches!(call, Call::Put { .. }),
        Reply::NotFound => !matches!(
            call,
            Call::Put { .. } | Call::Reserve { .. } | Call::Kick { .. }
        ),
        Reply::TimedOut | Reply::DeadlineSoon => matches!(call, Call::Reserve { .. }),
        Reply::Deleted => matches!(call, Call::Delete { .. }),
        Reply::Released => matches!(call, Call::Release { .. }),
        Reply::Buried => matches!(call, Call::Bury { .. }),
        Reply::Touched => matches!(call, Call::Touch { .. }),
        Reply::Kicked { .. } => matches!(call, Call::Kick { .. }),
        Reply::KickedJob => matches!(call, Call::KickJob { .. }),
        Reply::Paused => matches!(call, Call::PauseTube { .. }),
        Reply::TubeStats(_) => matches!(call, Call::StatsTube { .. }),
        // `check` has already handled the valid uses of these replies, and `Other` has none.
        Reply::Inserted { .. }
        | Reply::Reserved { .. }
        | Reply::Found { .. }
        | Reply::JobStats(_)
        | Reply::Other { .. } => false,
    }
}
