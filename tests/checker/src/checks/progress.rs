//! Checks I22 and I23: while faults leave a healthy majority, it serves its clients, and readiness
//! tells its nodes from a slow one.
//!
//! Only the writes of a healthy node's own clients count. A client of a proxy or load balancer may
//! be on any node.

use std::ops::Range;

use crate::{
    Availability, Coverage, Finding, Invariant, Operation, Run, display,
    history::{Call, MILLI, Nanos, Reply, SECOND},
    run::Period,
};

/// The longest time for which clients may wait without any write being acknowledged.
const PAUSE_MAX: Nanos = 5 * SECOND;

/// Replaces [`PAUSE_MAX`] while all nodes are slow, because an election takes several syncs.
const SHARED_PAUSE_MAX: Nanos = 10 * SECOND;

/// The time in which the cluster must have recognized a slow node, and replaced it as the leader.
const SETTLE_TIME: Nanos = 12 * SECOND;

/// The minimum time for which the latency and readiness checks are suspended after most nodes were
/// faulty at once. Writes must still be acknowledged during this time.
///
/// After such a fault, the cluster may keep a slow leader for 16 s, or for [`BACKOFF_FACTOR`] times
/// the length of the fault if that is longer. For example, the checks resume 20 s after a fault of
/// 2 s, and 30 s after a fault of 10 s.
const BACKOFF_TIME: Nanos = 20 * SECOND;
const BACKOFF_FACTOR: u64 = 3;

/// The share of writes that may be slow after [`SETTLE_TIME`].
const SLOW_PERCENT_MAX: usize = 5;

/// Fewer writes cannot show that the share holds. They can still violate it, because slow writes
/// are also few.
const WRITES_MIN: usize = 20;

/// A sample from the last moments of a period may already show the repair that ends it.
const REPAIR_TIME: Nanos = SECOND;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let Some(progress) = &run.header.progress else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for group in run.groups.all() {
        if let Some(schedule) = run.schedule() {
            coverage.availability.scheduled_ms += (schedule.end - schedule.start) / MILLI;
        }
        let (mut previous_end, mut backoff_end) = (None, 0);
        for period in run.periods(*group, progress) {
            // Find when most nodes were last faulty at once. That is `period` itself if all nodes
            // are slow in it. Otherwise it is the gap after the previous period, because the
            // periods of a fault schedule cover all times with a healthy majority.
            let shared_fault = if period.has_shared_slowness {
                period.from..period.to
            } else {
                previous_end.unwrap_or(period.from)..period.from
            };
            if period.is_scheduled && run.may_cause_resignations(&shared_fault) {
                let length = shared_fault.end - shared_fault.start;
                backoff_end =
                    (shared_fault.end + BACKOFF_TIME.max(length * BACKOFF_FACTOR)).max(backoff_end);
            }
            previous_end = Some(period.to);
            let mut settled_at = period.from.saturating_add(SETTLE_TIME);
            if period.is_scheduled && period.has_faulty_node {
                settled_at = settled_at.max(backoff_end);
            }
            let writes = healthy_writes(run, &period);
            let latency_max = progress.latency_ms.saturating_mul(MILLI);
            let pauses = if period.is_scheduled {
                check_gaps(run, &period, &writes, &mut coverage.availability)
            } else {
                check_pauses(run, &period, &writes)
            };
            for (label, judgment) in [
                ("pauses", pauses),
                (
                    "latency",
                    check_latency(run, &period, &writes, settled_at, latency_max),
                ),
                ("readiness", check_readiness(run, &period, settled_at)),
            ] {
                let label = format!("fault periods judged for {label}");
                *coverage.conditions.entry(label).or_default() += u64::from(judgment.is_some());
                findings.extend(judgment.and_then(Result::err));
            }
        }
    }
    findings
}

/// `None` if the period is too short, or has too few observations.
type Judgment = Option<Result<(), Finding>>;

/// A write, with its index in [`Run::ops`].
type Write<'a> = (usize, &'a Operation);

/// Returns the writes that were pending at a healthy node during the period, in order of
/// invocation.
fn healthy_writes<'a>(run: &'a Run, period: &Period<'_>) -> Vec<Write<'a>> {
    let is_included = |(_, op): &Write<'_>| {
        op.completed_at > period.from
            && op.invoked_at < period.to
            && !op.call.may_bypass_log()
            && period.healthy.contains(&run.client_and_node(op).1)
            && run.is_group_local(op)
    };
    run.ops.iter().enumerate().filter(is_included).collect()
}

/// A reserve may be waiting for a job, so its duration shows nothing.
fn expects_prompt_reply((_, op): &&Write<'_>) -> bool {
    !matches!(op.call, Call::Reserve { .. })
}

fn pause_max(period: &Period<'_>) -> Nanos {
    if period.has_shared_slowness {
        SHARED_PAUSE_MAX
    } else {
        PAUSE_MAX
    }
}

