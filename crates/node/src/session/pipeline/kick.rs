//! Runs a large kick in chunks, one log entry each, so that other clients' commands can run in
//! between (COMPAT, "kick").
//!
//! The client gets one reply with the total. Like beanstalkd, a kick moves buried jobs, or delayed
//! jobs if none is buried.

use std::time::{Duration, Instant};

use trellis_wire::beanstalk::Request;

use super::{RequestState, SessionState};
use crate::SessionReply;

/// While other clients are active, a kick pauses after each chunk for this multiple of the chunk's
/// duration, up to [`THROTTLE_MAX`].
const THROTTLE_FACTOR: u32 = 3;
const THROTTLE_MAX: Duration = Duration::from_millis(20);

impl SessionState {
    /// Records that a chunk moved `count` jobs and left `remaining` in the same state.
    ///
    /// Returns the reply if the kick is complete. Otherwise it requeues the kick and returns, as
    /// `Err`, the time at which the next chunk may be submitted. That is `now` unless
    /// `others_active` is set.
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
        let resume_at = if others_active {
            now + (elapsed * THROTTLE_FACTOR).min(THROTTLE_MAX)
        } else {
            now
        };
        slot.kick_progress.throttled_until = Some(resume_at);
        slot.state = RequestState::Queued;
        slot.waiting_since = Some(resume_at);
        self.queued += 1;
        self.queued_bytes += slot.request.memory_bytes();
        Err(resume_at)
    }
}
