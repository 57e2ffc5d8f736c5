//! Collects the facts for a queue's status: its progress, its recent outcomes and the limit that
//! blocks it.

use std::borrow::Cow;

use trellis_types::{Timestamp, TubeName};

use crate::{
    Feature,
    machine::{
        Machine,
        state::{ManagedQueue, PackedState},
    },
    managed::{DeliveryBlocker, Message, Phase, QueueActivity, Resolution, Totals},
};

/// The search for a blocking message examines at most this many keys, and this many messages of one
/// key.
const EXAMINED_MAX: usize = 100;
/// See [`QueueActivity::recent`].
const RECENT_MINUTES: u64 = 5;

impl Machine {
    /// Returns the delivery status of a queue or plain tube, or `None` if it does not exist.
    pub fn activity(&self, name: &TubeName, now: Timestamp) -> Option<QueueActivity> {
        let tube = self.tube_by_name(name)?;
        let managed = tube.managed.as_deref().filter(|_| tube.ready_count() > 0);
        let blocker = managed.and_then(|managed| {
            let policy = &managed.config.policy;
            let concurrency = policy
                .concurrency
                .filter(|limit| tube.reserved >= u64::from(*limit));
            let rate = policy
                .rate
                .filter(|_| managed.counters.token_bucket.empty_until != Timestamp(0));
            (concurrency.map(DeliveryBlocker::Concurrency))
                .or(rate.map(DeliveryBlocker::Rate))
                .or_else(|| {
                    (tube.ready.is_empty() && managed.heads.is_empty())
                        .then(|| self.blocked_key(managed))?
                })
        });
        let next = self.peek_ready(name).and_then(|job| self.jobs.get(job));
        let last_hour = (tube.managed.as_ref())
            .filter(|managed| managed.counters.totals.given_up > 0)
            .and_then(|_| self.totals_last_hour(name, now))
            .unwrap_or_default();
        let unresolved = match self.history(name) {
            Some(history) if !history.is_suspended => {
                self.failed_jobs(name, now.before_ms(Resolution::Hour.ms()))
            }
            _ => last_hour.given_up,
        };
        let (recent, recent_minutes) = self.recent_totals(name, now).unwrap_or_default();
        let full_key = (tube.managed.as_ref()).and_then(|managed| self.full_key(managed));
        Some(QueueActivity {
            last_hour,
            counts_failed_jobs: self.has(Feature::FailedJobs),
            unresolved_last_hour: unresolved.min(last_hour.given_up),
            expired_failed_jobs: self.failed_job_counters(name).undismissed(),
            postponing_minutes: self.postponing_minutes(name, now).unwrap_or_default(),
            queue: self.queue(name, now)?,
            blocker,
            send_error: self.check_admission(*self.tube_ids.get(name)?, 1).err(),
            full_key_has_buried: (full_key.as_ref())
                .is_some_and(|key| self.key_has_buried(name, key)),
            full_key,
            key_unread_at: tube
                .managed
                .as_ref()
                .map(|managed| managed.counters.key_unread_at)
                .filter(|at| at.0 > 0),
            last_reserved: tube.progress.reserved,
            last_progress: tube.progress.reserved.max(tube.progress.settled),
            timeout: next.map(|job| self.ttr_of(job)).unwrap_or_default(),
            recent,
            recent_minutes,
            ready_dead_letters: self.dead_letter_counts(name).ready,
        })
    }

    /// Returns when a delivery from the tube last started, or 0 if that is unknown.
    pub fn last_reserved(&self, name: &TubeName) -> Option<Timestamp> {
        Some(self.tube_by_name(name)?.progress.reserved)
    }

    /// Returns the key with the most ready messages, and their number. Only the keys with the most
    /// messages in all states are examined.
    pub fn longest_key(&self, name: &TubeName) -> Option<(String, u64)> {
        let managed = self.tube_by_name(name)?.managed.as_deref()?;
        let largest = managed.key_index.by_size.iter().rev().take(EXAMINED_MAX);
        let group = largest
            .filter_map(|(_, id)| self.message_groups.get(id))
            .filter(|group| !group.key.is_empty())
            .max_by_key(|group| group.ready)?;
        Some((group.key.clone(), group.ready.into()))
    }

