//! Checks the invariants of a sharded cluster: G4, G5, G7 and G9. The other checks apply to it as
//! they do to a single group.

use std::collections::{HashMap, HashSet};

use trellis_types::{GroupId, JobId, Seconds};

use crate::{
    Coverage, Finding, Invariant, Operation, Outcome, Run, display,
    history::{Call, MILLI, Nanos, NodeEvent, Reply, SECOND},
    partition::{JobHistory, Partition},
};

/// How long a job may stay ready while a reserve across groups waits for it and the groups involved
/// are healthy.
///
/// The router normally gets a notification and takes the job at once. If that is lost, it polls
/// again only after five seconds, which exceeds this bound.
const DELIVERY_DELAY_MAX: Nanos = 4 * SECOND;

/// How long a healthy group may take for an operation that involves no other group, in addition to
/// a reserve's timeout.
const LOCAL_LATENCY_MAX: Nanos = 4 * SECOND;

pub(super) fn check(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings: Vec<_> = check_id_groups(run).into_iter().collect();
    findings.extend(check_majorities(run, coverage));
    findings.extend(check_cross_group_reserves(run, partition, coverage));
    findings.extend(check_fault_isolation(run, coverage));
    findings
}

/// Checks G7: the ID of each new job names a group that owned its tube at some time.
fn check_id_groups(run: &Run) -> Option<Finding> {
    run.ops.iter().enumerate().find_map(|(index, op)| {
        let (Call::Put { tube, .. }, Some(Reply::Inserted { job })) = (&op.call, op.reply()) else {
            return None;
        };
        let owners = run.groups.owners(tube);
        let description = format!(
            "a put into tube {tube} of {owners:?} got the ID {job}, which belongs to group {}",
            job.group()
        );
        let excerpt = display::format_ops(run, [index]);
        (!owners.contains(&job.group()))
            .then(|| Finding::new(run, Invariant::G7, op.completed_at, description, excerpt))
    })
}

/// Checks G4: an operation is not acknowledged if a group that it needs had no majority from its
/// request to its reply.
fn check_majorities(run: &Run, coverage: &mut Coverage) -> Option<Finding> {
    let outages: Vec<_> = run
        .groups
        .all()
        .iter()
        .map(|id| majority_outages(run, *id))
        .collect();
    let mut requests = 0;
    for (index, op) in run.ops.iter().enumerate() {
        let mut needed = match (&op.call, op.reply()) {
            (Call::Reserve { tubes, .. }, Some(Reply::TimedOut)) => {
                let owners = tubes.iter().map(|tube| run.groups.owners(tube));
                owners.filter_map(sole_group).collect()
            }
            (Call::Reserve { .. }, Some(Reply::DeadlineSoon)) => Vec::new(),
            _ => Vec::from_iter(sole_group(&run.groups.involved(op))),
        }
        .into_iter();
        let lacked_majority = |group: &GroupId| {
            let mut intervals = outages[usize::from(group.0)].iter();
            intervals
                .any(|(from, to)| (*from..*to).contains(&op.invoked_at) && op.completed_at < *to)
        };
        let Some(group) = needed.find(lacked_majority) else {
            continue;
        };
        requests += 1;
        if op.is_acknowledged() {
            let description = format!(
                "group {group} had no majority, but a node acknowledged an operation for it"
            );
            let excerpt = display::format_ops(run, [index]);
            return Some(Finding::new(
                run,
                Invariant::G4,
                op.completed_at,
                description,
                excerpt,
            ));
        }
    }
    let label = "requests to a group without a majority".to_owned();
    coverage.conditions.insert(label, requests);
    None
}

fn sole_group(groups: &[GroupId]) -> Option<GroupId> {
    match groups {
        [group] => Some(*group),
        _ => None,
    }
}

