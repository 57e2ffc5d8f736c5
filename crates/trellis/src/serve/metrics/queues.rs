//! The metrics of managed queues, their message history and schedules.

use std::{cmp::Reverse, collections::BTreeMap};

use trellis_http::Metrics;
use trellis_node::{DataPlane, Times};
use trellis_queue::{Machine, managed::Totals};
use trellis_service::QueueHealth;
use trellis_types::{Timestamp, TubeName};

/// The number of managed queues that get their own labeled metrics. Each adds about 50 time series.
const LABELED_QUEUES_MAX: usize = 100;
/// The number of queues inspected each time the state machine is locked. This limits how long a
/// scrape keeps log entries from being applied.
const QUEUES_PER_READ: usize = 50;

/// Adds the metrics of all queues together.
pub(super) fn add_totals(metrics: &mut Metrics, data_plane: &DataPlane) {
    let (totals, excused, times) =
        data_plane.queue_metrics(|all| (all.totals, all.excused_deliveries, all.times));
    metrics.counter_family(
        "messages",
        "Messages of all managed queues since startup, by `event`: `sent`, `delivered`, `done`, `failed`, `died`, `dropped`, `expired`, `deleted` or `duplicates`. The events `given_up`, `retried_as_copy` and `postponed` are parts of `done` and `failed`",
        events(&totals).map(|(event, count)| ([("event", event)], count)),
    );
    metrics.counter(
        "deliveries_excused",
        "Deliveries that cost no attempt because a fault of the cluster may have ended them, since startup. If it keeps rising, failing messages do not reach their retry limit",
        excused,
    );
    metrics.counter(
        "failed_jobs_discarded",
        "Unresolved failed jobs that the history of their queue had no room for, since startup",
        data_plane.queue_metrics(|all| all.discarded_failed_jobs),
    );
    metrics.histogram(
        "message_wait_seconds",
        "Time from when a message is due until its first delivery, in all queues",
        times.wait,
    );
    metrics.histogram(
        "message_run_seconds",
        "Time from a delivery until it is acknowledged, fails or times out, in all queues",
        times.run,
    );
    if let Some((bytes, limit)) = data_plane.with_machine(Machine::history_bytes) {
        let is_suspended = limit == Some(0);
        metrics.gauge(
            "history_bytes",
            "Size of the message history of all queues",
            bytes,
        );
        metrics.gauge(
            "history_suspended",
            "Whether a leader of 0.9.0 has suspended message history for lack of disk space",
            is_suspended,
        );
    }
}

/// Adds the metrics that alerts are based on.
pub(super) fn add_health(metrics: &mut Metrics, health: &QueueHealth) {
    metrics.gauge(
        "backlog_age_seconds",
        "Longest wait of a message since it became ready or a pause ended, except in queues that are paused or have only dead letters",
        health.backlog_age_s,
    );
    metrics.gauge(
        "dead_letters",
        "Buried messages, and ready ones in dead-letter queues",
        health.dead_letters,
    );
    metrics.gauge(
        "failed_jobs",
        "Jobs that their framework has given up on, and that have not been retried, dismissed or superseded",
        health.failed_jobs,
    );
    metrics.gauge_family(
        "queue_failed_jobs",
        "Unresolved failed jobs of a `queue`, for the 100 queues that have the most",
        health
            .failed_jobs_by_queue
            .iter()
            .map(|(queue, count)| ([("queue", queue.as_str())], *count)),
    );
    metrics.gauge_family(
        "queue_expired_failed_jobs",
        "Failed jobs that left the history of a `queue` unresolved and have not been dismissed, for up to 100 queues",
        health
            .expired_failed_jobs_by_queue
            .iter()
            .map(|(queue, count)| ([("queue", queue.as_str())], *count)),
    );
    metrics.gauge(
        "schedules_missed",
        "Schedules with a run that is overdue, or was late or skipped within the last hour",
        health.missed_schedules,
    );
    metrics.gauge(
        "outgoing_paused",
        "Whether there are webhooks or schedules, and they are paused",
        health.is_outgoing_paused,
    );

    metrics.gauge_family(
        "queue_workers",
        "Workers of a `queue` or plain tube on all nodes, for the first 1,000. Omitted while the number is unknown",
        health
            .workers_by_queue
            .iter()
            .map(|(queue, count)| ([("queue", queue.as_str())], *count)),
    );
    metrics.gauge_family(
        "queue_running_age_seconds",
        "Time for which the oldest running job of a `queue` or plain tube has run, for the 1,000 with the oldest. Omitted while no job is running",
        health
            .running_age_by_queue
            .iter()
            .map(|(queue, age_s)| ([("queue", queue.as_str())], *age_s)),
    );
    let statuses: Vec<_> = health
        .conditions
        .iter()
        .map(|(condition, count)| (condition.name(), *count))
        .collect();
    metrics.gauge_family(
        "queues",
        "Queues and plain tubes by `status`, including those unused for less than 10 s",
        statuses
            .iter()
            .map(|(status, count)| ([("status", status.as_str())], *count)),
    );
    let needing_attention: Vec<_> = health
        .needing_attention
        .iter()
        .map(|(queue, condition)| (queue.as_str(), condition.name()))
        .collect();
    metrics.gauge_family(
        "queue_status",
        "1 for each `queue` or plain tube that needs attention, for up to 100 in each `status`",
        needing_attention
            .iter()
            .map(|(queue, status)| ([("queue", *queue), ("status", status.as_str())], 1)),
    );
}

