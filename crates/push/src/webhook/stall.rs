//! Detects that this node was paused during a request, so that the receiver is not blamed for the
//! timeout.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, timeout};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A longer time between two checks shows that this node was stalled.
const GAP_MAX: Duration = Duration::from_millis(500);

/// Returns the result of `request`, and whether this node was stalled at any time meanwhile.
pub(super) async fn detect_stall<T>(request: impl Future<Output = T>) -> (T, bool) {
    let (mut request, mut was_stalled) = (pin!(request), false);
    let mut checked = Instant::now();
    loop {
        let result = timeout(CHECK_INTERVAL, &mut request).await;
        let previous = std::mem::replace(&mut checked, Instant::now());
        was_stalled |= checked - previous > GAP_MAX;
        if let Ok(result) = result {
            return (result, was_stalled);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_detected_even_if_the_request_times_out_punctually() {
        for (stall_ms, expected) in [(0, false), (100, false), (1_000, true), (3_900, true)] {
            let request = detect_stall(sleep(Duration::from_secs(4)));
            let stall = async {
                sleep(Duration::from_millis(100)).await;
                advance(Duration::from_millis(stall_ms)).await;
            };
            let (((), was_stalled), ()) = tokio::join!(request, stall);
            assert_eq!(was_stalled, expected, "{stall_ms} ms");
        }
    }
}
