//! Checks I10 and I11: the counters of each node match its jobs, and all nodes have the same state.

use std::collections::{BTreeMap, HashMap};

use trellis_types::Priority;

use crate::{
    Coverage, Finding, Invariant, Run, display,
    history::{Call, FinalState, JobState, Nanos, managed::Event},
};

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings = check_digests(run, coverage);
    for state in &run.final_states {
        findings.extend(check_tube_counters(run, state));
    }
    findings.extend(check_total_jobs(run));
    findings.extend(check_final_states_equal(run));
    findings
}

/// Checks that the digests of one group are equal at equal applied indexes.
fn check_digests(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let sampled = run.samples.iter().map(|sample| {
        (
            sample.time,
            &sample.node,
            sample.digest_index,
            &sample.digest,
        )
    });
    let finals = run
        .final_states
        .iter()
        .map(|state| (state.ended, &state.node, state.digest_at, &state.digest));
    let mut first_digests: HashMap<_, (&String, &String, Nanos)> = HashMap::new();
    let mut compared = 0;
    for (time, node, digest_index, digest) in sampled.chain(finals) {
        let (Some(digest_index), Some(digest)) = (digest_index, digest) else {
            continue;
        };
        let position = (run.groups.group_of(node), digest_index);
        let (other, expected, since) = *first_digests
            .entry(position)
            .or_insert((node, digest, time));
        compared += u64::from(other != node);
        if expected != digest {
            let description = format!("{other} and {node} differ at applied index {digest_index}");
            let lines = vec![
                format!(
                    "{} {other}: digest {expected} at {digest_index}",
                    display::format_time(run, since)
                ),
                format!(
                    "{} {node}: digest {digest} at {digest_index}",
                    display::format_time(run, time)
                ),
            ];
            return vec![Finding::new(run, Invariant::I11, time, description, lines)];
        }
    }
    coverage
        .conditions
        .insert("digests compared".to_owned(), compared);
    Vec::new()
}

/// Checks the `stats-tube` counters of a final state against the jobs in it.
fn check_tube_counters(run: &Run, state: &FinalState) -> Option<Finding> {
    let mut counted: BTreeMap<&str, [u64; 5]> = BTreeMap::new();
    for job in &state.jobs {
        let counts = counted.entry(job.tube.as_str()).or_default();
        let slot = match job.state {
            JobState::Ready => 0,
            JobState::Reserved => 1,
            JobState::Delayed => 2,
            JobState::Buried => 3,
        };
        counts[slot] += 1;
        let urgent = job.state == JobState::Ready && job.priority.is_urgent();
        counts[4] += u64::from(urgent);
    }
    let reported: BTreeMap<&str, [u64; 5]> = state
        .tubes
        .iter()
        .map(|tube| {
            let counts = [
                tube.ready,
                tube.reserved,
                tube.delayed,
                tube.buried,
                tube.urgent,
            ];
            (tube.tube.as_str(), counts)
        })
        .collect();
    let names = counted.keys().chain(reported.keys());
    for name in names {
        let actual_counts = counted.get(name).copied().unwrap_or_default();
        let reported_counts = reported.get(name).copied().unwrap_or_default();
        if actual_counts != reported_counts {
            let description = format!(
                "{} counts in tube {name} {reported_counts:?} jobs as ready, reserved, delayed, buried, ready below priority {}; there are {actual_counts:?}",
                state.node,
                Priority::URGENT_BELOW
            );
            return Some(Finding::new(
                run,
                Invariant::I10,
                state.ended,
                description,
                Vec::new(),
            ));
        }
    }
    None
}

/// Checks that `total-jobs` lies between the number of acknowledged puts and the number of puts and
/// sends that may have taken effect.
fn check_total_jobs(run: &Run) -> Option<Finding> {
    let is_put = |call: &Call| matches!(call, Call::Put { .. });
    let puts = run.ops.iter().filter(|op| is_put(&op.call));
    let (mut min, mut max) = (0, 0);
    for put in puts {
        min += u64::from(put.is_acknowledged());
        max += u64::from(put.is_acknowledged() || put.reply().is_none());
    }
    for (_, event) in run.scenarios.values().flatten() {
        match event {
            Event::Sending { .. } => max += 1,
            Event::UnplannedSends { messages } => max += messages,
            _ => {}
        }
    }
    run.final_states.iter().find_map(|state| {
        let total = state.total_jobs?;
        let description = format!(
            "{} counts {total} jobs put; {min} puts were acknowledged and {} more may have happened",
            state.node,
            max - min
        );
        (!(min..=max).contains(&total))
            .then(|| Finding::new(run, Invariant::I10, state.ended, description, Vec::new()))
    })
}

/// Checks that the final states list the same jobs as the first one, ignoring `age` and
/// `time_left`.
fn check_final_states_equal(run: &Run) -> Option<Finding> {
    let (first, others) = run.final_states.split_first()?;
    let comparable_jobs = |state: &FinalState| -> BTreeMap<u64, String> {
        let entries = state.jobs.iter().map(|job| {
            let mut job = job.clone();
            (job.age, job.time_left) = (0, 0);
            (job.job.0, format!("{job:?}"))
        });
        entries.collect()
    };
    // A reserved or delayed job can change by itself between two readings, so such states are not
    // compared.
    let has_no_timers = |state: &FinalState| {
        let has_timer = |job_state| matches!(job_state, JobState::Reserved | JobState::Delayed);
        !state.jobs.iter().any(|job| has_timer(job.state))
    };
    let same_id_range = |one: &FinalState, other: &FinalState| {
        (one.up_to, &one.others_up_to) == (other.up_to, &other.others_up_to)
    };
    let expected = comparable_jobs(first);
    for state in others {
        if !has_no_timers(first) || !has_no_timers(state) || !same_id_range(first, state) {
            continue;
        }
        let actual = comparable_jobs(state);
        if actual != expected {
            let differs = |id: &&u64| actual.get(id) != expected.get(id);
            let id = expected.keys().chain(actual.keys()).find(differs);
            let id = id.copied().unwrap_or_default();
            let description = format!("{} and {} differ in job {id}", first.node, state.node);
            let format_job = |node: &str, jobs: &BTreeMap<u64, String>| {
                format!(
                    "{node}: {}",
                    jobs.get(&id).map_or("it does not exist", |job| job)
                )
            };
            let lines = vec![
                format_job(&first.node, &expected),
                format_job(&state.node, &actual),
            ];
            return Some(Finding::new(
                run,
                Invariant::I11,
                state.ended,
                description,
                lines,
            ));
        }
    }
    None
}
