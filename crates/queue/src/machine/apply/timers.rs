//! Fires the timers that are due.
//!
//! The state machine has no clock. A timer fires in the first entry whose timestamp has reached it,
//! and the leader proposes a tick if no other entry arrives (design 4.5). Each entry fires a
//! limited number of timers, and leaves the rest to later entries (design 3.3).

use trellis_types::Timestamp;

use super::managed::faults::AbandonReason;
use crate::{
    CommandReply, Outcome,
    machine::{
        Machine,
        state::{Job, Timer},
    },
};

impl Machine {
    /// Returns when the next timer is due, or `None` if there is none. The result is at or before
    /// [`Self::now`] while there is a backlog.
    ///
    /// It ignores the delivery timeouts that still need the leader's confirmation; see
    /// [`Self::next_unconfirmed_timeout`].
    pub fn next_due(&self) -> Option<Timestamp> {
        let first = self.timers.first(&self.meta);
        first
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.next_dedup_sweep())
            .chain(self.next_reindexing_step())
            .chain(self.resumable.next_expiry().map(|(at, _)| at))
            .min()
    }

    /// Fires up to `budget` due timers in order, and leaves the rest to later entries (design 3).
    ///
    /// If a timer assigns a job to a waiter, the new TTR starts now, not when the timer was due. A
    /// stall of the cluster therefore does not shorten it.
    pub(super) fn fire_timers(&mut self, budget: usize, out: &mut Outcome) {
        for _ in 0..budget {
            match self.timers.first(&self.meta) {
                Some((at, timer)) if at <= self.meta.now => {
                    self.fire(timer, out);
                    self.dispatch_pending_queues(out);
                }
                // Expired deduplication records are already ignored, so removing them has the
                // lowest priority.
                _ if self
                    .next_dedup_sweep()
                    .is_some_and(|at| at <= self.meta.now) =>
                {
                    self.remove_expired_dedup(1);
                }
                _ if self.remove_expired_resumable() => {}
                _ => return,
            }
        }
    }

    fn fire(&mut self, timer: Timer, out: &mut Outcome) {
        match timer {
            Timer::Delayed(job) => self.make_ready(job, out),
            Timer::Pause(tube) => self.end_pause(tube, out),
            Timer::Ttr(job) if self.extend_after_outage(job) => {}
            Timer::Ttr(job) if self.is_message_of_lost_client(job) => {
                self.abandon(job, AbandonReason::Disconnected, |_| {}, out);
            }
            Timer::Ttr(job) if self.is_provisional(job) => self.make_ready_undelivered(job, out),
            Timer::Ttr(job) if self.is_orphaned(job) => self.release_orphan(job, out),
            Timer::Ttr(job) => {
                self.meta.job_timeouts = self.meta.job_timeouts.saturating_add(1);
                let count_timeout = |job: &mut Job| {
                    job.timeouts = job.timeouts.saturating_add(1);
                };
                match self.queue_of(job) {
                    Some(_) => self.abandon(job, AbandonReason::TimedOut, count_timeout, out),
                    None => self.make_ready_with(job, count_timeout, out),
                }
            }
            Timer::DeadlineSoon(session) => {
                self.record_deadline_soon(session);
                self.finish_blocked_reserve(session, CommandReply::DeadlineSoon, out);
            }
            Timer::ReserveTimeout(session) => self.on_reserve_timeout(session, out),
            Timer::Refill(tube) => self.end_rate_limit_wait(tube),
            Timer::KeyRefill(id) => self.end_key_rate_wait(id),
            Timer::RetentionCheck(tube) => self.on_retention_check(tube, out),
            Timer::HistoryExpiry(tube) => self.trim_history(tube),
            Timer::MessageExpiry(tube) => self.expire_oldest(tube, out),
        }
    }
}
