//! Commands for jobs that this session has not reserved (ADR 0021).
//!
//! A `delete`, `release`, `bury`, `touch` or `reserve-job` of such a job may come from a worker
//! that has reconnected. It is therefore submitted as a [`Command::Claim`], which can take over the
//! worker's earlier reservation. If a session of another node has the job, the claim waits until
//! that session is known to exist or to be gone. In the latter case it is submitted again. Later
//! commands must not overtake it, so they either join the same batch, where the state machine skips
//! them, or stay queued.

use trellis_queue::Command;
use trellis_types::{JobId, SessionId};
use trellis_wire::beanstalk::Request;

use super::SessionState;
use crate::{SessionReply, session::Outbound};

/// The size limit of [`SessionState::reserved_jobs`], from which expired reservations are not
/// removed. Evicting a job is safe: a command for it is then submitted as a claim, which only
/// limits pipelining.
const TRACKED_JOBS_MAX: usize = 1_024;

impl SessionState {
    /// Returns whether a command must be submitted as a claim.
    pub(super) fn needs_claim(&self, command: &Command) -> bool {
        let job = command.properties().claimed_job;
        job.is_some_and(|job| !self.reserved_jobs.contains(&job))
    }

    /// Requeues a claim and the requests after it, because `holder` has the job. The claim then
    /// waits for a read that checks whether `holder` still exists.
    pub(crate) fn await_holder(
        &mut self,
        index: usize,
        holder: SessionId,
        outbound: &mut Outbound,
    ) {
        self.on_skipped(index, outbound);
        self.slots[index].holder = Some(holder);
    }

    /// Requeues the claim at `index` for submission, because the job's holder no longer prevents
    /// it.
    pub(crate) fn retry_claim(&mut self, index: usize, outbound: &mut Outbound) {
        self.on_skipped(index, outbound);
        self.slots[index].holder = None;
    }

    /// Stops counting the request at `index` as a claim in flight.
    pub(super) fn end_claim(&mut self, index: usize) {
        if std::mem::take(&mut self.slots[index].is_claim) {
            self.inflight_claims -= 1;
        }
    }

    /// Updates `reserved_jobs` from the reply to the request at `index`.
    pub(crate) fn track_reservations(&mut self, index: usize, reply: &SessionReply) {
        match (self.slots[index].request.as_beanstalk(), reply) {
            (_, SessionReply::Reserved { job, .. })
            | (Some(Request::Touch(job)), SessionReply::Touched) => {
                self.track_job(*job);
            }
            (
                Some(
                    Request::Delete(job)
                    | Request::Release { job, .. }
                    | Request::Bury { job, .. }
                    | Request::Touch(job),
                ),
                _,
            ) => {
                let was_tracked = self.reserved_jobs.remove(job);
                let has_ended = matches!(
                    reply,
                    SessionReply::Deleted
                        | SessionReply::Released
                        | SessionReply::Buried
                        | SessionReply::NotFound
                );
                self.has_untracked_jobs |= was_tracked && !has_ended;
            }
            (_, SessionReply::Resumed(resumed)) => {
                resumed.jobs.iter().for_each(|job| self.track_job(*job));
            }
            (_, SessionReply::Pulled(_)) => self.has_untracked_jobs = true,
            _ => {}
        }
    }

    /// Returns whether an unanswered request of the client ends its reservation of `job`.
    pub(crate) fn is_giving_up(&self, job: JobId) -> bool {
        self.slots.iter().any(|slot| {
            matches!(
                slot.request.as_beanstalk(),
                Some(Request::Delete(id) | Request::Release { job: id, .. } | Request::Bury { job: id, .. })
                    if *id == job
            )
        })
    }

    /// Returns whether the session may have a reservation, according to its replies.
    pub(crate) fn may_have_jobs(&self) -> bool {
        !self.reserved_jobs.is_empty() || self.has_untracked_jobs
    }

    /// Records that the state machine has no reservation of this session.
    pub(crate) fn forget_reservations(&mut self) {
        self.reserved_jobs.clear();
        self.has_untracked_jobs = false;
    }

    fn track_job(&mut self, job: JobId) {
        if self.reserved_jobs.len() >= TRACKED_JOBS_MAX {
            self.reserved_jobs.pop_first();
            self.has_untracked_jobs = true;
        }
        self.reserved_jobs.insert(job);
        self.recent_polls.record_job(job);
    }
}
