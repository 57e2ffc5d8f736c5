//! Takes a snapshot that an operator has asked for.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use trellis_consensus::{Consensus, Role};

/// openraft drops a trigger while it builds a snapshot, and that snapshot may end at an earlier
/// index. The trigger is therefore repeated.
const TRIGGER_INTERVAL: Duration = Duration::from_millis(500);

/// The request is given up after an hour.
const TRIGGERS_MAX: u32 = 7_200;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the index of a snapshot that includes `target_index`, or `None` if the node stops first.
pub(crate) async fn request_snapshot(consensus: Consensus, target_index: u64) -> Option<u64> {
    let written = async || {
        loop {
            match consensus.metrics().snapshot {
                Some(position) if position.index >= target_index => return position.index,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    };
    for _ in 0..TRIGGERS_MAX {
        consensus.trigger_snapshot().await;
        if let Ok(index) = timeout(TRIGGER_INTERVAL, written()).await {
            return Some(index);
        }
        if *consensus.role().borrow() == Role::Stopped {
            break;
        }
    }
    None
}