/// What a scrape copies from the managed queues that it inspects.
pub(super) struct QueueScan {
    /// The [`LABELED_QUEUES_MAX`] queues with the most operations.
    busiest: Vec<LabeledQueue>,
}

/// A queue that has its own time series.
struct LabeledQueue {
    name: TubeName,
    /// The counters since the queue was created.
    totals: Totals,
    /// The wait and run times of the queue's messages since this node started.
    times: Times,
}

impl LabeledQueue {
    fn label(&self) -> (&'static str, &str) {
        ("queue", self.name.as_str())
    }
}

impl QueueScan {
    /// Inspects those of `tubes` that are managed queues.
    pub(super) fn run<'a>(
        machine: &Machine,
        tubes: impl Iterator<Item = &'a TubeName>,
        data_plane: &DataPlane,
        now: Timestamp,
    ) -> Self {
        let mut queues: Vec<_> = tubes
            .filter(|name| machine.is_queue(name))
            .filter_map(|name| Some((name, machine.queue(name, now)?.managed?.totals)))
            .collect();
        queues.sort_by_key(|(_, totals)| Reverse(totals.operations));
        queues.truncate(LABELED_QUEUES_MAX);
        let busiest = queues.into_iter().map(|(name, totals)| LabeledQueue {
            name: name.clone(),
            totals,
            times: machine
                .tube_id(name)
                .map(|tube| data_plane.queue_metrics(|metrics| metrics.total(tube)))
                .unwrap_or_default(),
        });
        Self {
            busiest: busiest.collect(),
        }
    }

    /// Adds the number of workers that each queue needs. Every queue that needs a worker gets a
    /// series, even if it is not among the busiest, because an autoscaler reads a missing series as
    /// 0.
    pub(super) fn add_workers_wanted(
        &self,
        metrics: &mut Metrics,
        data_plane: &DataPlane,
        cluster_time: Timestamp,
    ) {
        let names: Vec<TubeName> = data_plane
            .with_machine(|machine| machine.queues().map(|(name, _)| name.clone()).collect())
            .unwrap_or_default();
        let mut wanted: BTreeMap<_, _> = self
            .busiest
            .iter()
            .map(|queue| (queue.name.as_str(), 0))
            .collect();
        for names in names.chunks(QUEUES_PER_READ) {
            data_plane.with_machine(|machine| {
                let now = cluster_time.max(machine.now());
                wanted.extend(names.iter().filter_map(|name| {
                    let workers = machine.workers_wanted_at_own_pace(name, now)?;
                    (workers > 0).then_some((name.as_str(), workers))
                }));
            });
        }
        if wanted.is_empty() {
            return;
        }
        metrics.gauge_family(
            "queue_workers_wanted",
            "Messages of a `queue` that are in flight or may start now. A value of 0 is reported only for the 100 busiest queues",
            wanted
                .into_iter()
                .map(|(name, workers)| ([("queue", name)], workers)),
        );
    }

    pub(super) fn add_to(&self, metrics: &mut Metrics) {
        let queues = &self.busiest;
        if queues.is_empty() {
            return;
        }
        metrics.counter_family(
            "queue_messages",
            "Messages by `queue` and `event`, as in `trellis_messages`, for the 100 busiest queues",
            queues.iter().flat_map(|queue| {
                events(&queue.totals)
                    .map(|(event, count)| ([queue.label(), ("event", event)], count))
            }),
        );
        metrics.histogram_family(
            "queue_wait_seconds",
            "Time from when a message is due until its first delivery, by `queue`, for the 100 busiest queues",
            queues.iter().map(|queue| ([queue.label()], queue.times.wait)),
        );
        metrics.histogram_family(
            "queue_run_seconds",
            "Time from a delivery until it is acknowledged, fails or times out, by `queue`, for the 100 busiest queues",
            queues.iter().map(|queue| ([queue.label()], queue.times.run)),
        );
    }
}

/// Returns each value of the label `event`, with its number of messages.
fn events(totals: &Totals) -> [(&'static str, u64); 12] {
    [
        ("sent", totals.sent),
        ("delivered", totals.delivered),
        ("done", totals.done),
        ("failed", totals.failed),
        ("died", totals.died),
        ("dropped", totals.dropped),
        ("expired", totals.expired),
        ("deleted", totals.deleted),
        ("duplicates", totals.duplicates),
        ("given_up", totals.given_up),
        ("retried_as_copy", totals.retried_as_copy),
        ("postponed", totals.postponed),
    ]
}
