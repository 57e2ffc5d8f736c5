//! The state of the reservation in a reply, which decides whether its job may still be sent (design
//! 7.15).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_consensus::time;

/// What this node knows about the reservation that a reply announces. A reply can wait for memory,
/// the disk or its client, and another worker may get the job meanwhile.
///
/// Clones share their state. The default never ends.
#[derive(Clone, Debug, Default)]
pub struct Reservation(Arc<Mutex<State>>);

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Unlimited,
    /// The time to run passes at this time.
    Until(Instant),
    Ended,
}

impl Reservation {
    /// A reservation whose time to run passes at `deadline`.
    pub fn until(deadline: Instant) -> Self {
        Self(Arc::new(Mutex::new(State::Until(deadline))))
    }

    /// Records that the client has lost the job.
    pub fn end(&self) {
        *self.0.lock() = State::Ended;
    }

    /// Returns whether the client has lost the job, which then must not be sent.
    pub fn has_ended(&self) -> bool {
        self.time_left(time::now()) == Some(Duration::ZERO)
    }

    /// Returns `None` if the reply may be sent at any time.
    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        match *self.0.lock() {
            State::Unlimited => None,
            State::Until(deadline) => Some(deadline.saturating_duration_since(now)),
            State::Ended => Some(Duration::ZERO),
        }
    }

    /// Lets the reply be sent at any time.
    pub(crate) fn remove_limit(&self) {
        *self.0.lock() = State::Unlimited;
    }

    /// Returns whether another clone exists.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
