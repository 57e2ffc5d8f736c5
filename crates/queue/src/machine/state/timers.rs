//! The pending timers, such as delays, TTRs and reserve timeouts.
//!
//! Timers fire in order of (time, kind, ID), which is the same on every node. They are derived from
//! the rows, and rebuilt on loading.

use std::collections::BTreeSet;

use trellis_types::{JobId, SessionId, Timestamp};

use crate::{MetaRow, TubeId, managed::MessageGroupId};

/// The pending timers: one set per kind, each sorted by (time, ID).
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Timers {
    /// When delayed jobs become ready.
    pub(crate) delayed: BTreeSet<(Timestamp, JobId)>,
    /// When tube pauses end.
    pub(crate) pauses: BTreeSet<(Timestamp, TubeId)>,
    /// When reservations expire, which is 1 ms after their deadline.
    pub(crate) ttr: BTreeSet<(Timestamp, JobId)>,
    /// Like `ttr`, for managed queues. These fire only after the leader has confirmed that all
    /// cluster faults up to that time are recorded (ADR 0015).
    pub(crate) delivery_timeouts: BTreeSet<(Timestamp, JobId)>,
    /// When blocked reserves get `DEADLINE_SOON`, because a reservation of their session enters the
    /// safety margin.
    pub(crate) deadline_soon: BTreeSet<(Timestamp, SessionId)>,
    /// When blocked reserves and pulls time out.
    pub(crate) reserve_timeouts: BTreeSet<(Timestamp, SessionId)>,
    /// When rate-limited queues have tokens again.
    pub(crate) refills: BTreeSet<(Timestamp, TubeId)>,
    /// When rate-limited keys that have ready messages have tokens again.
    pub(crate) key_refills: BTreeSet<(Timestamp, MessageGroupId)>,
    /// When queues continue their deletion or, below feature level 4, check for expired messages.
    pub(crate) retention_checks: BTreeSet<(Timestamp, TubeId)>,
    /// When the oldest history segment of each queue expires.
    pub(crate) history_expiries: BTreeSet<(Timestamp, TubeId)>,
    /// When the oldest waiting message of each queue expires.
    pub(crate) message_expiries: BTreeSet<(Timestamp, TubeId)>,
}

/// One timer. The order of the variants breaks ties between timers that are due at the same time,
/// so it must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Delayed(JobId),
    Pause(TubeId),
    Ttr(JobId),
    DeadlineSoon(SessionId),
    ReserveTimeout(SessionId),
    Refill(TubeId),
    RetentionCheck(TubeId),
    HistoryExpiry(TubeId),
    MessageExpiry(TubeId),
    KeyRefill(MessageGroupId),
}

impl Timers {
    /// Returns the next timer to fire, in order of (time, kind, ID).
    pub(crate) fn first(&self, meta: &MetaRow) -> Option<(Timestamp, Timer)> {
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
            self.key_refills
                .first()
                .map(|(at, id)| (*at, Timer::KeyRefill(*id))),
            self.retention_checks
                .first()
                .map(|(at, id)| (*at, Timer::RetentionCheck(*id))),
            self.history_expiries
                .first()
                .map(|(at, id)| (*at, Timer::HistoryExpiry(*id))),
            // Treat an overdue expiry as due now, which sorts it last. A backlog of long-expired
            // messages would otherwise delay the timers of all tubes.
            self.message_expiries
                .first()
                .map(|(at, id)| (meta.now.max(*at), Timer::MessageExpiry(*id))),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Restores the timers of a loaded queue. A timestamp of 0 means that the timer is not set.
    pub(crate) fn restore_queue_timers(
        &mut self,
        tube: TubeId,
        refill_at: Timestamp,
        retention_check_at: Timestamp,
    ) {
        if refill_at != Timestamp(0) {
            self.refills.insert((refill_at, tube));
        }
        if retention_check_at != Timestamp(0) {
            self.retention_checks.insert((retention_check_at, tube));
        }
    }
}
