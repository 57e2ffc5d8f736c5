use std::collections::BTreeSet;

use trellis_types::{JobId, SessionId, Timestamp};

use super::{Machine, managed::Abandonment};
use crate::{Answer, MetaRow, Outcome, TubeId, managed::AttemptOutcome};

/// Everything that happens by itself, by kind; within a kind by (moment, id).
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Due {
    /// Delayed jobs that become ready.
    pub(super) delayed: BTreeSet<(Timestamp, JobId)>,
    /// Pauses that end.
    pub(super) pauses: BTreeSet<(Timestamp, TubeId)>,
    /// Holds whose TTR runs out: 1 ms after the deadline.
    pub(super) ttr: BTreeSet<(Timestamp, JobId)>,
    /// The same in queues from level 3. These wait until the leader confirms the health of the cluster.
    pub(super) deliveries: BTreeSet<(Timestamp, JobId)>,
    /// Waits of sessions of which a hold enters its safety margin.
    pub(super) margins: BTreeSet<(Timestamp, SessionId)>,
    /// Waits that time out.
    pub(super) timeouts: BTreeSet<(Timestamp, SessionId)>,
    /// Queues that may start messages again.
    pub(super) refills: BTreeSet<(Timestamp, TubeId)>,
    /// Queues that look at the age of their messages, or are being deleted.
    pub(super) retains: BTreeSet<(Timestamp, TubeId)>,
    /// Queues whose oldest history segment expires.
    pub(super) segments: BTreeSet<(Timestamp, TubeId)>,
    /// Queues whose oldest message expires, from level 4.
    pub(super) expiries: BTreeSet<(Timestamp, TubeId)>,
}

/// One thing that is due. The order of the variants is the order at one moment: part of the
/// feature level, for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Delayed(JobId),
    Pause(TubeId),
    Ttr(JobId),
    Margin(SessionId),
    Timeout(SessionId),
    Refill(TubeId),
    Retain(TubeId),
    Segment(TubeId),
    Expiry(TubeId),
}

impl Due {
    /// The next thing in order of (due moment, kind, id).
    fn first(&self, meta: &MetaRow) -> Option<(Timestamp, Kind)> {
        [
            self.delayed
                .first()
                .map(|(at, id)| (*at, Kind::Delayed(*id))),
            self.pauses.first().map(|(at, id)| (*at, Kind::Pause(*id))),
            self.ttr.first().map(|(at, id)| (*at, Kind::Ttr(*id))),
            self.deliveries
                .first()
                .filter(|(at, _)| *at <= meta.health_confirmed)
                .map(|(at, id)| (*at, Kind::Ttr(*id))),
            self.margins
                .first()
                .map(|(at, id)| (*at, Kind::Margin(*id))),
            self.timeouts
                .first()
                .map(|(at, id)| (*at, Kind::Timeout(*id))),
            self.refills
                .first()
                .map(|(at, id)| (*at, Kind::Refill(*id))),
            self.retains
                .first()
                .map(|(at, id)| (*at, Kind::Retain(*id))),
            self.segments
                .first()
                .map(|(at, id)| (*at, Kind::Segment(*id))),
            // Last, because a backlog of long expired messages would hold up the timers of all tubes.
            self.expiries
                .first()
                .map(|(at, id)| (meta.now.max(*at), Kind::Expiry(*id))),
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
        let first = self.due.first(&self.meta);
        first
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.next_memo_sweep())
            .min()
    }

    /// Lets everything happen that is due, in order of (due moment, kind, id), at most
    /// `bound`; the rest comes with the next entry.
    ///
    /// What begins here (the TTR of a job handed to a waiter) begins now, not at the moment at
    /// which it was due: a pause of the cluster eats no worker's time.
    ///
    /// Source: design 3.
    pub(super) fn fall_due(&mut self, bound: usize, out: &mut Outcome) {
        for _ in 0..bound {
            match self.due.first(&self.meta) {
                Some((at, kind)) if at <= self.meta.now => {
                    self.fire(kind, out);
                    self.serve_freed(out);
                }
                // Expired records have no effect, so they wait for everything else.
                _ if self.next_memo_sweep().is_some_and(|at| at <= self.meta.now) => {
                    self.forget_ended(1);
                }
                _ => return,
            }
        }
    }

    fn fire(&mut self, kind: Kind, out: &mut Outcome) {
        match kind {
            Kind::Delayed(job) => self.make_ready(job, out),
            Kind::Pause(tube) => self.end_pause(tube, out),
            Kind::Ttr(job) if self.is_orphaned(job) => {
                self.record_attempt(job, AttemptOutcome::Interrupted);
                self.make_ready(job, out);
            }
            Kind::Ttr(job) => {
                self.meta.job_timeouts = self.meta.job_timeouts.saturating_add(1);
                let count = |job: &mut super::jobs::Job| {
                    job.timeouts = job.timeouts.saturating_add(1);
                };
                match self.queue_of(job) {
                    Some(_) => self.abandon(job, Abandonment::TimedOut, count, out),
                    None => self.make_ready_and(job, count, out),
                }
            }
            Kind::Margin(session) => self.end_wait(session, Answer::DeadlineSoon, out),
            Kind::Timeout(session) => self.time_out(session, out),
            Kind::Refill(tube) => self.refill(tube),
            Kind::Retain(tube) => self.retain(tube, out),
            Kind::Segment(tube) => self.trim_archive(tube),
            Kind::Expiry(tube) => self.expire_oldest(tube, out),
        }
    }
}
