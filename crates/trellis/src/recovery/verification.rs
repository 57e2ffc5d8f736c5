//! Remembers how long a rebuild has waited for the scrubs of the other nodes.

use std::time::{Duration, Instant};

/// A request for a rebuild continues the verification of one that began at most this long ago.
const RESUME_GAP_MAX: Duration = Duration::from_secs(600);

/// The refusal of a rebuild after which `trellis rebuild` asks again.
pub(crate) const STILL_VERIFYING: &str = "the other nodes are still verifying their data";

/// The times of the first and the latest request of a rebuild that awaits the other nodes' scrubs.
#[derive(Default)]
pub(crate) struct Verification(Option<(Instant, Instant)>);

impl Verification {
    /// Records a request, and returns how long the rebuild has waited.
    pub(crate) fn resume(&mut self, now: Instant) -> Duration {
        let first = match self.0 {
            Some((first, latest)) if now.duration_since(latest) <= RESUME_GAP_MAX => first,
            _ => now,
        };
        self.0 = Some((first, now));
        now.duration_since(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_requests_continue_a_verification_until_it_is_abandoned() {
        let start = Instant::now();
        let mut verification = Verification::default();
        for waited in (0..1000).step_by(50).map(Duration::from_secs) {
            assert_eq!(verification.resume(start + waited), waited);
        }
        assert!(
            verification
                .resume(start + Duration::from_secs(3600))
                .is_zero()
        );
    }
}
