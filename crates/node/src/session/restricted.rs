//! Sets a session's permissions, and starts or refuses requests that were waiting for a permission
//! check.

use std::{sync::Arc, time::Instant};

use trellis_queue::JobView;
use trellis_types::{ConnectionId, SessionId};

use super::{PendingRead, Phase, SessionTable, read::JobLocation};
use crate::{ClientRights, SessionReply};

impl SessionTable {
    /// Applies `rights` to the session's blocked reserve and to the requests that have not started.
    pub(crate) fn set_rights(&mut self, id: ConnectionId, rights: Arc<ClientRights>) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.set_rights(rights, &mut self.outbound);
            self.wake_forwarder_if_ready();
        }
    }

    /// Allows or refuses the request that was waiting for the lookup of `job`. If the client lacks
    /// the permission, it gets the same reply as for a missing job.
    ///
    /// Returns true if the caller must call [`Self::refuse_job`] after a delay.
    pub(crate) fn on_job_checked(
        &mut self,
        read: &PendingRead,
        job: Option<JobView>,
        now: Instant,
    ) -> bool {
        if !self.is_read_pending(read) {
            return false;
        }
        let is_asking = |holder: SessionId| {
            holder.connection == read.connection && self.phase == Phase::Open(holder.incarnation)
        };
        let location = job.map(|job| JobLocation {
            is_held: job.holder.is_some_and(is_asking),
            tube: job.tube,
        });
        match self.sessions.get(&read.connection).zip(location) {
            Some((session, job)) if session.authorize_job(&job, &self.outbound, &self.metrics) => {
                self.pass_check(read, now);
            }
            Some((session, job)) if session.delays_refusal(&job, &self.outbound) => return true,
            _ => self.refuse_job(read, now),
        }
        false
    }

    /// Answers the request that named a missing or forbidden job.
    pub(crate) fn refuse_job(&mut self, read: &PendingRead, now: Instant) {
        if self.is_read_pending(read)
            && let Some(session) = self.sessions.get_mut(&read.connection)
        {
            session.track_reservations(0, &SessionReply::NotFound);
            self.complete_read(read, SessionReply::NotFound, now);
        }
    }

    /// Starts the request whose check has succeeded.
    pub(crate) fn pass_check(&mut self, read: &PendingRead, now: Instant) {
        if self.is_read_pending(read)
            && let Some(session) = self.sessions.get_mut(&read.connection)
        {
            session.pass_check(&mut self.outbound);
            self.remove_active_read(read);
            self.drive(read.connection, now, None);
        }
    }
}
