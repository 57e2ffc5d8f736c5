//! Sets a session's permissions, and starts or refuses requests that were waiting for a permission
//! check.

use std::{sync::Arc, time::Instant};

use trellis_queue::JobView;
use trellis_types::{ConnectionId, SessionId};
use trellis_wire::beanstalk::ProtocolError;

use super::{PendingRead, Phase, SessionKind, SessionTable, read::JobLocation};
use crate::{ClientRights, SessionReply, refusals};

impl SessionTable {
    /// Applies `rights` to the session's blocked reserve and to the requests that have not started.
    pub(crate) fn set_rights(&mut self, id: ConnectionId, rights: Arc<ClientRights>) {
        if let Some(session) = self.sessions.get_mut(&id) {
            // With shards, the router has the watch list and reports these tubes.
            if let Some(old) = &session.rights
                && session.kind == SessionKind::Beanstalk
            {
                for tube in rights.newly_skipped(old, &session.watched) {
                    refusals::report_skipped(&self.metrics, &rights, tube);
                }
            }
            session.set_rights(rights, &mut self.outbound);
            self.wake_forwarder_if_ready();
        }
    }

    /// Allows or refuses the request that was waiting for the lookup of `job`. If the client has no
    /// permission at all on the job's tube, it gets the same reply as for a missing job.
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
            Some((session, job)) if session.authorize_job(&job, &self.metrics) => {
                self.pass_check(read, now);
            }
            Some((session, job)) if session.delays_refusal(&job) => return true,
            Some((session, job)) if session.sees_job(&job) => {
                self.refuse_job(read, now);
            }
            _ => self.fail_check(read, SessionReply::NotFound, now),
        }
        false
    }

    /// Answers the request that named a job which the client may see, but lacked a permission.
    pub(crate) fn refuse_job(&mut self, read: &PendingRead, now: Instant) {
        let reply = SessionReply::Invalid(ProtocolError::UnknownCommand);
        self.fail_check(read, reply, now);
    }

    fn fail_check(&mut self, read: &PendingRead, reply: SessionReply, now: Instant) {
        if self.is_read_pending(read)
            && let Some(session) = self.sessions.get_mut(&read.connection)
        {
            // A holder may always finish its job, so a refusal also shows that it is not reserved.
            session.track_reservations(0, &SessionReply::NotFound);
            self.complete_read(read, reply, now);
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
