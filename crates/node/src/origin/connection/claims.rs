//! Commands for jobs that this session has not reserved (docs/adr/0021).
//!
//! Such a command may come from a worker that has reconnected, so it is submitted as a [`Command::Claim`]. If a session
//! of another node has the job, the command waits until that session is known to exist or to be gone. It may then be
//! submitted again, so later commands travel in the same batch, where the state machine skips them, or wait.

use trellis_queue::Command;
use trellis_types::{JobId, SessionId};
use trellis_wire::beanstalk::Request;

use super::Connection;
use crate::{Answer, origin::Outbound};

/// Reservations that time out stay in [`Connection::reserved`], so its size needs a bound. A forgotten one only makes
/// a command wait for its batch.
const REMEMBERED_MAX: usize = 1_024;

impl Connection {
    /// Whether a command has to be submitted as a claim.
    pub(super) fn needs_claim(&self, command: &Command, outbound: &Outbound) -> bool {
        let job = command.claimed_job();
        outbound.has_orphans && job.is_some_and(|job| !self.reserved.contains(&job))
    }

    /// Takes back a claim, and the calls behind it, because `holder` has the job.
    pub(crate) fn await_holder(
        &mut self,
        place: usize,
        holder: SessionId,
        outbound: &mut Outbound,
    ) {
        self.skipped(place, outbound);
        self.slots[place].holder = Some(holder);
    }

    /// Lets the claim at `place` be submitted again, because the job has lost its holder.
    pub(crate) fn claim_again(&mut self, place: usize, outbound: &mut Outbound) {
        self.skipped(place, outbound);
        self.slots[place].holder = None;
    }

    /// Stops counting the call at `place` as a claim in flight.
    pub(super) fn end_claim(&mut self, place: usize) {
        if std::mem::take(&mut self.slots[place].is_claim) {
            self.claims -= 1;
        }
    }

    /// Updates the jobs that the session has reserved.
    pub(super) fn track_reservations(&mut self, place: usize, answer: &Answer) {
        match (self.slots[place].call.request(), answer) {
            (_, Answer::Reserved { job, .. }) | (Some(Request::Touch(job)), Answer::Touched) => {
                self.remember(*job);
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
                self.reserved.remove(job);
            }
            _ => {}
        }
    }

    fn remember(&mut self, job: JobId) {
        if self.reserved.len() >= REMEMBERED_MAX {
            self.reserved.pop_first();
        }
        self.reserved.insert(job);
    }
}
