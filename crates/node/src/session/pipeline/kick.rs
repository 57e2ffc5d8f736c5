//! A kick of many is carried out in portions, one entry of the log each, so that others have their
//! turn between them (COMPAT, "kick").

use std::time::{Duration, Instant};

use trellis_queue::Command;
use trellis_types::{TubeName, limits::KICK_CHUNK_JOBS};
use trellis_wire::beanstalk::Request;

use super::{RequestState, SessionState};
use crate::SessionReply;

/// How far it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KickProgress {
    /// So many jobs are kicked.
    pub(super) kicked: u32,
    /// So many were there when it began. What workers bury again between portions lies behind them
    /// and is not kicked a second time.
    goal: Option<u32>,
    /// No job was buried, so it is the delayed ones.
    delayed: bool,
    /// The next portion is not submitted before this.
    throttled_until: Option<Instant>,
}

/// While others work a kick rests between portions: so many times as long as the last one took.
const THROTTLE_FACTOR: u32 = 3;
const THROTTLE_MAX: Duration = Duration::from_millis(20);

impl KickProgress {
    /// How many jobs the next portion of a kick of `bound` may move.
    fn next_chunk_size(self, bound: u32) -> u32 {
        let bound = self.goal.map_or(bound, |goal| bound.min(goal));
        bound.saturating_sub(self.kicked).min(KICK_CHUNK_JOBS)
    }

    /// The command of a kick of `bound`: of a large one, its next portion.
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

    /// The next portion has moved `count` jobs; there are `left` of that kind. Whether there may be
    /// more to do.
    fn record_chunk(&mut self, bound: u32, count: u32, remaining: u32) -> bool {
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

impl SessionState {
    /// A portion of a kick has moved `count` jobs and has `left` so many: the kick's answer, if that
    /// was all. Else when it may go on, which is later than `now` if it `shares` the nodes with
    /// others: it is held again, and nothing behind it was submitted.
    pub(in crate::session) fn on_kick_chunk_applied(
        &mut self,
        index: usize,
        (count, remaining): (u32, u32),
        now: Instant,
        others_active: bool,
    ) -> Result<SessionReply, Instant> {
        let slot = &mut self.slots[index];
        let Some(Request::Kick { bound }) = slot.request.as_beanstalk() else {
            return Ok(SessionReply::Kicked(count));
        };
        let bound = *bound;
        self.kick_inflight = false;
        if !slot.kick_progress.record_chunk(bound, count, remaining) {
            return Ok(SessionReply::Kicked(slot.kick_progress.kicked));
        }
        let elapsed = slot
            .waiting_since
            .map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        let resume_at = match others_active {
            true => now + (elapsed * THROTTLE_FACTOR).min(THROTTLE_MAX),
            false => now,
        };
        slot.kick_progress.throttled_until = Some(resume_at);
        slot.state = RequestState::Queued;
        slot.waiting_since = Some(resume_at);
        self.queued += 1;
        self.queued_bytes += slot.request.memory_bytes();
        Err(resume_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the portions of a kick of `bound` ask for, until it is over: (bound, delayed).
    fn run_kick(bound: u32, mut buried: u32, mut delayed: u32) -> (Vec<(u32, bool)>, u32) {
        let (mut progress, mut requested) = (KickProgress::default(), Vec::new());
        loop {
            let chunk = progress.next_chunk_size(bound);
            requested.push((chunk, progress.delayed));
            let available = match progress.delayed {
                true => &mut delayed,
                false => &mut buried,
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

    /// Found on paper: with workers that bury as fast as it kicks, a kick of everything never ended.
    #[test]
    fn jobs_buried_during_a_kick_are_not_kicked() {
        let full_chunk = KICK_CHUNK_JOBS;
        let (mut progress, mut requested) = (KickProgress::default(), Vec::new());
        loop {
            let chunk = progress.next_chunk_size(u32::MAX);
            requested.push(chunk);
            // Each portion finds as many again as the first one found.
            if !progress.record_chunk(u32::MAX, chunk, full_chunk + 7) {
                break;
            }
        }
        assert_eq!(requested, [full_chunk, full_chunk, 7]);
        assert_eq!(progress.kicked, 2 * full_chunk + 7);
    }
}
