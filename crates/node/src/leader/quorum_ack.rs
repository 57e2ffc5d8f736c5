use std::time::{Duration, Instant};

/// When a majority acknowledged a leader last, for the log: consensus tells no age of a leader that
/// it has deposed, and what counts instead goes back to its election.
#[derive(Debug)]
pub(super) struct LastQuorumAck(Instant);

impl LastQuorumAck {
    pub(super) fn new(elected: Instant) -> Self {
        Self(elected)
    }

    /// At `now` the acknowledgement seemed to be so old.
    pub(super) fn observe(&mut self, age: Duration, now: Instant) {
        if let Some(acknowledged_at) = now.checked_sub(age) {
            self.0 = self.0.max(acknowledged_at);
        }
    }

    /// How long ago it was, as far as it was seen.
    pub(super) fn age(&self, now: Instant) -> Duration {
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
        // Stopped for 20 s and deposed meanwhile: all that is told is its time as the leader.
        last_ack.observe(Duration::from_secs(381), at(381));
        assert_eq!(last_ack.age(at(381)), Duration::from_secs(22));
    }
}