/// Returns the times of the acknowledgements, in order.
fn acknowledgements(writes: &[Write<'_>]) -> Vec<Nanos> {
    let acknowledged = writes.iter().filter(|(_, op)| op.is_acknowledged());
    let mut times: Vec<Nanos> = acknowledged.map(|(_, op)| op.completed_at).collect();
    times.sort_unstable();
    times
}

fn pause_finding(
    run: &Run,
    period: &Period<'_>,
    pause: Range<Nanos>,
    excerpt: Vec<String>,
) -> Finding {
    let description = format!(
        "the healthy nodes {} acknowledged no write from {} to {}",
        period.healthy.join(", "),
        display::format_time(run, pause.start),
        display::format_time(run, pause.end)
    );
    Finding::new(
        run,
        Invariant::I22,
        pause.start + pause_max(period),
        description,
        excerpt,
    )
}

/// Checks that the time between consecutive acknowledged writes in `period` is never too long.
/// Unlike [`check_pauses`], this also finds an outage in which the nodes refuse connections, so
/// that no write begins. It requires clients that write continuously, as in a fault schedule.
fn check_gaps(
    run: &Run,
    period: &Period<'_>,
    writes: &[Write<'_>],
    availability: &mut Availability,
) -> Judgment {
    let mut times = vec![period.from];
    times.extend(
        acknowledgements(writes)
            .into_iter()
            .filter(|time| *time < period.to),
    );
    times.push(period.to);
    let gaps = times.windows(2).map(|pair| pair[0]..pair[1]);
    let longest = gaps.max_by_key(|gap| gap.end - gap.start)?;
    let pause = longest.end - longest.start;
    if !period.has_shared_slowness {
        availability.longest_pause_ms = availability.longest_pause_ms.max(pause / MILLI);
    }
    if period.to - period.from <= pause_max(period) {
        return None;
    }
    availability.judged_ms += (period.to - period.from) / MILLI;
    if pause > pause_max(period) {
        return Some(Err(pause_finding(run, period, longest, Vec::new())));
    }
    Some(Ok(()))
}

/// Checks that each write is soon followed by an acknowledgement, of itself or of another write.
fn check_pauses(run: &Run, period: &Period<'_>, writes: &[Write<'_>]) -> Judgment {
    let acks = acknowledgements(writes);
    let mut judgment = None;
    for (index, op) in writes.iter().filter(expects_prompt_reply) {
        let since = op.invoked_at.max(period.from);
        let deadline = since + pause_max(period);
        // A write that an earlier fault made fail, or that met a limit, does not show that a client
        // is waiting.
        let is_waiting = (op.invoked_at >= period.from || op.completed_at > deadline)
            && op.reply() != Some(&Reply::OutOfMemory);
        if !is_waiting || deadline > period.to {
            continue;
        }
        let next_ack = acks.get(acks.partition_point(|time| *time < since));
        let until = next_ack.map_or(period.to, |time| period.to.min(*time));
        if until > deadline {
            let excerpt = display::format_ops(run, [*index]);
            return Some(Err(pause_finding(run, period, since..until, excerpt)));
        }
        judgment = Some(Ok(()));
    }
    judgment
}

/// Checks that nearly all writes after `settled_at` are acknowledged within `latency_max`.
fn check_latency(
    run: &Run,
    period: &Period<'_>,
    writes: &[Write<'_>],
    settled_at: Nanos,
    latency_max: Nanos,
) -> Judgment {
    let window = settled_at..period.to.saturating_sub(latency_max);
    let settled = writes.iter().filter(expects_prompt_reply);
    let (fast, slow): (Vec<&Write<'_>>, Vec<_>) = settled
        .filter(|(_, op)| window.contains(&op.invoked_at))
        .partition(|(_, op)| {
            op.is_acknowledged() && op.completed_at - op.invoked_at <= latency_max
        });
    let count = fast.len() + slow.len();
    if period.has_shared_slowness {
        return None;
    }
    if slow.len() * 100 <= count.max(WRITES_MIN) * SLOW_PERCENT_MAX {
        return (count >= WRITES_MIN).then_some(Ok(()));
    }
    let description = format!(
        "until {}, the healthy nodes {} acknowledged only {} of {count} writes within {} ms",
        display::format_time(run, window.end),
        period.healthy.join(", "),
        fast.len(),
        latency_max / MILLI
    );
    let excerpt = display::format_ops(run, slow.iter().take(3).map(|(index, _)| *index));
    let finding = Finding::new(run, Invariant::I22, window.start, description, excerpt);
    Some(Err(finding))
}

/// Checks that after `settled_at`, healthy nodes are always ready and slow nodes are never ready.
fn check_readiness(run: &Run, period: &Period<'_>, settled_at: Nanos) -> Judgment {
    let window = settled_at..period.to.saturating_sub(REPAIR_TIME);
    let mut judgment = None;
    for sample in &run.samples {
        let Some(is_ready) = sample.ready.filter(|_| window.contains(&sample.time)) else {
            continue;
        };
        let node = sample.node.as_str();
        let may_have_verdict =
            || period.is_scheduled && sample.time < run.verdict_end(node, period.from) + PAUSE_MAX;
        let problem = if is_ready && period.slow.contains(&node) {
            "is slow, but ready"
        } else if !is_ready && period.healthy.contains(&node) && !may_have_verdict() {
            "is healthy, but not ready"
        } else {
            judgment = Some(Ok(()));
            continue;
        };
        let since = display::format_time(run, period.from);
        let description = format!("{node} {problem}; the faults have not changed since {since}");
        let finding = Finding::new(run, Invariant::I23, sample.time, description, Vec::new());
        return Some(Err(finding));
    }
    judgment
}
