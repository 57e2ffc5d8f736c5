//! Detects a sender that is too slow for the memory that its body holds (ADR 0039).

use std::time::Duration;

use tokio::time::Instant;

use crate::budget::Permit;

/// While others wait, a body must arrive at a pace that fills its permit within this time, plus a
/// second for each [`BYTES_PER_SECOND_MIN`].
const TRANSFER_SECONDS: u64 = 30;
const BYTES_PER_SECOND_MIN: u64 = 256 * 1024;

/// The progress of one body.
#[derive(Debug, Default)]
pub struct Pace {
    /// When the sender counts as stalled. A body that arrives without a wait needs no clock.
    deadline: Option<Instant>,
    /// The bytes that had arrived when the deadline was set.
    received: usize,
}

impl Pace {
    /// How far an HTTP or WebSocket client may fall behind.
    pub const HTTP_LAG_MAX: Duration = Duration::from_secs(5);

    /// Resolves if others wait for memory, and a body of which `received` bytes have arrived is
    /// `lag_max` behind the minimum pace. For example, each 2,000 bytes of a body of 60,000 earn a
    /// second. Earned time cannot be saved up, so a client that stops is noticed after `lag_max`.
    pub async fn stalled(&mut self, permit: &Permit, received: usize, lag_max: Duration) {
        let now = Instant::now();
        let latest = now + lag_max;
        let bytes = permit.units().max(1) as u64;
        let seconds = TRANSFER_SECONDS + bytes / BYTES_PER_SECOND_MIN;
        let new_bytes = received.saturating_sub(self.received) as u64;
        let earned = Duration::from_secs(seconds * new_bytes).div_f64(bytes as f64);
        let deadline = latest.min(self.deadline.unwrap_or(latest).max(now) + earned);
        self.deadline = Some(deadline);
        self.received = received;
        permit.overdue(deadline).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::budget::Budget;

    #[tokio::test(start_paused = true)]
    async fn a_trickle_counts_as_a_stall() {
        for (bytes_per_second, expected) in [(100, Some(5)), (2_000, None)] {
            let budget = Budget::new(60_000);
            let permit = budget.try_reserve("a", 60_000).expect("a share");
            let sending = async move {
                let mut pace = Pace::default();
                for second in 0..30 {
                    let received = second * bytes_per_second;
                    let stalled = pace.stalled(&permit, received, Pace::HTTP_LAG_MAX);
                    if timeout(Duration::from_secs(1), stalled).await.is_ok() {
                        return Some(second);
                    }
                }
                None
            };
            let waiting = budget.reserve("a", 1, Duration::from_secs(60));
            let (stalled_in, _) = tokio::join!(sending, waiting);
            assert_eq!(stalled_in, expected);
        }
    }
}
