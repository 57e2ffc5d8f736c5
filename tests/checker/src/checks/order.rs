//! Checks I8 and I17 without a search: a reserve must not get a worse job, or `TIMED_OUT`, if some
//! job was certainly ready from its request to its reply.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{Seconds, TubeName};

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{Call, Nanos, Reply},
    partition::{Partition, TubeHistory},
};

/// An interval in which a job was ready in every possible order of the operations.
#[derive(Clone, Copy, Debug)]
struct ReadyInterval {
    from: Nanos,
    to: Nanos,
    /// The job's priority and ID. A smaller key is delivered first.
    key: (u32, u64),
    job: usize,
    /// The index of the put or release that made the job ready.
    ready_op: usize,
}

/// Reports the first violation in each tube that is not in `failed_tubes`.
pub(super) fn check(
    run: &Run,
    partition: &Partition,
    failed_tubes: &BTreeSet<TubeName>,
    coverage: &mut Coverage,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut checked = 0;
    for (name, tube) in partition
        .tubes
        .iter()
        .filter(|(name, _)| !failed_tubes.contains(*name))
    {
        let ready = ready_intervals(run, partition, tube);
        let pauses = pause_intervals(run, tube);
        let completed_reserves = completed_reserves(run, partition, tube);
        checked += completed_reserves.len() as u64;
        if let Some(finding) =
            first_violation(run, partition, name, &ready, &pauses, &completed_reserves)
        {
            findings.push(finding);
        }
    }
    coverage.conditions.insert(
        "reserves compared with jobs known to be ready".to_owned(),
        checked,
    );
    findings
}

/// Returns the reserves that got a job of `tube` or prove that it was empty, in order of
/// invocation. Each comes with the job that it got.
fn completed_reserves(
    run: &Run,
    partition: &Partition,
    tube: &TubeHistory,
) -> Vec<(usize, Option<usize>)> {
    let mut reserves = Vec::new();
    for job in &tube.jobs {
        for op in &partition.jobs[*job].ops {
            let is_reserve = matches!(run.ops[*op].call, Call::Reserve { .. });
            if is_reserve && matches!(run.ops[*op].reply(), Some(Reply::Reserved { .. })) {
                reserves.push((*op, Some(*job)));
            }
        }
    }
    for op in &tube.ops {
        let operation = &run.ops[*op];
        let is_reserve = matches!(operation.call, Call::Reserve { .. });
        if is_reserve && !run.may_be_refused(operation) {
            reserves.push((*op, None));
        }
    }
    // An unseen reserve may have had any job at the time.
    reserves.retain(|(op, _)| {
        let op = &run.ops[*op];
        tube.unseen_reserves
            .held_until(op.completed_at, op.invoked_at)
            < op.invoked_at
    });
    reserves.sort_unstable();
    reserves
}

fn ready_intervals(run: &Run, partition: &Partition, tube: &TubeHistory) -> Vec<ReadyInterval> {
    let mut intervals = Vec::new();
    for job in &tube.jobs {
        let job_history = &partition.jobs[*job];
        for ready_op in &job_history.ops {
            let op = &run.ops[*ready_op];
            let priority = match (&op.call, op.reply()) {
                (
                    Call::Put {
                        priority,
                        delay: Seconds(0),
                        ..
                    },
                    Some(Reply::Inserted { .. }),
                )
                | (
                    Call::Release {
                        priority,
                        delay: Seconds(0),
                        ..
                    },
                    Some(Reply::Released),
                ) => priority.0,
                _ => continue,
            };
            // The interval ends at the invocation of the first other write to the job that may have
            // taken effect after this one.
            let others = job_history.ops.iter().filter(|other| **other != *ready_op);
            let to = others
                .map(|other| &run.ops[*other])
                .filter(|other| !other.call.is_read() && other.latest_effect() >= op.invoked_at)
                .map(|other| other.invoked_at)
                .min()
                .unwrap_or(Nanos::MAX);
            if to > op.completed_at {
                intervals.push(ReadyInterval {
                    from: op.completed_at,
                    to,
                    key: (priority, job_history.params.id),
                    job: *job,
                    ready_op: *ready_op,
                });
            }
        }
    }
    intervals.sort_by_key(|ready| ready.from);
    intervals
}

/// Returns the intervals in which the tube may have been paused.
fn pause_intervals(run: &Run, tube: &TubeHistory) -> Vec<(Nanos, Nanos)> {
    let interval = |op: &usize| {
        let operation = &run.ops[*op];
        let Call::PauseTube { tube, delay } = &operation.call else {
            return None;
        };
        let pause = delay.as_ms().saturating_mul(1_000_000);
        let pause_end = run
            .stalls_of(run.groups.owners(tube))
            .postpone(operation.latest_effect().saturating_add(pause));
        (delay.0 > 0).then(|| (operation.invoked_at, pause_end.saturating_add(run.late())))
    };
    tube.ops.iter().filter_map(interval).collect()
}

fn first_violation(
    run: &Run,
    partition: &Partition,
    name: &TubeName,
    ready: &[ReadyInterval],
    pauses: &[(Nanos, Nanos)],
    reserves: &[(usize, Option<usize>)],
) -> Option<Finding> {
    let mut upcoming = ready.iter().peekable();
    let mut ready_now: BTreeMap<(u32, u64), ReadyInterval> = BTreeMap::new();
    for (index, delivered) in reserves {
        let op = &run.ops[*index];
        while let Some(ready) = upcoming.next_if(|ready| ready.from <= op.invoked_at) {
            ready_now.insert(ready.key, *ready);
        }
        ready_now.retain(|_, ready| ready.to > op.invoked_at);
        if pauses
            .iter()
            .any(|(from, to)| *from <= op.completed_at && *to >= op.invoked_at)
        {
            continue;
        }
        // Compare with the best priority that the delivered job can have had, so that only a
        // certainly better job counts.
        let key = match delivered {
            None => None,
            Some(job) => Some((
                best_priority(run, partition, *job, *index)?,
                partition.jobs[*job].params.id,
            )),
        };
        let better = ready_now
            .values()
            .take_while(|ready| key.is_none_or(|key| ready.key < key))
            .find(|ready| ready.to > op.completed_at && Some(ready.job) != *delivered);
        let Some(better) = better else { continue };
        let waiting = partition.describe_job(run, better.job);
        let (invariant, description) = match delivered {
            Some(job) => (
                Invariant::I8,
                format!(
                    "{} was delivered while {waiting} was ready and ahead of it",
                    partition.describe_job(run, *job)
                ),
            ),
            None => (
                Invariant::I17,
                format!(
                    "a client was told that tube {name} had no ready job, while {waiting} was ready"
                ),
            ),
        };
        let put = delivered.map(|job| partition.jobs[job].put);
        let excerpt = display::format_ops(run, [better.ready_op, *index].into_iter().chain(put));
        return Some(Finding::new(
            run,
            invariant,
            op.completed_at,
            description,
            excerpt,
        ));
    }
    None
}

/// Returns the lowest (most urgent) priority that a put, release or bury may have given the job
/// before `reserve` completed.
fn best_priority(run: &Run, partition: &Partition, job: usize, reserve: usize) -> Option<u32> {
    let reserve = &run.ops[reserve];
    let priorities = partition.jobs[job]
        .ops
        .iter()
        .map(|op| &run.ops[*op])
        .filter(|op| op.invoked_at <= reserve.completed_at)
        .filter_map(|op| match &op.call {
            Call::Put { priority, .. }
            | Call::Release { priority, .. }
            | Call::Bury { priority, .. } => Some(priority.0),
            _ => None,
        });
    priorities.min()
}
