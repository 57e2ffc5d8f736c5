//! Tracks when a majority last acknowledged the leader, for log messages and to recognize an
//! outage.

use std::time::{Duration, Instant};

/// The time of the latest acknowledgement by a majority.
///
/// Consensus stops reporting this once the leader is deposed, and the fallback is the time of the
/// election. Keeping the maximum preserves the true value.
#[derive(Debug)]
pub(crate) struct LastQuorumAck(Instant);

impl LastQuorumAck {
    pub(crate) fn new(elected: Instant) -> Self {
        Self(elected)
    }

    /// Records that the acknowledgement was `age` old at `now`.
    pub(crate) fn observe(&mut self, age: Duration, now: Instant) {
        if let Some(acknowledged_at) = now.checked_sub(age) {
            self.0 = self.0.max(acknowledged_at);
        }
    }

    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_leader_keeps_its_last_acknowledgement() {
        let elected = Instant::now();
        let at = |seconds| elected + Duration::from_secs(seconds);
        let mut last_ack = LastQuorumAck::new(elected);
        last_ack.observe(Duration::from_secs(1), at(360));
        // The leader was paused for 20 s and deposed, so the reported age is now the time since its
        // election.
        last_ack.observe(Duration::from_secs(381), at(381));
        assert_eq!(last_ack.age(at(381)), Duration::from_secs(22));
    }
}
