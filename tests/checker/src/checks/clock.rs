//! I12: the cluster's time never runs back, nor ahead of real time.

use std::collections::BTreeSet;

use trellis_types::{GroupId, JobId};

use crate::{
    Coverage, Finding, Invariant, Run,
    history::{Call, MILLI, Nanos, NodeEvent, Reply, SECOND},
    partition::Plan,
    slice,
};

/// A failover over a slow network leaves cluster time behind by the delay of its messages. After all nodes were down, it
/// catches up with the wall clocks in one step (design 4.4). This is far less than any injected clock error.
const COLD_START_STEP_MAX: Nanos = 2 * SECOND;

/// Samples of the nodes, ages of jobs, and waits that end.
pub(super) fn check(run: &Run, plan: &Plan, coverage: &mut Coverage) -> Vec<Finding> {
    let each = run.groups.all().iter();
    let samples: Vec<_> = each
        .filter_map(|group| samples(run, *group, coverage))
        .collect();
    let others = [ages(run, plan, coverage), waits(run)];
    samples
        .into_iter()
        .chain(others.into_iter().flatten())
        .collect()
}

/// More applied, and yet an earlier time.
fn samples(run: &Run, group: GroupId, coverage: &mut Coverage) -> Option<Finding> {
    let mut told: Vec<_> = run
        .samples
        .iter()
        .filter(|sample| run.groups.of_node(&sample.node) == Some(group))
        .filter_map(|sample| Some((sample.applied, sample.now?, sample)))
        .collect();
    let what = "samples of the cluster's time".to_owned();
    *coverage.conditions.entry(what).or_default() += told.len() as u64;
    told.sort_by_key(|(applied, now, _)| (*applied, *now));
    // A node reads index and time one after the other, while it goes on applying.
    let apart = run.header.bounds.late_ms;
    let mut latest = None;
    for (applied, now, sample) in told {
        if let Some((before, then, of)) = latest
            && now.saturating_add(apart) < then
        {
            let words = format!(
                "the cluster's time was {then} ms at applied index {before} and {now} ms at {applied}"
            );
            let lines = vec![line(run, of), line(run, sample)];
            return Some(Finding::new(run, Invariant::I12, sample.t, words, lines));
        }
        latest = Some((applied, now, sample));
    }
    None
}

fn line(run: &Run, sample: &crate::run::Sample) -> String {
    format!(
        "{} {}: applied {} at {} ms",
        slice::moment(run, sample.t),
        sample.node,
        sample.applied,
        sample.now.unwrap_or_default()
    )
}

/// Whether all nodes of the group were down at some time between `from` and `to`.
fn was_down(run: &Run, group: GroupId, from: Nanos, to: Nanos) -> bool {
    let mut running = BTreeSet::new();
    let events = run.node_events.iter();
    events
        .filter(|(_, node, _)| run.groups.of_node(node) == Some(group))
        .any(|(t, node, event)| match event {
            NodeEvent::Started => {
                running.insert(node);
                false
            }
            NodeEvent::Killed => {
                running.remove(node) && running.is_empty() && (from..to).contains(t)
            }
            NodeEvent::DiskFailed => false,
        })
}

/// A job is as old as the time since its put.
fn ages(run: &Run, plan: &Plan, coverage: &mut Coverage) -> Option<Finding> {
    let early = run.header.bounds.early_ms.saturating_mul(MILLI);
    let late = run.header.bounds.late_ms.saturating_mul(MILLI);
    let mut ages = 0;
    for job in &plan.jobs {
        let put = &run.ops[job.put];
        for at in &job.ops {
            let op = &run.ops[*at];
            let Some(Reply::JobStats(seen)) = op.answer() else {
                continue;
            };
            ages += 1;
            // Whole seconds, cut off.
            let least = seen.age.saturating_mul(SECOND);
            let most = seen.age.saturating_add(1).saturating_mul(SECOND);
            let longest = op.heard.saturating_sub(put.from).saturating_add(early);
            let put_at = if put.answer().is_some() {
                put.heard
            } else {
                op.from
            };
            // A second comes no sooner than the log moves.
            let group = JobId(job.facts.id).group();
            let log = run.standstill(&[group]);
            let until = log.put_off(put_at.saturating_add(most));
            let is_too_old = least > longest
                && (least - longest > COLD_START_STEP_MAX
                    || !was_down(run, group, put.from, op.heard));
            if is_too_old || until.saturating_add(late) < op.from {
                let words = format!(
                    "job {} is {} s old, and yet between {:.3} s and {:.3} s have gone by since its put",
                    job.facts.id,
                    seen.age,
                    seconds(op.from.saturating_sub(put_at)),
                    seconds(op.heard.saturating_sub(put.from)),
                );
                let slice = slice::lines(run, [job.put, *at]);
                return Some(Finding::new(run, Invariant::I12, op.heard, words, slice));
            }
        }
    }
    coverage.conditions.insert("ages of jobs".to_owned(), ages);
    None
}

fn seconds(time: Nanos) -> f64 {
    time as f64 / SECOND as f64
}

/// A wait does not time out before its time.
fn waits(run: &Run) -> Option<Finding> {
    let early = run.header.bounds.early_ms.saturating_mul(MILLI);
    run.ops.iter().enumerate().find_map(|(at, op)| {
        let Call::Reserve { timeout, .. } = &op.call else {
            return None;
        };
        if op.answer() != Some(&Reply::TimedOut) {
            return None;
        }
        let waited = op.heard - op.from;
        let words = match timeout {
            None => "a wait without an end timed out".to_owned(),
            // A draining node answers within a second, so that the client can settle its jobs (docs/COMPAT.md).
            Some(_) if run.is_during_drain(op) => return None,
            Some(timeout) if waited.saturating_add(early) < timeout.as_ms() * MILLI => {
                format!(
                    "a wait of {} s timed out after {:.3} s",
                    timeout.0,
                    seconds(waited)
                )
            }
            Some(_) => return None,
        };
        let slice = slice::lines(run, [at]);
        Some(Finding::new(run, Invariant::I12, op.heard, words, slice))
    })
}
