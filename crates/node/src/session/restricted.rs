//! Sets the rights of sessions, and completes the checks that their requests wait for.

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

    /// Decides on the request that named `job`. A foreign job looks like a missing one.
    pub(crate) fn on_job_checked(
        &mut self,
        read: &PendingRead,
        job: Option<JobView>,
        now: Instant,
    ) {
        if !self.is_read_pending(read) {
            return;
        }
        let is_asking = |holder: SessionId| {
            holder.connection == read.connection && self.phase == Phase::Open(holder.incarnation)
        };
        let location = job.map(|job| JobLocation {
            is_held: job.holder.is_some_and(is_asking),
            tube: job.tube,
        });
        let is_allowed = self
            .sessions
            .get(&read.connection)
            .zip(location)
            .is_some_and(|(session, job)| {
                session.authorize_job(&job, &self.outbound, &self.metrics)
            });
        if is_allowed {
            self.pass_check(read, now);
        } else if let Some(session) = self.sessions.get_mut(&read.connection) {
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
