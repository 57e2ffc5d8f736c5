//! The workers that do not use the beanstalkd protocol. Their requests may reach any node, so they
//! are told apart by their [`WorkerInfo`] and not by a connection.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use trellis_queue::{Protocol, WorkerInfo};
use trellis_rpc::pb;
use trellis_types::TubeName;

use crate::stats::census::{WORKER_GAP, WorkerCensus};

/// How long a pull is remembered, in case another queue keeps its worker busy.
const REMEMBERED_FOR: Duration = Duration::from_secs(3_600);
/// The maximum number of (queue, worker) pairs that one node remembers.
const PULLS_MAX: usize = 4_096;

/// When each HTTP or SQS worker last pulled from each queue through this node.
#[derive(Default)]
pub(crate) struct RecentPulls {
    pulls: BTreeMap<(TubeName, Arc<WorkerInfo>), Instant>,
    /// When old pulls were last removed to make room.
    evicted_at: Option<Instant>,
    /// When a pull last found no room.
    overflowed_at: Option<Instant>,
}

impl RecentPulls {
    pub(crate) fn record(&mut self, queue: TubeName, worker: Arc<WorkerInfo>, now: Instant) {
        let is_recent = |at: Instant| now < at + WORKER_GAP;
        if self.pulls.len() >= PULLS_MAX && !self.evicted_at.is_some_and(is_recent) {
            self.evicted_at = Some(now);
            self.pulls.retain(|_, at| is_recent(*at));
        }
        let key = (queue, worker);
        let has_room = self.pulls.len() < PULLS_MAX || self.pulls.contains_key(&key);
        if has_room {
            self.pulls.insert(key, now);
        } else {
            self.overflowed_at = Some(now);
        }
    }

    pub(crate) fn add_to(&mut self, census: &mut pb::WorkerCensus, now: Instant) {
        self.pulls.retain(|_, at| now < *at + REMEMBERED_FOR);
        census.is_truncated |= self.overflowed_at.is_some_and(|at| now < at + WORKER_GAP);
        census.examined += self.pulls.len() as u64;
        for ((queue, worker), at) in &self.pulls {
            census.pulls.push(pb::RecentPull {
                queue: queue.to_string(),
                protocol: worker.protocol as u32,
                address: worker.address.clone(),
                name: worker.name.clone(),
                token: worker.token.clone(),
                age_ms: now.saturating_duration_since(*at).as_millis() as u64,
            });
        }
    }
}

/// What one worker does in one queue.
#[derive(Default)]
pub(crate) struct Activity {
    /// The number of its blocked pulls.
    pub(crate) waiting: u64,
    pub(crate) holds_message: bool,
    has_just_pulled: bool,
}

/// Joins the recent pulls of all nodes with the waits and leases in the replicated state.
#[derive(Default)]
pub(crate) struct PullWorkers(BTreeMap<Arc<WorkerInfo>, BTreeMap<TubeName, Activity>>);

impl PullWorkers {
    pub(crate) fn activity(&mut self, worker: &Arc<WorkerInfo>, queue: &TubeName) -> &mut Activity {
        let queues = self.0.entry(Arc::clone(worker)).or_default();
        queues.entry(queue.clone()).or_default()
    }

    pub(crate) fn add_pull(&mut self, pull: pb::RecentPull) {
        let Ok(queue) = TubeName::parse(pull.queue.as_bytes()) else {
            return;
        };
        let is_sqs = pull.protocol == Protocol::Sqs as u32;
        let worker = Arc::new(WorkerInfo {
            protocol: if is_sqs {
                Protocol::Sqs
            } else {
                Protocol::Http
            },
            address: pull.address,
            name: pull.name,
            token: pull.token,
        });
        self.activity(&worker, &queue).has_just_pulled |=
            Duration::from_millis(pull.age_ms) < WORKER_GAP;
    }

    /// Counts each worker in its queues. `has_backlog` returns whether a queue has ready messages.
    pub(crate) fn add_to(
        &self,
        census: &mut WorkerCensus,
        has_backlog: impl Fn(&TubeName) -> bool,
    ) {
        for (worker, queues) in &self.0 {
            // Without a name, one worker of two queues looks like two workers on the same host, of
            // which one has stopped.
            let is_named = !worker.name.is_empty();
            let busy_with = queues.iter().find_map(|(queue, activity)| {
                let is_working = activity.holds_message || activity.has_just_pulled;
                let has_long_job = is_named && activity.holds_message;
                (has_long_job || (is_working && has_backlog(queue))).then_some(queue)
            });
            for (queue, activity) in queues {
                let workers = census.tubes.entry(queue.clone()).or_default();
                if activity.waiting > 0 || activity.holds_message || activity.has_just_pulled {
                    workers.is_asked = true;
                    // Every node waits on behalf of the same webhook receiver.
                    workers.count += match worker.protocol {
                        Protocol::Webhook => 1,
                        _ => activity.waiting.max(1),
                    };
                } else if let Some(other) = busy_with {
                    if is_named {
                        workers.count += 1;
                        workers.add_busy_with(other);
                    } else {
                        workers.possibly_busy_with = Some(other.clone());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_counts_once_and_only_a_named_one_is_known_to_be_busy() {
        let [high, low] =
            ["high", "low"].map(|name| TubeName::parse(name.as_bytes()).expect("a name"));
        for (name, has_backlog, expected) in [
            ("mailer", true, (1, false)),
            ("mailer", false, (0, false)),
            ("", true, (0, true)),
        ] {
            let mut workers = PullWorkers::default();
            for (queue, age_ms) in [("high", 5), ("high", 900), ("low", 300_000)] {
                workers.add_pull(pb::RecentPull {
                    queue: queue.to_owned(),
                    name: name.to_owned(),
                    age_ms,
                    ..pb::RecentPull::default()
                });
            }
            let mut census = WorkerCensus::default();
            workers.add_to(&mut census, |_| has_backlog);
            assert_eq!(census.tubes[&high].count, 1);
            let starved = &census.tubes[&low];
            assert_eq!(
                (starved.count, starved.possibly_busy_with.is_some()),
                expected
            );
        }
    }
}
