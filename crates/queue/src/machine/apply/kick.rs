//! The commands `kick` and `kick-job`.

use trellis_types::{JobId, TubeName};

use crate::{
    CommandReply, Outcome, TubeId,
    machine::{
        Machine,
        state::{Job, PackedState},
    },
};

impl Machine {
    /// Makes up to `bound` buried jobs of a tube ready, in the order in which they were buried. If
    /// the tube has none, kicks delayed jobs instead, earliest first (protocol 5.11).
    pub(super) fn kick(&mut self, tube: &TubeName, bound: u32, out: &mut Outcome) -> CommandReply {
        let Some(tube) = self.tube_ids.get(tube).copied() else {
            return CommandReply::Kicked(0);
        };
        let kick_buried = self
            .tubes
            .get(tube)
            .is_some_and(|tube| !tube.buried.is_empty());
        CommandReply::Kicked(self.kick_jobs(tube, bound, kick_buried, out))
    }

    /// Executes one chunk of a large kick, on either the buried or the delayed jobs.
    ///
    /// The reply includes the number of remaining jobs. The node takes the total from the first
    /// reply, so that it does not kick the jobs that workers bury again between chunks.
    pub(super) fn kick_chunk(
        &mut self,
        tube: &TubeName,
        bound: u32,
        kick_buried: bool,
        out: &mut Outcome,
    ) -> CommandReply {
        let Some(id) = self.tube_ids.get(tube).copied() else {
            return CommandReply::KickedChunk {
                count: 0,
                remaining: 0,
            };
        };
        let count = self.kick_jobs(id, bound, kick_buried, out);
        let remaining = self.tubes.get(id).map_or(0, |tube| {
            if kick_buried {
                tube.buried.len()
            } else {
                tube.delayed.len()
            }
        });
        CommandReply::KickedChunk {
            count,
            remaining: u32::try_from(remaining).unwrap_or(u32::MAX),
        }
    }

    /// Kicks up to `bound` jobs, and returns how many it kicked. Each job is made ready, and may go
    /// to a waiter, before the next is kicked.
    fn kick_jobs(&mut self, tube: TubeId, bound: u32, kick_buried: bool, out: &mut Outcome) -> u32 {
        let mut kicked = 0_u32;
        while kicked < bound {
            let next = self.tubes.get(tube).and_then(|tube| {
                if kick_buried {
                    tube.buried.first_key_value().map(|(_, job)| *job)
                } else {
                    tube.delayed.first().map(|(_, job)| *job)
                }
            });
            let Some(job) = next else { break };
            if kick_buried && self.queue_of(job).is_some() {
                self.reset_failures(job);
            }
            self.make_ready_with(job, count_kick, out);
            kicked = kicked.saturating_add(1);
        }
        kicked
    }

    /// Makes one buried or delayed job ready, in any tube (protocol 5.12).
    pub(super) fn kick_job(&mut self, id: JobId, out: &mut Outcome) -> CommandReply {
        match self.jobs.get(id).map(|job| job.state) {
            Some(state @ (PackedState::Buried(_) | PackedState::Delayed(_))) => {
                if matches!(state, PackedState::Buried(_)) && self.queue_of(id).is_some() {
                    self.reset_failures(id);
                }
                self.make_ready_with(id, count_kick, out);
                CommandReply::KickedJob
            }
            Some(PackedState::Ready(_) | PackedState::Reserved) | None => CommandReply::NotFound,
        }
    }
}

fn count_kick(job: &mut Job) {
    job.kicks = job.kicks.saturating_add(1);
}
