//! Time series of message counters, for one queue or for all together.

use trellis_api::stats::{Range, Series, Step};
use trellis_node::Node;
use trellis_queue::managed::{Resolution, Totals};
use trellis_types::{Timestamp, TubeName};

use crate::calendar::{Calendar, format_seconds};

/// The number of queues per read, which limits how long a read blocks `apply`.
const QUEUES_PER_READ: usize = 1_000;

/// Returns the resolution and the number of the steps in `range`.
pub(super) fn steps_in(range: Range) -> (Resolution, u64) {
    match range {
        Range::Hour => (Resolution::Minute, 60),
        Range::Day => (Resolution::Hour, 24),
        Range::Week => (Resolution::Hour, 168),
    }
}

/// Converts pairs of bucket number and totals.
pub(super) fn render(
    steps: impl IntoIterator<Item = (u64, Totals)>,
    resolution: Resolution,
    calendar: Calendar,
) -> Series {
    let steps = steps.into_iter().map(|(number, totals)| {
        let start_ms = calendar.unix_ms(Timestamp(number * resolution.ms()));
        Step {
            at: format_seconds(i64::try_from(start_ms / 1_000).unwrap_or_default()),
            counts: totals.into(),
            done_in_plain_tubes: Some(0),
            ready: 0,
            oldest_age_s: 0,
        }
    });
    Series {
        step_s: resolution.ms() / 1_000,
        steps: steps.collect(),
    }
}

/// Returns the latest `count` steps without events, oldest first.
pub(super) fn empty_steps(
    resolution: Resolution,
    count: u64,
    now: Timestamp,
) -> Vec<(u64, Totals)> {
    let current = resolution.bucket_at(now);
    let numbers = (current + 1).saturating_sub(count)..=current;
    numbers.map(|number| (number, Totals::default())).collect()
}

/// Adds this node's samples of some tubes and queues to a series that ends `now`.
pub(super) fn add_samples(
    series: &mut Series,
    node: &Node,
    names: &[TubeName],
    resolution: Resolution,
    now: Timestamp,
) {
    let first = (resolution.bucket_at(now) + 1).saturating_sub(series.steps.len() as u64);
    node.data_plane().tube_series(|samples| {
        for sample in names
            .iter()
            .flat_map(|name| samples.steps(name, resolution))
        {
            let index = u64::from(sample.number).checked_sub(first);
            if let Some(step) = index.and_then(|index| series.steps.get_mut(index as usize)) {
                step.counts.sent += u64::from(sample.puts);
                step.counts.done += u64::from(sample.deletes);
                if let Some(done) = &mut step.done_in_plain_tubes {
                    *done += u64::from(sample.deletes);
                }
                step.ready += u64::from(sample.ready);
                step.oldest_age_s = step.oldest_age_s.max(sample.oldest_age_s.into());
            }
        }
    });
}

/// Sums the series of this group's queues and tubes that are `visible`. With many queues it blocks
/// for several milliseconds.
pub(crate) fn of_all_queues(node: &Node, range: Range, visible: impl Fn(&str) -> bool) -> Series {
    let (resolution, count) = steps_in(range);
    let now = node.data_plane().cluster_time().unwrap_or_default();
    let mut sums = empty_steps(resolution, count, now);
    let first = sums.first().map_or(0, |(number, _)| *number);
    let names = node
        .data_plane()
        .with_machine(|machine| machine.queues().map(|(name, _)| name.clone()).collect());
    let mut names: Vec<TubeName> = names.unwrap_or_default();
    names.retain(|name| visible(name.as_str()));
    for names in names.chunks(QUEUES_PER_READ) {
        node.data_plane().with_machine(|machine| {
            let buckets = names
                .iter()
                .filter_map(|name| machine.time_buckets(name, resolution, count, now));
            for bucket in buckets.flatten() {
                if let Some((_, sum)) = sums.get_mut((bucket.number - first) as usize) {
                    *sum = sum.plus(&bucket.totals);
                }
            }
        });
    }
    let mut series = render(sums, resolution, Calendar::at(node.data_plane(), now));
    let mut names: Vec<_> =
        (node.data_plane()).tube_series(|samples| samples.names().cloned().collect());
    names.retain(|name: &TubeName| visible(name.as_str()));
    for names in names.chunks(QUEUES_PER_READ) {
        add_samples(&mut series, node, names, resolution, now);
    }
    series
}

/// Adds the series of another group. Steps are matched by their distance from the present, because
/// each group has its own clock.
pub(crate) fn add(series: &mut Series, other: &Series) {
    for (step, other) in series.steps.iter_mut().rev().zip(other.steps.iter().rev()) {
        step.counts = Totals::from(step.counts).plus(&other.counts.into()).into();
        let both = step.done_in_plain_tubes.zip(other.done_in_plain_tubes);
        step.done_in_plain_tubes = both.map(|(ours, theirs)| ours + theirs);
        step.ready += other.ready;
        step.oldest_age_s = step.oldest_age_s.max(other.oldest_age_s);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_plain_tubes_is_unknown_if_one_shard_omits_it() {
        let series = |done_in_plain_tubes: Option<u64>| Series {
            step_s: 60,
            steps: vec![Step {
                at: String::new(),
                counts: Totals::default().into(),
                done_in_plain_tubes,
                ready: 0,
                oldest_age_s: 0,
            }],
        };
        let mut sum = series(Some(1));
        for (other, expected) in [(Some(2), Some(3)), (None, None), (Some(2), None)] {
            add(&mut sum, &series(other));
            assert_eq!(sum.steps[0].done_in_plain_tubes, expected);
        }
    }
}
