//! Explains why no worker takes a queue's ready messages.

use trellis_api::status::{QueueCondition, QueueStatus};
use trellis_node::{RunningJobs, TubeWorkers, WORKER_GAP, WorkerCensus};
use trellis_queue::managed::QueueActivity;
use trellis_types::{Timestamp, TubeName};

use super::backlog::LONG_WAIT_S;
use crate::visibility::Visibility;

/// What a census shows about the workers of one queue.
#[derive(Default)]
pub(super) struct Workers {
    pub(super) found: TubeWorkers,
    pub(super) running: RunningJobs,
    is_complete: bool,
    /// See [`WorkerCensus::first_round`].
    first_round: Option<(u64, TubeName)>,
    has_shards: bool,
    visibility: Visibility,
}

impl Workers {
    pub(super) fn of(
        queue: &TubeName,
        census: &WorkerCensus,
        has_shards: bool,
        visibility: Visibility,
    ) -> Self {
        Self {
            found: census.tubes.get(queue).cloned().unwrap_or_default(),
            running: census.running.get(queue).copied().unwrap_or_default(),
            is_complete: census.is_complete,
            first_round: census.first_round.clone(),
            has_shards,
            visibility,
        }
    }

    /// Returns the number of workers, or `None` if it is unknown.
    pub(super) fn count(&self) -> Option<u64> {
        let is_settled = self.found.count > 0 || self.possibly_busy_with().is_none();
        (self.is_complete && is_settled).then_some(self.found.count)
    }

    /// Returns a queue whose workers poll or take several queues in turn, and may serve this one.
    /// For example, a worker of `high,default,low` that starts while `high` is flooded has not
    /// shown yet whether its list ends there.
    fn possibly_busy_with(&self) -> Option<&TubeName> {
        match &self.first_round {
            Some((2.., other)) => Some(other),
            _ => self.found.possibly_busy_with.as_ref(),
        }
    }

    /// Returns `None` if no message is ready, or if workers are taking them.
    pub(super) fn status(&self, activity: &QueueActivity, now: Timestamp) -> Option<QueueStatus> {
        let queue = &activity.queue;
        let gap_s = WORKER_GAP.as_secs();
        let was_active = activity.last_reserved != Timestamp(0)
            && now.seconds_since(activity.last_reserved) < gap_s;
        let has_connected_holder = queue.in_flight > self.running.orphaned;
        let is_served =
            queue.waiting > 0 || has_connected_holder || self.found.is_asked || was_active;
        if queue.ready == 0 || is_served {
            return None;
        }
        // Symfony sends its own copy of a failed message to the dead-letter queue.
        let managed = queue.managed.as_ref();
        let holds_dead_letters = queue.ready <= activity.ready_dead_letters
            || managed.is_some_and(|managed| managed.dead_letter_sources > 0);
        let (code, detail) = if holds_dead_letters {
            let detail = "The queue holds dead letters of other queues.";
            (QueueCondition::HoldsDeadLetters, detail.to_owned())
        } else {
            let (code, reason) = self.reason();
            (code, format!("Jobs are ready, but {reason}."))
        };
        let wait_s = queue.oldest.map_or(0, |since| now.seconds_since(since));
        // Workers may come and go, unless none has ever come. A plain tube cannot tell, because it
        // is removed whenever it is empty.
        let was_never_served = managed.is_some_and(|managed| managed.totals.delivered == 0);
        Some(QueueStatus {
            code,
            detail,
            needs_attention: match code {
                QueueCondition::HoldsDeadLetters => false,
                QueueCondition::NoWorkers if was_never_served => wait_s >= gap_s,
                _ => wait_s >= LONG_WAIT_S,
            },
            flooding_key: None,
        })
    }

    fn reason(&self) -> (QueueCondition, String) {
        if !self.found.busy_with.is_empty() {
            let others = self.describe(&self.found.busy_with);
            let reason = format!("the queue's workers are busy with {others}");
            return (QueueCondition::WorkersBusy, reason);
        }
        if self.found.count > 0 && self.has_shards {
            let reason = "the queue's workers are busy in another shard, or have stopped asking";
            return (QueueCondition::WorkersBusy, reason.to_owned());
        }
        if self.found.count > 0 {
            let reason = "the queue's workers do not ask for them, although they are connected";
            return (QueueCondition::WorkersInactive, reason.to_owned());
        }
        let mut reason = "no worker is taking them".to_owned();
        let flooded = self.first_round.as_ref().map(|(_, other)| other);
        if let Some(other) = self.possibly_busy_with().or(flooded) {
            let other = self.describe([other]);
            reason +=
                &format!(". The workers that are busy with {other} may serve this queue later");
        }
        if !self.is_complete {
            reason += ". Not every node has reported all its workers";
        }
        match self.count() {
            Some(_) => (QueueCondition::NoWorkers, reason),
            None => (QueueCondition::WorkersUnknown, reason),
        }
    }

    /// Names those of `queues` that the caller may read.
    fn describe<'a>(&self, queues: impl IntoIterator<Item = &'a TubeName>) -> String {
        let visible = queues
            .into_iter()
            .filter(|queue| self.visibility.includes(queue));
        let names: Vec<_> = visible.map(|queue| format!("`{queue}`")).collect();
        if names.is_empty() {
            "another queue".to_owned()
        } else {
            names.join(", ")
        }
    }
}
