//! Tracks how far a kick that runs in chunks has progressed.

use std::time::Instant;

use trellis_queue::Command;
use trellis_types::{TubeName, limits::KICK_CHUNK_JOBS};

/// The progress of a kick that runs in chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KickProgress {
    /// The number of jobs kicked so far.
    pub(super) kicked: u32,
    /// The number of jobs that could be kicked when the kick began. Stopping there ends the kick
    /// even if workers keep burying the same jobs.
    pub(super) goal: Option<u32>,
    /// The tube had no buried job, so the kick moves delayed jobs.
    pub(super) delayed: bool,
    /// The earliest time at which the next chunk may be submitted.
    pub(super) throttled_until: Option<Instant>,
}

impl KickProgress {
    /// Returns how many jobs the next chunk may move. `bound` is the limit that the client gave.
    pub(super) fn next_chunk_size(self, bound: u32) -> u32 {
        let bound = self.goal.map_or(bound, |goal| bound.min(goal));
        bound.saturating_sub(self.kicked).min(KICK_CHUNK_JOBS)
    }

    /// Returns a plain kick if `bound` fits in one chunk, and otherwise the next chunk.
    pub(super) fn command(self, tube: TubeName, bound: u32) -> Command {
        if bound <= KICK_CHUNK_JOBS {
            return Command::Kick { tube, bound };
        }
        Command::KickChunk {
            tube,
            bound: self.next_chunk_size(bound),
            delayed: self.delayed,
        }
    }

    pub(super) fn is_throttled(self, now: Instant) -> bool {
        self.throttled_until.is_some_and(|until| until > now)
    }

    /// Records that a chunk moved `count` jobs and left `remaining` in the same state. Returns
    /// whether another chunk is needed.
    pub(super) fn record_chunk(&mut self, bound: u32, count: u32, remaining: u32) -> bool {
        let was_full = count >= self.next_chunk_size(bound);
        self.kicked = self.kicked.saturating_add(count);
        if self.kicked == 0 && !self.delayed {
            self.delayed = true;
            return true;
        }
        let goal = *self.goal.get_or_insert(count.saturating_add(remaining));
        was_full && self.kicked < bound.min(goal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a kick of `bound`. Returns the size and the `delayed` flag of each chunk, and the
    /// number of jobs kicked.
    fn run_kick(bound: u32, mut buried: u32, mut delayed: u32) -> (Vec<(u32, bool)>, u32) {
        let (mut progress, mut requested) = (KickProgress::default(), Vec::new());
        loop {
            let chunk = progress.next_chunk_size(bound);
            requested.push((chunk, progress.delayed));
            let available = if progress.delayed {
                &mut delayed
            } else {
                &mut buried
            };
            let count = chunk.min(*available);
            *available -= count;
            let remaining = *available;
            if !progress.record_chunk(bound, count, remaining) {
                return (requested, progress.kicked);
            }
        }
    }

    #[test]
    fn a_kick_ends_with_the_last_buried_job() {
        let full_chunk = KICK_CHUNK_JOBS;
        assert_eq!(
            run_kick(9 * full_chunk, 2 * full_chunk, 5),
            (vec![(full_chunk, false); 2], 2 * full_chunk),
            "delayed jobs are not kicked, although the second chunk was full"
        );
        assert_eq!(
            run_kick(9 * full_chunk, 7, 5),
            (vec![(full_chunk, false)], 7)
        );
    }

    #[test]
    fn delayed_jobs_are_kicked_only_when_none_is_buried() {
        let full_chunk = KICK_CHUNK_JOBS;
        assert_eq!(
            run_kick(9 * full_chunk, 0, full_chunk + 1),
            (
                vec![(full_chunk, false), (full_chunk, true), (1, true)],
                full_chunk + 1
            )
        );
        assert_eq!(
            run_kick(9 * full_chunk, 0, 0),
            (vec![(full_chunk, false), (full_chunk, true)], 0)
        );
    }

    #[test]
    fn a_kick_ends_at_its_bound() {
        let full_chunk = KICK_CHUNK_JOBS;
        assert_eq!(
            run_kick(full_chunk + 1, 9 * full_chunk, 0),
            (vec![(full_chunk, false), (1, false)], full_chunk + 1)
        );
    }

    /// Without this limit, a kick would never end while workers bury jobs as fast as it kicks them.
    #[test]
    fn jobs_buried_during_a_kick_are_not_kicked() {
        let full_chunk = KICK_CHUNK_JOBS;
        let (mut progress, mut requested) = (KickProgress::default(), Vec::new());
        loop {
            let chunk = progress.next_chunk_size(u32::MAX);
            requested.push(chunk);
            // The tube always has as many buried jobs left as after the first chunk.
            if !progress.record_chunk(u32::MAX, chunk, full_chunk + 7) {
                break;
            }
        }
        assert_eq!(requested, [full_chunk, full_chunk, 7]);
        assert_eq!(progress.kicked, 2 * full_chunk + 7);
    }
}
