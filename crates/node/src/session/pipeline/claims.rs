//! Commands for jobs that this session has not reserved (docs/adr/0021).
//!
//! Such a command may come from a worker that has reconnected, so it is submitted as a [`Command::Claim`]. If a session
//! of another node has the job, the command waits until that session is known to exist or to be gone. It may then be
//! submitted again, so later commands travel in the same batch, where the state machine skips them, or wait.

use trellis_queue::Command;
use trellis_types::{JobId, SessionId};
use trellis_wire::beanstalk::Request;

use super::SessionState;
use crate::{SessionReply, session::Outbound};

/// Reservations that time out stay in [`Connection::reserved`], so its size needs a bound. A forgotten one only makes
/// a command wait for its batch.
const TRACKED_JOBS_MAX: usize = 1_024;

impl SessionState {
    /// Whether a command has to be submitted as a claim.
    pub(super) fn needs_claim(&self, command: &Command, outbound: &Outbound) -> bool {
        let job = command.claimed_job();
        outbound.supports_orphans && job.is_some_and(|job| !self.reserved_jobs.contains(&job))
    }

    /// Takes back a claim, and the calls behind it, because `holder` has the job.
    pub(crate) fn await_holder(
        &mut self,
        index: usize,
        holder: SessionId,
        outbound: &mut Outbound,
    ) {
        self.on_skipped(index, outbound);
        self.slots[index].holder = Some(holder);
    }

    /// Lets the claim at `place` be submitted again, because the job has lost its holder.
    pub(crate) fn retry_claim(&mut self, index: usize, outbound: &mut Outbound) {
        self.on_skipped(index, outbound);
        self.slots[index].holder = None;
    }

    /// Stops counting the call at `place` as a claim in flight.
    pub(super) fn end_claim(&mut self, index: usize) {
        if std::mem::take(&mut self.slots[index].is_claim) {
            self.inflight_claims -= 1;
        }
    }

    /// Updates the jobs that the session has reserved.
    pub(super) fn track_reservations(&mut self, index: usize, reply: &SessionReply) {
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
                self.reserved_jobs.remove(job);
            }
            _ => {}
        }
    }

    fn track_job(&mut self, job: JobId) {
        if self.reserved_jobs.len() >= TRACKED_JOBS_MAX {
            self.reserved_jobs.pop_first();
        }
        self.reserved_jobs.insert(job);
    }
}
