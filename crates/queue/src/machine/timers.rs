use std::collections::BTreeSet;

use trellis_types::{JobId, SessionId, Timestamp};

use super::{Machine, managed::AbandonReason};
use crate::{CommandReply, MetaRow, Outcome, TubeId, managed::AttemptOutcome};

/// Everything that happens by itself, by kind; within a kind by (moment, id).
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Timers {
    /// Delayed jobs that become ready.
    pub(super) delayed: BTreeSet<(Timestamp, JobId)>,
    /// Pauses that end.
    pub(super) pauses: BTreeSet<(Timestamp, TubeId)>,
    /// Holds whose TTR runs out: 1 ms after the deadline.
    pub(super) ttr: BTreeSet<(Timestamp, JobId)>,
    /// The same in queues from level 3. These wait until the leader confirms the health of the cluster.
    pub(super) delivery_timeouts: BTreeSet<(Timestamp, JobId)>,
    /// Waits of sessions of which a hold enters its safety margin.
    pub(super) deadline_soon: BTreeSet<(Timestamp, SessionId)>,
    /// Waits that time out.
    pub(super) reserve_timeouts: BTreeSet<(Timestamp, SessionId)>,
    /// Queues that may start messages again.
    pub(super) refills: BTreeSet<(Timestamp, TubeId)>,
    /// Queues that look at the age of their messages, or are being deleted.
    pub(super) retention_checks: BTreeSet<(Timestamp, TubeId)>,
    /// Queues whose oldest history segment expires.
    pub(super) history_expiries: BTreeSet<(Timestamp, TubeId)>,
    /// Queues whose oldest message expires, from level 4.
    pub(super) message_expiries: BTreeSet<(Timestamp, TubeId)>,
}

/// One thing that is due. The order of the variants is the order at one moment: part of the
/// feature level, for ever.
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
    /// The next thing in order of (due moment, kind, id).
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
            // Last, because a backlog of long expired messages would hold up the timers of all tubes.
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
    /// When something happens by itself next; not later than [`Self::now`] if the bound per entry
    /// has left some over. `None` if only a command can change anything.
    pub fn next_due(&self) -> Option<Timestamp> {
        let first = self.timers.first(&self.meta);
        first
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.next_dedup_sweep())
            .min()
    }

    /// Lets everything happen that is due, in order of (due moment, kind, id), at most
    /// `bound`; the rest comes with the next entry.
    ///
    /// What begins here (the TTR of a job handed to a waiter) begins now, not at the moment at
    /// which it was due: a pause of the cluster eats no worker's time.
    ///
    /// Source: design 3.
    pub(super) fn fire_timers(&mut self, budget: usize, out: &mut Outcome) {
        for _ in 0..budget {
            match self.timers.first(&self.meta) {
                Some((at, timer)) if at <= self.meta.now => {
                    self.fire(timer, out);
                    self.dispatch_pending_queues(out);
                }
                // Expired records have no effect, so they wait for everything else.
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
