//! Checks I27: no second worker gets a job while the first is healthy and within its TTR.
//!
//! The workers of the [long jobs](Profile::long_job_tubes) never abandon one, and finish it on any
//! connection. They start only at the highest feature level, and outlast the node lease.

use trellis_types::JobId;

use crate::{
    Coverage, Finding, Invariant, Operation, Run, display,
    history::{Call, ClosedBy, Nanos, NodeEvent, Reply},
    partition::{JobHistory, Partition},
    run::RESTORE,
    workload::Profile,
};

pub(super) fn check(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Vec<Finding> {
    let tubes = Profile::long_job_tubes();
    let mut findings = Vec::new();
    for (number, job) in partition.jobs.iter().enumerate() {
        if !tubes.contains(&job.tube) {
            continue;
        }
        for &index in &job.ops {
            let held = &run.ops[index];
            if !matches!(held.reply(), Some(Reply::Reserved { .. } | Reply::Touched)) {
                continue;
            }
            count_reservation(run, job, held, coverage);
            let Some(second) = find_early_reserve(run, job, held) else {
                continue;
            };
            let taken_at = run.ops[second].completed_at;
            if let Some(label) = exemption(run, job, held, taken_at) {
                coverage.excuse(label, true);
                continue;
            }
            let description = format!(
                "{}: a second worker got it while the first was healthy and within its TTR",
                partition.describe_job(run, number)
            );
            let excerpt = display::format_ops(run, [index, second]);
            findings.push(Finding::new(
                run,
                Invariant::I27,
                taken_at,
                description,
                excerpt,
            ));
        }
    }
    findings
}

/// Counts the reservation if a fault has put it to the test.
fn count_reservation(run: &Run, job: &JobHistory, held: &Operation, coverage: &mut Coverage) {
    let is_finished_elsewhere = job.ops.iter().map(|index| &run.ops[*index]).any(|op| {
        op.reply() == Some(&Reply::Deleted)
            && op.connection != held.connection
            && run.client_and_node(op).0 == run.client_and_node(held).0
    });
    if is_finished_elsewhere {
        let label = "long jobs finished on a new connection".to_owned();
        *coverage.conditions.entry(label).or_default() += 1;
    }
}

/// Returns the first reserve that got the job while the reservation of `held` should have lasted.
fn find_early_reserve(run: &Run, job: &JobHistory, held: &Operation) -> Option<usize> {
    let ttr = job.params.ttr;
    let began_at = held.invoked_at.max(run.ops[job.put].invoked_at);
    let due = began_at + ttr..held.completed_at + ttr;
    let end = run.earliest_reservation_end(JobId(job.params.id).group(), due, ttr);
    let later = job.ops.iter().copied().filter(|index| {
        let op = &run.ops[*index];
        matches!(op.call, Call::Reserve { .. }) && held.completed_at < op.invoked_at
    });
    let second = later.min_by_key(|index| run.ops[*index].completed_at)?;
    let taken_at = run.ops[second].completed_at;
    // A command that has changed the reservation may have made the job ready, or moved it to
    // another connection. A `touch` that did so is checked by itself.
    let may_have_changed = job.ops.iter().map(|index| &run.ops[*index]).any(|op| {
        let keeps_reservation = match op.call {
            Call::Touch { .. } => op.connection == held.connection,
            Call::Delete { .. } => true,
            _ => op.call.claimed_job().is_none(),
        };
        !keeps_reservation
            && op.id != held.id
            && op.reply() != Some(&Reply::NotFound)
            && op.invoked_at < taken_at
            && held.invoked_at < op.latest_effect()
    });
    (taken_at < end && !may_have_changed).then_some(second)
}

/// Returns why the guarantees allow the job of `held` to be ready again by `taken_at`.
fn exemption(
    run: &Run,
    job: &JobHistory,
    held: &Operation,
    taken_at: Nanos,
) -> Option<&'static str> {
    let (session, from) = (held.connection, held.invoked_at);
    let closed = run.connections[&session].closed;
    let was_recovered = run.node_events.iter().any(|(time, node, event)| {
        *event == NodeEvent::Recovered
            && (from..taken_at).contains(time)
            && run.groups.group_of(node) == Some(JobId(job.params.id).group())
    });
    // A reservation that was taken over has no reserve on this connection, and is confirmed.
    let reserve = job.ops.iter().map(|index| &run.ops[*index]).rfind(|op| {
        op.connection == session
            && op.invoked_at <= from
            && matches!(op.reply(), Some(Reply::Reserved { .. }))
    });
    if closed.is_some_and(|(time, by)| by != ClosedBy::Server && time < taken_at) {
        Some("long job: its worker closed the connection")
    } else if run.may_have_broken(session, from, taken_at) {
        Some("long job: its connection broke outside the cluster")
    } else if was_recovered || run.had_fault(&[RESTORE], from, taken_at) {
        Some("long job: the cluster was replaced")
    } else if reserve.is_some_and(|op| run.may_be_unconfirmed(op)) {
        Some("long job: reserved in the last moment")
    } else {
        None
    }
}
