//! Checks I12: cluster time never runs backward or ahead of real time.

use trellis_types::{GroupId, JobId};

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{Call, MILLI, Nanos, NodeEvent, Reply, SECOND},
    partition::Partition,
};

/// Checks cluster time as seen in status samples, in the ages of jobs and in reserve timeouts.
pub(super) fn check(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Vec<Finding> {
    let groups = run.groups.all().iter();
    let sample_findings: Vec<_> = groups
        .filter_map(|group| check_samples(run, *group, coverage))
        .collect();
    let others = [
        check_ages(run, partition, coverage),
        check_reserve_timeouts(run),
    ];
    sample_findings
        .into_iter()
        .chain(others.into_iter().flatten())
        .collect()
}

/// Checks that the group's cluster time does not decrease as the applied index increases.
fn check_samples(run: &Run, group: GroupId, coverage: &mut Coverage) -> Option<Finding> {
    let mut samples: Vec<_> = run
        .samples
        .iter()
        .filter(|sample| run.groups.group_of(&sample.node) == Some(group))
        .filter_map(|sample| Some((sample.applied_index, sample.cluster_time?, sample)))
        .collect();
    let label = "cluster time samples".to_owned();
    *coverage.conditions.entry(label).or_default() += samples.len() as u64;
    samples.sort_by_key(|(applied, now, _)| (*applied, *now));
    // Allow some tolerance, because the history format lets a sample read its index and its time
    // separately.
    let tolerance_ms = run.header.bounds.late_ms;
    // Compare with the highest time so far, so that a regression in many small steps is detected
    // too.
    let mut highest = None;
    for (applied, now, sample) in samples {
        if let Some((highest_index, highest_time, highest_sample)) = highest
            && now.saturating_add(tolerance_ms) < highest_time
        {
            let description = format!(
                "cluster time was {highest_time} ms at applied index {highest_index} and {now} ms at {applied}"
            );
            let lines = vec![
                format_sample(run, highest_sample),
                format_sample(run, sample),
            ];
            return Some(Finding::new(
                run,
                Invariant::I12,
                sample.time,
                description,
                lines,
            ));
        }
        if highest.is_none_or(|(_, highest_time, _)| now >= highest_time) {
            highest = Some((applied, now, sample));
        }
    }
    None
}

fn format_sample(run: &Run, sample: &crate::run::Sample) -> String {
    format!(
        "{} {}: applied {} at {} ms",
        display::format_time(run, sample.time),
        sample.node,
        sample.applied_index,
        sample.cluster_time.unwrap_or_default()
    )
}

/// Checks that the age in each `stats-job` reply matches the real time since the job's put.
fn check_ages(run: &Run, partition: &Partition, coverage: &mut Coverage) -> Option<Finding> {
    let (early, late) = (run.early(), run.late());
    let mut ages_checked = 0;
    for job in &partition.jobs {
        let put = &run.ops[job.put];
        for index in &job.ops {
            let op = &run.ops[*index];
            let Some(Reply::JobStats(stats)) = op.reply() else {
                continue;
            };
            ages_checked += 1;
            // The reported age is rounded down to whole seconds.
            let age_min = stats.age.saturating_mul(SECOND);
            let age_max = stats.age.saturating_add(1).saturating_mul(SECOND);
            let elapsed_max = op
                .completed_at
                .saturating_sub(put.invoked_at)
                .saturating_add(early);
            let put_at = if put.reply().is_some() {
                put.completed_at
            } else {
                op.invoked_at
            };
            // The age does not advance while the log is stalled.
            let group = JobId(job.params.id).group();
            let stalls = run.stalls_of(&[group]);
            let downtime = recovery_downtime(run, group, put.invoked_at, op.completed_at);
            coverage.excuse_one("of job ages: a recovery stopped time", downtime > 0);
            let next_second_due =
                stalls.postpone(put_at.saturating_add(age_max).saturating_add(downtime));
            if age_min > elapsed_max || next_second_due.saturating_add(late) < op.invoked_at {
                let description = format!(
                    "job {} is {} s old, but between {:.3} s and {:.3} s have passed since its put",
                    job.params.id,
                    stats.age,
                    seconds(op.invoked_at.saturating_sub(put_at)),
                    seconds(op.completed_at.saturating_sub(put.invoked_at)),
                );
                let excerpt = display::format_ops(run, [job.put, *index]);
                return Some(Finding::new(
                    run,
                    Invariant::I12,
                    op.completed_at,
                    description,
                    excerpt,
                ));
            }
        }
    }
    coverage
        .conditions
        .insert("job ages".to_owned(), ages_checked);
    None
}

/// Returns how much cluster time `group` may have lost in its recoveries between `from` and `to`.
///
/// Unlike a restart or a restore, a recovery continues from the time of the survivor's last write.
/// If the survivor is killed at 10 s and commits again at 18 s, older jobs stay 8 s too young.
fn recovery_downtime(run: &Run, group: GroupId, from: Nanos, to: Nanos) -> Nanos {
    let mut downtime = 0;
    for (recovered_at, survivor, event) in &run.node_events {
        let is_relevant = *event == NodeEvent::Recovered
            && (from..to).contains(recovered_at)
            && run.groups.group_of(survivor) == Some(group);
        if !is_relevant {
            continue;
        }
        let kill = run.node_events.iter().rfind(|(time, node, event)| {
            *event == NodeEvent::Killed && node == survivor && time <= recovered_at
        });
        if let Some((killed_at, ..)) = kill {
            downtime += run.stalls_of(&[group]).postpone(*recovered_at) - *killed_at;
        }
    }
    downtime
}

fn seconds(time: Nanos) -> f64 {
    time as f64 / SECOND as f64
}

/// Checks that no reserve times out early, and that one without a timeout does not time out at all.
fn check_reserve_timeouts(run: &Run) -> Option<Finding> {
    let early = run.early();
    run.ops.iter().enumerate().find_map(|(index, op)| {
        let Call::Reserve { timeout, .. } = &op.call else {
            return None;
        };
        if op.reply() != Some(&Reply::TimedOut) {
            return None;
        }
        let waited = op.completed_at - op.invoked_at;
        let description = match timeout {
            None => "a reserve without a timeout timed out".to_owned(),
            Some(_) if run.may_be_refused(op) => return None,
            Some(timeout) if waited.saturating_add(early) < timeout.as_ms() * MILLI => {
                format!(
                    "a reserve with a timeout of {} s timed out after {:.3} s",
                    timeout.0,
                    seconds(waited)
                )
            }
            Some(_) => return None,
        };
        let excerpt = display::format_ops(run, [index]);
        Some(Finding::new(
            run,
            Invariant::I12,
            op.completed_at,
            description,
            excerpt,
        ))
    })
}