/// Returns the intervals in which fewer of the group's nodes were running than a majority of its
/// initial size.
fn majority_outages(run: &Run, group: GroupId) -> Vec<(Nanos, Nanos)> {
    let Some(config) = run.header.groups.get(usize::from(group.0)) else {
        return Vec::new();
    };
    let mut alive: HashSet<&String> = config.nodes.iter().collect();
    let majority = alive.len() / 2 + 1;
    let mut outages: Vec<(Nanos, Nanos)> = Vec::new();
    for (time, node, event) in &run.node_events {
        if run.groups.group_of(node) != Some(group) {
            continue;
        }
        let alive_before = alive.len();
        match event {
            NodeEvent::Killed => alive.remove(node),
            NodeEvent::Started => alive.insert(node),
            NodeEvent::DiskFailed | NodeEvent::Recovered => false,
        };
        if alive_before >= majority && alive.len() < majority {
            outages.push((*time, Nanos::MAX));
        } else if alive_before < majority
            && alive.len() >= majority
            && let Some((_, to)) = outages.last_mut()
        {
            *to = *time;
        }
    }
    outages
}

/// Checks G5: a blocked reserve across groups gets a new job within [`DELIVERY_DELAY_MAX`]. Tubes
/// with a pause in the run are skipped.
fn check_cross_group_reserves(
    run: &Run,
    partition: &Partition,
    coverage: &mut Coverage,
) -> Option<Finding> {
    let paused: HashSet<_> = run
        .ops
        .iter()
        .filter_map(|op| match &op.call {
            Call::PauseTube { tube, delay } if delay.0 > 0 => Some(tube),
            _ => None,
        })
        .collect();
    let (mut count, mut slowest, mut finding) = (0, 0, None);
    for job_history in partition
        .jobs
        .iter()
        .filter(|job| !paused.contains(&job.tube))
    {
        let Some((ready_at, index)) = first_cross_group_reserve(run, job_history) else {
            continue;
        };
        let op = &run.ops[index];
        let stalls = run.stalls_of(&[JobId(job_history.params.id).group()]);
        let since = stalls.postpone(ready_at.max(op.invoked_at));
        let latency = op.completed_at.saturating_sub(since);
        (count, slowest) = (count + 1, latency.max(slowest));
        if latency > DELIVERY_DELAY_MAX && finding.is_none() {
            let description = format!(
                "job {} was ready for {:.3} s while a reserve was blocked on its tube",
                job_history.params.id,
                latency as f64 / SECOND as f64
            );
            let excerpt = display::format_ops(run, [job_history.put, index]);
            finding = Some(Finding::new(
                run,
                Invariant::G5,
                op.completed_at,
                description,
                excerpt,
            ));
        }
    }
    let conditions = &mut coverage.conditions;
    conditions.insert(
        "jobs for reserves blocked in several groups".to_owned(),
        count,
    );
    conditions.insert(
        "ms for the slowest delivery across groups".to_owned(),
        slowest / MILLI,
    );
    finding
}

/// Returns the time by which the job was certainly ready, and the index of the reserve that first
/// got it.
///
/// Returns `None` unless the job had no delay, the reserve could block and spanned groups, and
/// neither the job's group nor that of the client's node had a fault.
fn first_cross_group_reserve(run: &Run, job_history: &JobHistory) -> Option<(Nanos, usize)> {
    let put = &run.ops[job_history.put];
    let Call::Put { delay, .. } = put.call else {
        return None;
    };
    let ready_at = put.reply().is_some().then_some(put.completed_at)?;
    let mut others = job_history.ops.iter().copied();
    let first =
        others.find(|index| *index != job_history.put && !run.ops[*index].call.is_read())?;
    let op = &run.ops[first];
    let Call::Reserve { tubes, timeout } = &op.call else {
        return None;
    };
    let node_group = run.groups.group_of(run.client_and_node(op).1)?;
    let needed = [node_group, JobId(job_history.params.id).group()];
    let from = ready_at.min(op.invoked_at);
    let is_healthy = needed
        .iter()
        .all(|group| run.is_fault_free_in(*group, from, op.completed_at));
    let is_cross_group = *timeout != Some(Seconds(0)) && run.groups.spans_groups(tubes);
    let was_reserved = matches!(op.reply(), Some(Reply::Reserved { .. }));
    // Another write to the job that began before the reply may have made it unavailable for a
    // while.
    let is_uncontended = job_history.ops.iter().all(|index| {
        let other = &run.ops[*index];
        *index == first
            || *index == job_history.put
            || other.call.is_read()
            || other.invoked_at > op.completed_at
    });
    (delay.0 == 0 && is_cross_group && was_reserved && is_healthy && is_uncontended)
        .then_some((ready_at, first))
}

