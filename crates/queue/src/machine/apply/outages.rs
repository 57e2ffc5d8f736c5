//! Keeps an outage from using up a worker's time (ADR 0021).
//!
//! Without a majority, no worker can finish a job or send a heartbeat. A reservation whose deadline
//! passes meanwhile therefore gets one more period from the end of the outage. For example, a lease
//! of 12 s that ends during an outage from 100 s to 130 s lasts until 142 s.
//!
//! The state records only when the latest outage ended. Each reservation is extended when its timer
//! fires, so the work is spread over entries like that of any timers.

use trellis_types::{JobId, Seconds, limits};

use crate::{
    EntryContent, Feature, LeaderCommand,
    machine::{Machine, state::Reservation},
};

impl Machine {
    /// Returns the grace of a reservation that is granted or extended for `period`.
    pub(super) fn outage_grace_s(&self, period: Seconds) -> u8 {
        if !self.has(Feature::OutageGrace) {
            return 0;
        }
        u8::try_from(period.0.min(limits::OUTAGE_GRACE_SECONDS_MAX)).unwrap_or(u8::MAX)
    }

    /// Records the end of an outage, if the entry announces one. This must precede its timers.
    pub(super) fn record_outage_end(&mut self, content: &EntryContent) {
        if let EntryContent::Leader(commands) = content
            && commands.contains(&LeaderCommand::EndOutage)
            && self.has(Feature::OutageGrace)
        {
            self.meta.outage_end = self.meta.now;
        }
    }

    /// Extends a reservation whose timer is firing, if its deadline passed before the latest outage
    /// had ended. Returns whether it did.
    pub(super) fn extend_after_outage(&mut self, job: JobId) -> bool {
        let Some(reservation) = self.reservations.get(&job).copied() else {
            return false;
        };
        let outage_end = self.meta.outage_end;
        if reservation.grace_s == 0 || reservation.deadline > outage_end {
            return false;
        }
        let extended = Reservation {
            deadline: outage_end.after(Seconds(reservation.grace_s.into())),
            grace_s: 0,
            ..reservation
        };
        self.transition(job, extended.state(), |_| {});
        true
    }
}
