//! The counters of one queue: current and over time.

use trellis_api::{
    Problem, Request, routes,
    stats::{Percentiles, Range, Rates, Series, Stats},
};
use trellis_node::Histogram;
use trellis_queue::managed::{Resolution, TimeSeries, Totals};
use trellis_types::{Timestamp, TubeName};

use super::series;
use crate::{
    context::Context,
    local::StateView,
    queues::{refused_reports::vanished_tube, render},
};

/// The number of one-minute buckets over which rates are averaged.
const RATE_WINDOW_MINUTES: u64 = 5;

/// Returns the bucket number and the totals for each of the last `count` time buckets, oldest first
/// and including the current one. Buckets without events are not stored, and are returned as zeros.
fn steps(
    series: &TimeSeries,
    totals: Totals,
    resolution: Resolution,
    count: u64,
    now: Timestamp,
) -> Vec<(u64, Totals)> {
    let current = now.0 / resolution.ms();
    let first = (current + 1).saturating_sub(count);
    let totals_of = |number: u64| {
        if number == series.current_bucket {
            return totals.since(&series.totals_at_start);
        }
        let step = series
            .closed
            .binary_search_by_key(&number, |step| step.number);
        let step = step.ok().and_then(|at| series.closed.get(at));
        step.map(|step| step.totals).unwrap_or_default()
    };
    (first..=current)
        .map(|number| (number, totals_of(number)))
        .collect()
}

/// Returns the [`steps`] of a managed queue, or `None` if there is no such queue.
pub(super) fn queue_steps(
    replica: &StateView<'_>,
    queue: &TubeName,
    resolution: Resolution,
    count: u64,
) -> Option<Vec<(u64, Totals)>> {
    let managed = replica.machine.queue(queue, replica.now)?.managed?;
    let series = replica.machine.time_series(queue, resolution)?;
    Some(steps(
        series,
        managed.totals,
        resolution,
        count,
        replica.now,
    ))
}

pub(crate) async fn stats(
    cx: &Context<'_>,
    request: Request<routes::ShowStats>,
) -> Result<Stats, Problem> {
    let Request { path: name, .. } = request;
    let queue = name.clone();
    let result = cx.local.read_queue(&name, move |replica| {
        let view = replica.machine.queue(&queue, replica.now)?;
        let recent = queue_steps(replica, &queue, Resolution::Minute, RATE_WINDOW_MINUTES);
        Some((view, replica.machine.tube_id(&queue), recent, replica.now))
    });
    let (view, tube, recent, now) = match result.await {
        Ok(found) => found,
        Err(problem) => {
            let (view, now) = vanished_tube(cx.local, &name, problem).await?;
            (view, None, None, now)
        }
    };
    let queue = render::queue(cx.local, cx.caller, &view, now).await;
    let sum = |counter: fn(&Totals) -> u64| {
        let sum: u64 = recent
            .iter()
            .flatten()
            .map(|(_, totals)| counter(totals))
            .sum();
        (sum as f64 / rate_window_minutes(now) * 10.0).round() / 10.0
    };
    let data_plane = cx.local.node()?.data_plane();
    let times = tube
        .map(|tube| data_plane.queue_metrics(|metrics| metrics.recent(tube, now)))
        .unwrap_or_default();
    Ok(Stats {
        group: cx.local.routing().map(|(_, table)| table.owner(&name)),
        wait: percentiles(&times.wait),
        run: percentiles(&times.run),
        backlog: view.ready + view.delayed + view.in_flight + view.buried,
        reported: view.managed.as_ref().map_or(0, |managed| managed.reported),
        unmatched: view.managed.as_ref().map_or(0, |managed| managed.unmatched),
        totals: view.managed.as_ref().map(|managed| managed.totals.into()),
        per_minute: recent.is_some().then(|| Rates {
            sent: sum(|totals| totals.sent),
            delivered: sum(|totals| totals.delivered),
            done: sum(|totals| totals.done),
            failed: sum(|totals| totals.failed),
            died: sum(|totals| totals.died),
            given_up: sum(|totals| totals.given_up),
            retried_as_copy: sum(|totals| totals.retried_as_copy),
            postponed: sum(|totals| totals.postponed),
        }),
        queue,
    })
}

/// Returns the time that the buckets of a rate cover. The last one has only begun.
fn rate_window_minutes(now: Timestamp) -> f64 {
    let minute = Resolution::Minute.ms();
    (RATE_WINDOW_MINUTES - 1) as f64 + (now.0 % minute) as f64 / minute as f64
}

fn percentiles(times: &Histogram) -> Option<Percentiles> {
    Some(Percentiles {
        count: times.count(),
        p50_ms: times.percentile_ms(50)?,
        p95_ms: times.percentile_ms(95)?,
    })
}

pub(crate) async fn series(
    cx: &Context<'_>,
    request: Request<routes::ShowHistory>,
) -> Result<Series, Problem> {
    let Request {
        path: queue, query, ..
    } = request;
    let (resolution, count) = series::steps_in(query.range.unwrap_or(Range::Hour));
    let name = queue.clone();
    let result = cx.local.read_queue(&queue, move |replica| {
        replica.machine.tube_id(&name)?;
        Some((queue_steps(replica, &name, resolution, count), replica.now))
    });
    let (steps, now) = match result.await {
        Ok(found) => found,
        Err(problem) => (None, vanished_tube(cx.local, &queue, problem).await?.1),
    };
    let steps = steps.unwrap_or_else(|| series::empty_steps(resolution, count, now));
    let mut series = series::render(steps, resolution, cx.local.calendar(now)?);
    series::add_samples(&mut series, cx.local.node()?, &[queue], resolution, now);
    Ok(series)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_without_events_are_included() {
        let totals = |sent| Totals {
            sent,
            ..Totals::default()
        };
        let closed_bucket = trellis_queue::managed::TimeBucket {
            number: 7,
            totals: totals(2),
        };
        let series = TimeSeries {
            current_bucket: 9,
            totals_at_start: totals(2),
            closed: vec![closed_bucket],
        };
        let minute = |number: u64| Timestamp(number * 60_000 + 5);
        let sent = |now, count| {
            let steps = steps(&series, totals(5), Resolution::Minute, count, minute(now));
            steps
                .iter()
                .map(|(number, totals)| (*number, totals.sent))
                .collect::<Vec<_>>()
        };
        assert_eq!(sent(9, 4), [(6, 0), (7, 2), (8, 0), (9, 3)]);
        assert_eq!(
            sent(11, 3),
            [(9, 3), (10, 0), (11, 0)],
            "later minutes have no events"
        );
    }

    #[test]
    fn a_rate_counts_only_the_elapsed_part_of_the_current_minute() {
        assert_eq!(rate_window_minutes(Timestamp(600_000)), 4.0);
        assert_eq!(rate_window_minutes(Timestamp(645_000)), 4.75);
    }
}
