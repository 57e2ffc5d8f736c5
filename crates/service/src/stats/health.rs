//! The figures that alerts are based on. Unlike per-queue metrics, they cover all queues of a
//! group.

use std::{cell::RefCell, cmp::Reverse, collections::BTreeMap};

use trellis_api::{
    queues::{QueueSummary, QueueTotals},
    status::QueueCondition,
};
use trellis_node::{Node, UnusedTubes, WorkerCensus};

use crate::{QueueFilter, QueueOrder, TubeScope, list_page, queues::totals::jobs_of_group};
use trellis_push::{OutgoingMode, Push, Schedule};
use trellis_queue::managed::DocumentKind;

use crate::{auth::access::Caller, queues::status::add_statuses};

/// The most queues that are named for each condition, which bounds the number of time series.
const NAMED_PER_CONDITION_MAX: usize = 100;
/// The most queues whose workers or running jobs are reported, for the same reason.
const WORKER_COUNTS_MAX: usize = 1_000;

/// The state of this group's queues and schedules, as one node has applied it.
#[derive(Clone, Debug, Default)]
pub struct QueueHealth {
    /// The number of queues and plain tubes in each condition.
    pub conditions: Vec<(QueueCondition, u64)>,
    /// The queues and plain tubes that need attention, up to a limit for each condition.
    pub needing_attention: Vec<(String, QueueCondition)>,
    /// The number of workers of the oldest queues and plain tubes, where it is known.
    pub workers_by_queue: Vec<(String, u64)>,
    /// The queues and plain tubes with the longest-running jobs, each with the seconds for which
    /// its oldest one has run.
    pub running_age_by_queue: Vec<(String, u64)>,
    /// The longest wait of a ready message in seconds, except in queues that are paused or have
    /// only dead letters.
    pub backlog_age_s: u64,
    /// Buried messages, and the dead letters that are ready in dead-letter queues.
    pub dead_letters: u64,
    /// The unresolved failed jobs of all queues.
    pub failed_jobs: u64,
    /// The queues with the most unresolved failed jobs, each with its count.
    pub failed_jobs_by_queue: Vec<(String, u64)>,
    /// The oldest queues that have expired failed jobs, each with its count.
    pub expired_failed_jobs_by_queue: Vec<(String, u64)>,
    /// See [`Schedule::has_missed_run`].
    pub missed_schedules: u64,
    /// Whether webhooks and schedules are paused while at least one of them exists.
    pub is_outgoing_paused: bool,
}

impl QueueHealth {
    /// Visits every queue, which blocks for some milliseconds if there are many.
    pub fn collect(node: &Node, push: &Push, census: &WorkerCensus) -> Self {
        let health = RefCell::new(Self {
            conditions: QueueCondition::ALL.map(|condition| (condition, 0)).to_vec(),
            ..Self::default()
        });
        let named = RefCell::new(BTreeMap::<QueueCondition, usize>::new());
        let consume = |queues: &mut Vec<QueueSummary>| {
            add_statuses(node, census, &Caller::node(), queues);
            let (mut health, mut named) = (health.borrow_mut(), named.borrow_mut());
            for queue in queues.drain(..) {
                health.add(&queue);
                if let Some(status) = queue.status.filter(|status| status.needs_attention) {
                    let count = named.entry(status.code).or_default();
                    *count += 1;
                    if *count <= NAMED_PER_CONDITION_MAX {
                        health.needing_attention.push((queue.name, status.code));
                    }
                }
            }
        };
        let filter = QueueFilter {
            prefix: "",
            after: "",
            scope: TubeScope {
                visible: None,
                unused: &UnusedTubes::default(),
            },
            retain: Some(&consume),
        };
        // This order visits the oldest queues first, so that the same ones are named each time.
        list_page(node, filter, QueueOrder::Backlog, 0, QueueTotals::default());
        let totals = node
            .cluster()
            .with_machine(jobs_of_group)
            .unwrap_or_default();
        let documents = node.data_plane().with_machine(|machine| {
            let documents = machine.documents(DocumentKind::Schedule);
            documents
                .map(|document| document.value.clone())
                .collect::<Vec<_>>()
        });
        let (documents, now) = (documents.unwrap_or_default(), push.unix_time());
        let schedules = documents.iter().filter_map(|value| Schedule::read(value));
        let mut health = health.into_inner();
        health
            .failed_jobs_by_queue
            .sort_by_key(|(_, count)| Reverse(*count));
        health
            .failed_jobs_by_queue
            .truncate(NAMED_PER_CONDITION_MAX);
        let has_webhooks = health
            .conditions
            .iter()
            .any(|(condition, count)| *condition == QueueCondition::OutgoingPaused && *count > 0);
        Self {
            running_age_by_queue: running_ages(node, census),
            dead_letters: totals.buried + totals.ready_dead_letters,
            failed_jobs: totals.failed_jobs,
            missed_schedules: schedules
                .filter(|schedule| schedule.has_missed_run(now))
                .count() as u64,
            is_outgoing_paused: push.outgoing() != OutgoingMode::On
                && (has_webhooks || !documents.is_empty()),
            ..health
        }
    }

    fn add(&mut self, queue: &QueueSummary) {
        let code = queue.status.as_ref().map(|status| status.code);
        if let Some((_, count)) = self
            .conditions
            .iter_mut()
            .find(|(condition, _)| Some(*condition) == code)
        {
            *count += 1;
        }
        let expired = &mut self.expired_failed_jobs_by_queue;
        if queue.expired_failed_jobs > 0 && expired.len() < NAMED_PER_CONDITION_MAX {
            expired.push((queue.name.clone(), queue.expired_failed_jobs));
        }
        if queue.failed_jobs > 0 {
            self.failed_jobs_by_queue
                .push((queue.name.clone(), queue.failed_jobs));
        }
        if let Some(workers) = queue.workers
            && self.workers_by_queue.len() < WORKER_COUNTS_MAX
        {
            self.workers_by_queue.push((queue.name.clone(), workers));
        }
        if queue.pause_left_s == 0 && queue.ready > queue.ready_dead_letters {
            self.backlog_age_s = self
                .backlog_age_s
                .max(queue.oldest_age_s.unwrap_or_default());
        }
    }
}

fn running_ages(node: &Node, census: &WorkerCensus) -> Vec<(String, u64)> {
    let now = node.data_plane().cluster_time().unwrap_or_default();
    let ages = census.running.iter().filter_map(|(queue, running)| {
        Some((queue.to_string(), now.seconds_since(running.oldest?)))
    });
    let mut ages: Vec<_> = ages.collect();
    ages.sort_by_key(|(_, age_s)| Reverse(*age_s));
    ages.truncate(WORKER_COUNTS_MAX);
    ages
}