/// Checks G9: during a fault elsewhere, a healthy group promptly serves the operations that involve
/// no other group.
fn check_fault_isolation(run: &Run, coverage: &mut Coverage) -> Option<Finding> {
    // Once a connection has reserved a job of another group, its reserves also check for
    // `DEADLINE_SOON` there.
    let mut first_remote_job: HashMap<u64, Nanos> = HashMap::new();
    for op in &run.ops {
        if let Some(Reply::Reserved { job, .. }) = op.reply()
            && run.groups.group_of(run.client_and_node(op).1) != Some(job.group())
        {
            let since = first_remote_job
                .entry(op.connection)
                .or_insert(op.invoked_at);
            *since = (*since).min(op.invoked_at);
        }
    }
    let (mut count, mut slowest, mut first_finding) = (0, 0, None);
    for (index, op) in run.ops.iter().enumerate() {
        let Some(group) = run.groups.group_of(run.client_and_node(op).1) else {
            continue;
        };
        let is_reserve = matches!(op.call, Call::Reserve { .. });
        let had_remote_job = first_remote_job
            .get(&op.connection)
            .is_some_and(|since| *since < op.invoked_at);
        if op.completed_at == Nanos::MAX
            || !run.is_group_local(op)
            || (is_reserve && had_remote_job)
            || !run.is_fault_free_in(group, op.invoked_at, op.completed_at)
            || run.is_fault_free(op.invoked_at, op.completed_at)
        {
            continue;
        }
        let latency = op.completed_at - op.invoked_at;
        let excess = latency.saturating_sub(reserve_timeout(op));
        (count, slowest) = (count + 1, excess.max(slowest));
        if (excess > LOCAL_LATENCY_MAX || was_unavailable(op)) && first_finding.is_none() {
            first_finding = Some(isolation_finding(run, group, index, latency));
        }
    }
    let conditions = &mut coverage.conditions;
    conditions.insert(
        "replies of a healthy group while another had a fault".to_owned(),
        count,
    );
    conditions.insert(
        "ms for the slowest reply of a healthy group".to_owned(),
        slowest / MILLI,
    );
    first_finding
}

/// Returns how long `op` may block by request: the timeout of a reserve, and zero for other
/// operations.
fn reserve_timeout(op: &Operation) -> Nanos {
    match &op.call {
        Call::Reserve { timeout, .. } => {
            timeout.map_or(Nanos::MAX, |time| time.as_ms().saturating_mul(MILLI))
        }
        _ => 0,
    }
}

/// Whether the node replied that it was unavailable, or did not reply in time. A closed connection
/// does not count, because it may have had a session in the failed group.
fn was_unavailable(op: &Operation) -> bool {
    match &op.outcome {
        Outcome::Replied(reply) => matches!(reply, Reply::InternalError | Reply::Draining),
        Outcome::Unknown(reason) => reason == "timeout",
    }
}

fn isolation_finding(run: &Run, group: GroupId, index: usize, latency: Nanos) -> Finding {
    let description = format!(
        "group {group} had no fault, but an operation on it alone was slow or refused ({:.3} s)",
        latency as f64 / SECOND as f64
    );
    let excerpt = display::format_ops(run, [index]);
    Finding::new(
        run,
        Invariant::G9,
        run.ops[index].completed_at,
        description,
        excerpt,
    )
}
