//! Ends the reservation of a reply that is still on this node when its job is lost, for example
//! because an operator has deleted it (design 7.15).

use trellis_queue::{Change, Key, Machine};
use trellis_types::{JobId, SessionId};

use super::SessionTable;
use crate::SessionReply;

impl SessionTable {
    /// Returns whether [`Self::on_changes`] has anything to check.
    pub(crate) fn tracks_jobs(&self) -> bool {
        !self.held_jobs.is_empty() || !self.unsent_jobs.by_job.is_empty()
    }

    /// Handles the reservations that an entry has ended. It precedes the entry's events.
    pub(crate) fn on_changes(&mut self, changes: &[Change], machine: &Machine) {
        self.held_jobs.remove_ended(changes, machine);
        for change in changes {
            if let Change::Row(Key::Job(job)) = change {
                self.check_unsent(*job, machine);
            }
        }
    }

    /// Watches the reservation that `reply` announces to the session `holder`, if any.
    pub(super) fn track_unsent(
        &mut self,
        reply: &SessionReply,
        holder: SessionId,
        machine: &Machine,
    ) {
        if let SessionReply::Reserved {
            job, reservation, ..
        } = reply
        {
            self.unsent_jobs.insert(*job, holder, reservation.clone());
            // The entry that made the reservation may also have ended it.
            self.check_unsent(*job, machine);
        } else if let SessionReply::Resumed(resumed) = reply {
            for reply in &resumed.replies {
                self.track_unsent(reply, holder, machine);
            }
        }
    }

    fn check_unsent(&mut self, job: JobId, machine: &Machine) {
        let Some((holder, reservation)) = self.unsent_jobs.by_job.get(&job) else {
            return;
        };
        if reservation.is_shared() {
            if machine.job(job, machine.now()).and_then(|view| view.holder) == Some(*holder) {
                return;
            }
            match self.sessions.get(&holder.connection) {
                // A client that pipelines `reserve-job 7` and `delete 7` still needs the body.
                Some(session) if session.is_giving_up(job) => reservation.remove_limit(),
                Some(_) => reservation.end(),
                // The frontend decides by the reason for which the session has ended.
                None => {}
            }
        }
        self.unsent_jobs.by_job.remove(&job);
    }
}
