//! The timers of the state machine, such as delays, TTRs and reserve timeouts.
//!
//! The state machine has no clock. A timer fires in the first entry whose timestamp has reached it, and the leader
//! proposes a tick if no other entry arrives (design 4.5). Each entry fires a limited number of timers, and leaves the
//! rest to later entries (design 3.3).
//!
//! Timers fire in order of (time, kind, ID), which is the same on every node. They are derived from the rows, and
//! rebuilt on loading.

use std::collections::BTreeSet;

use trellis_types::{JobId, SessionId, Timestamp};

use super::{Machine, managed::AbandonReason};
use crate::{CommandReply, MetaRow, Outcome, TubeId, managed::AttemptOutcome};

/// The pending timers: one set per kind, each sorted by (time, ID).
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Timers {
    /// When delayed jobs become ready.
    pub(super) delayed: BTreeSet<(Timestamp, JobId)>,
    /// When tube pauses end.
    pub(super) pauses: BTreeSet<(Timestamp, TubeId)>,
    /// When reservations expire, which is 1 ms after their deadline.
    pub(super) ttr: BTreeSet<(Timestamp, JobId)>,
    /// Like `ttr`, for managed queues from feature level 3. These fire only after the leader has confirmed that all
    /// cluster faults up to that time are recorded (ADR 0015).
    pub(super) delivery_timeouts: BTreeSet<(Timestamp, JobId)>,
    /// When blocked reserves get `DEADLINE_SOON`, because a reservation of their session enters the safety margin.
    pub(super) deadline_soon: BTreeSet<(Timestamp, SessionId)>,
    /// When blocked reserves and pulls time out.
    pub(super) reserve_timeouts: BTreeSet<(Timestamp, SessionId)>,
    /// When rate-limited queues have tokens again.
    pub(super) refills: BTreeSet<(Timestamp, TubeId)>,
    /// When queues continue their deletion or, below feature level 4, check for expired messages.
    pub(super) retention_checks: BTreeSet<(Timestamp, TubeId)>,
    /// When the oldest history segment of each queue expires.
    pub(super) history_expiries: BTreeSet<(Timestamp, TubeId)>,
    /// When the oldest waiting message of each queue expires. Used from feature level 4.
    pub(super) message_expiries: BTreeSet<(Timestamp, TubeId)>,
}

/// One timer. The order of the variants breaks ties between timers that are due at the same time, so it must never
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Delayed(JobId),
    Pause(TubeId),
    Ttr(JobId),
    DeadlineSoon(SessionId),
    ReserveTimeout(SessionId),
    Refill(TubeId),
    RetentionCheck(TubeId),
    HistoryExpiry(TubeId),
    MessageExpiry(TubeId),
}

impl Timers {
    /// Returns the next timer to fire, in order of (time, kind, ID).
    fn first(&self, meta: &MetaRow) -> Option<(Timestamp, Timer)> {
        [
            self.delayed
                .first()
                .map(|(at, id)| (*at, Timer::Delayed(*id))),
            self.pauses.first().map(|(at, id)| (*at, Timer::Pause(*id))),
            self.ttr.first().map(|(at, id)| (*at, Timer::Ttr(*id))),
            self.delivery_timeouts
                .first()
                .filter(|(at, _)| *at <= meta.health_confirmed)
                .map(|(at, id)| (*at, Timer::Ttr(*id))),
            self.deadline_soon
                .first()
                .map(|(at, id)| (*at, Timer::DeadlineSoon(*id))),
            self.reserve_timeouts
                .first()
                .map(|(at, id)| (*at, Timer::ReserveTimeout(*id))),
            self.refills
                .first()
                .map(|(at, id)| (*at, Timer::Refill(*id))),
            self.retention_checks
                .first()
                .map(|(at, id)| (*at, Timer::RetentionCheck(*id))),
            self.history_expiries
                .first()
                .map(|(at, id)| (*at, Timer::HistoryExpiry(*id))),
            // Treat an overdue expiry as due now, which sorts it last. A backlog of long-expired messages would
            // otherwise delay the timers of all tubes.
            self.message_expiries
                .first()
                .map(|(at, id)| (meta.now.max(*at), Timer::MessageExpiry(*id))),
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

impl Machine {
    /// Returns when the next timer is due, or `None` if there is none. The result is at or before [`Self::now`] while
    /// there is a backlog.
    ///
    /// It ignores the delivery timeouts that still need the leader's confirmation; see
    /// [`Self::next_unconfirmed_timeout`].
    pub fn next_due(&self) -> Option<Timestamp> {
        let first = self.timers.first(&self.meta);
        first
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.next_dedup_sweep())
            .min()
    }

    /// Fires up to `budget` due timers in order, and leaves the rest to later entries (design 3).
    ///
    /// If a timer assigns a job to a waiter, the new TTR starts now, not when the timer was due. A stall of the cluster
    /// therefore does not shorten it.
    pub(super) fn fire_timers(&mut self, budget: usize, out: &mut Outcome) {
        for _ in 0..budget {
            match self.timers.first(&self.meta) {
                Some((at, timer)) if at <= self.meta.now => {
                    self.fire(timer, out);
                    self.dispatch_pending_queues(out);
                }
                // Expired deduplication records are already ignored, so removing them has the lowest priority.
                _ if self
                    .next_dedup_sweep()
                    .is_some_and(|at| at <= self.meta.now) =>
                {
                    self.remove_expired_dedup(1);
                }
                _ => return,
            }
        }
    }

    fn fire(&mut self, timer: Timer, out: &mut Outcome) {
        match timer {
            Timer::Delayed(job) => self.make_ready(job, out),
            Timer::Pause(tube) => self.end_pause(tube, out),
            Timer::Ttr(job) if self.is_orphaned(job) => {
                self.record_attempt(job, AttemptOutcome::Interrupted);
                self.make_ready(job, out);
            }
            Timer::Ttr(job) => {
                self.meta.job_timeouts = self.meta.job_timeouts.saturating_add(1);
                let count_timeout = |job: &mut super::jobs::Job| {
                    job.timeouts = job.timeouts.saturating_add(1);
                };
                match self.queue_of(job) {
                    Some(_) => self.abandon(job, AbandonReason::TimedOut, count_timeout, out),
                    None => self.make_ready_with(job, count_timeout, out),
                }
            }
            Timer::DeadlineSoon(session) => {
                self.finish_blocked_reserve(session, CommandReply::DeadlineSoon, out)
            }
            Timer::ReserveTimeout(session) => self.on_reserve_timeout(session, out),
            Timer::Refill(tube) => self.end_rate_limit_wait(tube),
            Timer::RetentionCheck(tube) => self.on_retention_check(tube, out),
            Timer::HistoryExpiry(tube) => self.trim_history(tube),
            Timer::MessageExpiry(tube) => self.expire_oldest(tube, out),
        }
    }
}
