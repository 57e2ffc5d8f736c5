//! The metrics of jobs and tubes. A managed queue is also a tube.

use std::iter::zip;

use trellis_http::Metrics;
use trellis_queue::{Machine, ServerView};
use trellis_types::{Timestamp, TubeName};

/// The number of tubes that get their own labeled metrics. Each adds up to seven time series.
const LABELED_TUBES_MAX: usize = 200;

/// The values of the label `state`.
const STATES: [&str; 4] = ["ready", "reserved", "delayed", "buried"];

/// A number of jobs for each of [`STATES`].
type JobCounts = [u64; STATES.len()];

/// Adds the metrics of all tubes together.
pub(super) fn add_totals(metrics: &mut Metrics, server: &ServerView) {
    metrics.gauge(
        "tubes",
        "Tubes in the cluster, including those unused for less than 10 s",
        server.tubes,
    );
    metrics.gauge(
        "waits",
        "Waiting reserve commands in the cluster",
        server.waiting,
    );
    metrics.gauge(
        "jobs_urgent",
        "Ready jobs with a priority below 1024",
        server.urgent,
    );
    metrics.gauge("jobs_ready", "Ready jobs in the cluster", server.ready);
    metrics.gauge(
        "jobs_reserved",
        "Reserved jobs in the cluster",
        server.reserved,
    );
    metrics.gauge(
        "jobs_delayed",
        "Delayed jobs in the cluster",
        server.delayed,
    );
    metrics.gauge("jobs_buried", "Buried jobs in the cluster", server.buried);
    metrics.gauge(
        "job_bytes",
        "Total size of all job bodies",
        server.job_bytes,
    );
    metrics.counter("put", "Jobs accepted by the cluster", server.total_jobs);
    metrics.counter(
        "job_timeouts",
        "Reservations that timed out",
        server.job_timeouts,
    );
}

/// What a scrape copies from the tubes that it inspects.
#[derive(Default)]
pub(super) struct TubeScan {
    /// The first [`LABELED_TUBES_MAX`] tubes.
    labeled: Vec<LabeledTube>,
    /// The number of paused tubes.
    paused: u64,
    /// The longest wait of a ready job in any tube, in seconds.
    max_ready_age: u64,
}

/// A tube that has its own time series.
struct LabeledTube {
    name: TubeName,
    jobs: JobCounts,
    /// The number of blocked reserves that watch the tube.
    waiting: u64,
    is_paused: bool,
    /// The longest wait of its ready jobs in seconds; `None` if it has none.
    ready_age: Option<u64>,
}

impl LabeledTube {
    fn label(&self) -> (&'static str, &str) {
        ("tube", self.name.as_str())
    }
}

impl TubeScan {
    pub(super) fn run<'a>(
        machine: &Machine,
        tubes: impl Iterator<Item = &'a TubeName>,
        now: Timestamp,
    ) -> Self {
        let mut scan = Self::default();
        for (index, name) in tubes.enumerate() {
            let Some(view) = machine.tube(name, now) else {
                continue;
            };
            let ready_age = machine
                .oldest_ready(name)
                .map(|since| now.seconds_since(since));
            let is_paused = view.pause_left_seconds > 0;
            scan.paused += u64::from(is_paused);
            scan.max_ready_age = scan.max_ready_age.max(ready_age.unwrap_or(0));
            if index < LABELED_TUBES_MAX {
                scan.labeled.push(LabeledTube {
                    name: view.name,
                    jobs: [view.ready, view.reserved, view.delayed, view.buried],
                    waiting: view.waiting,
                    is_paused,
                    ready_age,
                });
            }
        }
        scan
    }

    /// Adds the metrics of the scanned tubes. `server` must come from the same read of the state
    /// machine as the scan.
    pub(super) fn add_to(&self, metrics: &mut Metrics, server: &ServerView) {
        metrics.gauge(
            "tubes_paused",
            "Paused tubes among the first 1,000 tubes",
            self.paused,
        );
        metrics.gauge(
            "ready_age_seconds",
            "Longest wait of a ready job among the first 1,000 tubes",
            self.max_ready_age,
        );
        let tubes = &self.labeled;
        if tubes.is_empty() {
            return;
        }
        metrics.gauge_family(
            "tube_jobs",
            "Jobs by `tube` and `state`, for the first 200 tubes",
            tubes.iter().flat_map(|tube| {
                let labels = STATES.map(|state| [tube.label(), ("state", state)]);
                zip(labels, tube.jobs)
            }),
        );
        metrics.gauge_family(
            "other_tubes_jobs",
            "Jobs by `state` in all tubes after the first 200",
            zip(
                STATES.map(|state| [("state", state)]),
                self.unlabeled_jobs(server),
            ),
        );
        metrics.gauge_family(
            "tube_waiting",
            "Waiting reserve commands that watch a `tube`, for the first 200 tubes",
            tubes.iter().map(|tube| ([tube.label()], tube.waiting)),
        );
        metrics.gauge_family(
            "tube_paused",
            "Whether a `tube` is paused, for the first 200 tubes",
            tubes.iter().map(|tube| ([tube.label()], tube.is_paused)),
        );
        metrics.gauge_family(
            "tube_ready_age_seconds",
            "Longest wait of a ready job in a `tube`, for the first 200 tubes",
            tubes
                .iter()
                .filter_map(|tube| Some(([tube.label()], tube.ready_age?))),
        );
    }

    /// Counts the jobs of the tubes that have no time series of their own.
    fn unlabeled_jobs(&self, server: &ServerView) -> JobCounts {
        let mut remaining = [server.ready, server.reserved, server.delayed, server.buried];
        for tube in &self.labeled {
            for (remaining, jobs) in remaining.iter_mut().zip(tube.jobs) {
                *remaining = remaining.saturating_sub(jobs);
            }
        }
        remaining
    }
}