    /// Returns the key with the most messages, if that key has reached the limit on messages per
    /// key.
    fn full_key(&self, managed: &ManagedQueue) -> Option<String> {
        let largest = managed.key_index.by_size.last().map(|(_, id)| id);
        let id = largest.or_else(|| managed.message_group_ids.values().next())?;
        let group = self.message_groups.get(id)?;
        managed
            .is_key_full(group.messages)
            .then(|| group.key.clone())
    }

    /// Returns whether the key that `message` would get in this queue has buried messages.
    pub fn shares_key_with_buried(&self, name: &TubeName, message: &Message) -> bool {
        let Some(tube) = self.queue_named(name) else {
            return false;
        };
        let (message, _) = self.apply_body_rule(tube, Cow::Borrowed(message));
        (message.key.as_ref()).is_some_and(|key| self.key_has_buried(name, key))
    }

    /// Examines the oldest messages of the key that are not ready.
    fn key_has_buried(&self, name: &TubeName, key: &str) -> bool {
        let Some(managed) = self
            .tube_by_name(name)
            .and_then(|tube| tube.managed.as_deref())
        else {
            return false;
        };
        let group = managed.message_group_ids.get(key).into_iter();
        group
            .flat_map(|group| managed.arrival_order.not_ready(*group))
            .take(EXAMINED_MAX)
            .filter_map(|job| self.jobs.get(job))
            .any(|job| matches!(job.state, PackedState::Buried(_)))
    }

    fn postponing_minutes(&self, name: &TubeName, now: Timestamp) -> Option<u64> {
        let buckets = self.time_buckets(name, Resolution::Minute, 60, now)?;
        let mut minutes = buckets
            .take_while(|bucket| bucket.totals.done == 0)
            .filter(|bucket| bucket.totals.postponed > 0)
            .map(|bucket| bucket.number);
        let (newest, oldest) = (minutes.next()?, minutes.last()?);
        let is_current = Resolution::Minute.bucket_at(now).saturating_sub(newest) <= RECENT_MINUTES;
        is_current.then(|| newest.saturating_sub(oldest))
    }

    /// Returns [`QueueActivity::recent`] and the length of its period in minutes.
    fn recent_totals(&self, name: &TubeName, now: Timestamp) -> Option<(Totals, u64)> {
        let current = Resolution::Minute.bucket_at(now);
        let first = current.saturating_sub(RECENT_MINUTES);
        let mut oldest = first;
        let mut sum = Totals::default();
        for bucket in self.time_buckets(name, Resolution::Minute, 60, now)? {
            if bucket.number < first && sum.done > 0 {
                break;
            }
            if bucket.totals != Totals::default() {
                oldest = oldest.min(bucket.number);
            }
            sum = sum.plus(&bucket.totals);
        }
        Some((sum, current.saturating_sub(oldest).max(RECENT_MINUTES)))
    }

    /// Finds a key whose ready messages are blocked by another message. A key that waits for a
    /// retry is preferred to one that waits for a worker, because it is more likely to be a
    /// problem.
    fn blocked_key(&self, managed: &ManagedQueue) -> Option<DeliveryBlocker> {
        let message_groups = managed
            .ready_keys()
            .take(EXAMINED_MAX)
            .filter_map(|id| Some((id, self.message_groups.get(&id)?)));
        let is_ordered = managed.config.policy.per_key.ordered;
        let (id, message_group) = message_groups
            .min_by_key(|(_, message_group)| !is_ordered || message_group.in_backoff == 0)?;
        let rate = managed.per_key_of(id).rate;
        if let Some(rate) =
            rate.filter(|_| message_group.is_rate_limited() && message_group.in_backoff == 0)
        {
            return Some(DeliveryBlocker::KeyRate(message_group.key.clone(), rate));
        }
        let not_ready = managed.arrival_order.not_ready(id).take(EXAMINED_MAX);
        let blocked_by = not_ready
            .filter_map(|job| self.message(job))
            .find(|message| {
                message.phase == Phase::InFlight
                    || (is_ordered && message.phase == Phase::Delayed && message.attempt > 0)
            });
        Some(DeliveryBlocker::Key {
            key: message_group.key.clone(),
            blocked_by: blocked_by.map(Box::new),
        })
    }
}
