//! Deletes a queue, optionally with its messages (ADR 0016).
//!
//! The command checks all conditions before it changes anything. It removes an empty queue at once.
//! Otherwise it marks the queue as closed and being deleted, and the queue's retention timer then
//! deletes the messages, a bounded number per log entry. Those in flight come last, and below
//! feature level 5 all at once. The mark and the timer are replicated, so the deletion finishes
//! even if the node that requested it fails.

use trellis_types::{Seconds, Timestamp, limits};

use super::settle::RemovalReason;
use crate::{
    CommandReply, Event, Feature, Key, Outcome, TubeId,
    machine::{Machine, state::sizes::managed_bytes},
    managed::{DropQueue, ManagedReply, QueueError, Resolution},
};

impl Machine {
    /// Turns a queue back into a plain tube, at once or after deleting its messages. The tube is
    /// then removed too, unless it is still in use.
    pub(crate) fn drop_queue(&mut self, command: &DropQueue, out: &mut Outcome) -> ManagedReply {
        let tube = self.tube_ids.get(&command.tube).copied();
        let Some((tube, managed)) = tube.and_then(|tube| Some((tube, self.managed(tube)?))) else {
            return ManagedReply::Refused(QueueError::NoQueue);
        };
        let version = managed.config.version;
        if command.version.is_some_and(|expected| expected != version) {
            return ManagedReply::Refused(QueueError::Conflict(version));
        }
        let arrivals = managed.counters.totals.arrivals();
        let may_purge = self.has(Feature::PurgeOnDelete)
            && command.purge.is_some_and(|purge| {
                purge
                    .arrivals
                    .is_none_or(|expected_arrivals| expected_arrivals == arrivals)
            });
        let has_messages = self.tubes.get(tube).is_some_and(|tube| tube.has_jobs());
        let has_spared_jobs = self.has(Feature::LastingFailedJobs)
            && command.spares_failed_jobs
            && self.failed_jobs(&command.tube, Timestamp(0)) > 0;
        if (has_messages && !may_purge) || has_spared_jobs {
            return ManagedReply::Refused(QueueError::NotEmpty);
        }
        if managed.dead_letter_sources > 0 {
            return ManagedReply::Refused(QueueError::InUse);
        }
        if has_messages {
            self.mark_dirty(Key::Queue(tube));
            if let Some(managed) = self.managed_mut(tube) {
                managed.config.deleting = true;
                managed.config.policy.closed = true;
            }
            self.set_retention_check(tube, self.meta.now.after_ms(1));
        } else {
            self.remove_queue(tube, out);
        }
        ManagedReply::QueueDropped
    }

    /// Deletes one message that is not in flight. If none is left, deletes the messages in flight
    /// and the queue itself.
    pub(super) fn continue_deletion(&mut self, tube: TubeId, out: &mut Outcome) {
        let waiting = self.tubes.get(tube).and_then(|tube| {
            self.peek_ready(&tube.name)
                .or_else(|| self.peek_delayed(&tube.name))
                .or_else(|| self.peek_buried(&tube.name))
        });
        if let Some(job) = waiting {
            self.remove_message(job, RemovalReason::Deleted);
            // Setting the timer to the current time lets timers that were due earlier fire before
            // the deletion continues.
            self.set_retention_check(tube, self.meta.now);
            return;
        }
        let reserved = self.tubes.get(tube).map_or(0, |tube| tube.reserved);
        let reserved = usize::try_from(reserved).unwrap_or(usize::MAX);
        let count = if self.has(Feature::SteppedChanges) {
            // Each step may scan the reservations of all queues, so it grows with their number.
            reserved.min(limits::TIMERS_PER_ENTRY_MAX.max(self.reservations.len() / 100))
        } else {
            reserved
        };
        let in_flight = self.reservations.keys().copied();
        let in_flight = in_flight.filter(|job| self.queue_of(*job) == Some(tube));
        for job in in_flight.take(count).collect::<Vec<_>>() {
            self.remove_message(job, RemovalReason::Deleted);
        }
        self.refresh_heads();
        if count < reserved {
            self.set_retention_check(tube, self.meta.now.after_ms(limits::REINDEXING_INTERVAL_MS));
        } else {
            self.remove_queue(tube, out);
        }
    }

    fn remove_queue(&mut self, tube: TubeId, out: &mut Outcome) {
        let Some(name) = self.tubes.get(tube).map(|tube| tube.name.clone()) else {
            return;
        };
        let dead_letter_queue = self
            .managed(tube)
            .and_then(|managed| managed.config.policy.dead_letter_queue.clone());
        self.update_dead_letter_sources(dead_letter_queue.as_ref(), false);
        self.cancel_refill_timer(tube);
        self.cancel_retention_check(tube);
        self.clear_history(tube);
        self.mark_dirty(Key::Queue(tube));
        self.mark_dirty(Key::Counters(tube));
        for resolution in Resolution::ALL {
            self.mark_dirty(Key::TimeSeries(tube, resolution));
        }
        self.account_memory(self.managed(tube).map_or(0, managed_bytes), 0);
        if let Some(tube) = self.tubes.get_mut(tube) {
            tube.managed = None;
        }
        self.queues_with_consumers.remove(&tube);
        self.queue_ids.remove(&tube);
        self.queue_names.remove(&name);
        self.reindexing.remove(&tube);
        for session in self.blocked_pulls(&name) {
            self.unblock(session);
            out.events.push(Event::DeferredReply {
                session,
                reply: CommandReply::Managed(Box::new(ManagedReply::Refused(QueueError::NoQueue))),
            });
        }
        // The plain tube remains if a client watches it, and must not inherit the queue's pause.
        if self.has(Feature::DeletionEndsPause) {
            self.set_pause(tube, Seconds(0), Timestamp(0));
        }
        self.remove_tube_if_unused(tube);
        if self.is_paused_plain_tube(&name) {
            out.paused.push(name);
        }
    }
}
