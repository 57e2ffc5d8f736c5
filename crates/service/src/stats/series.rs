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
    now: Timestamp,
) -> Series {
    let calendar = Calendar::at(now);
    let steps = steps.into_iter().map(|(number, totals)| {
        let start_ms = calendar.unix_ms(Timestamp(number * resolution.ms()));
        Step {
            at: format_seconds(i64::try_from(start_ms / 1_000).unwrap_or_default()),
            counts: totals.into(),
        }
    });
    Series {
        step_s: resolution.ms() / 1_000,
        steps: steps.collect(),
    }
}

/// Sums the series of this group's queues that are `visible`. With many queues it blocks for
/// several milliseconds.
pub(crate) fn of_all_queues(node: &Node, range: Range, visible: impl Fn(&str) -> bool) -> Series {
    let (resolution, count) = steps_in(range);
    let now = node.data_plane().cluster_time().unwrap_or_default();
    let current = resolution.bucket_at(now);
    let first = (current + 1).saturating_sub(count);
    let mut sums: Vec<_> = (first..=current)
        .map(|number| (number, Totals::default()))
        .collect();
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
    render(sums, resolution, now)
}

/// Adds the series of another group. Steps are matched by their distance from the present, because
/// each group has its own clock.
pub(crate) fn add(series: &mut Series, other: &Series) {
    for (step, other) in series.steps.iter_mut().rev().zip(other.steps.iter().rev()) {
        step.counts = Totals::from(step.counts).plus(&other.counts.into()).into();
    }
}
