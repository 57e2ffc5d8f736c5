//! Records whether producers or workers use a node or a proxy, so that its drain knows whether to
//! expect more of them.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use trellis_consensus::time;

/// A process that has had no client for this long before its drain is assumed to get no more. A
/// slow producer behind a load balancer reaches each node only now and then.
const CLIENT_GAP: Duration = Duration::from_secs(60);

/// The clients that are active, and when the last one left.
///
/// A node counts the HTTP requests other than reads, and the beanstalkd connections that have sent
/// a put or a reserve. Probes and exporters do neither. A proxy does not count, because it finds
/// another node by itself.
#[derive(Default)]
pub struct RecentClients {
    /// Each [`ActiveClient`] has a clone.
    last_left_at: Arc<Mutex<Option<Instant>>>,
}

/// A client that counts until this is dropped.
pub struct ActiveClient(Arc<Mutex<Option<Instant>>>);

impl RecentClients {
    /// Counts a client as active until the result is dropped.
    pub fn add(&self) -> ActiveClient {
        ActiveClient(Arc::clone(&self.last_left_at))
    }

    /// Whether a client is active, or has been since a minute before `drain_start`.
    pub fn any_around(&self, drain_start: Instant) -> bool {
        // A client records its time before it stops being active, so this order misses none.
        let is_any_active = Arc::strong_count(&self.last_left_at) > 1;
        let last_left_at = *self.last_left_at.lock();
        is_any_active || last_left_at.is_some_and(|at| drain_start < at + CLIENT_GAP)
    }
}

impl Drop for ActiveClient {
    fn drop(&mut self) {
        *self.0.lock() = Some(time::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_counts_while_it_is_active_and_for_a_minute_afterwards() {
        let clients = RecentClients::default();
        let after = |seconds| time::now() + Duration::from_secs(seconds);
        assert!(!clients.any_around(after(0)));
        let client = clients.add();
        assert!(clients.any_around(after(3_600)));
        let soon = after(59);
        drop(client);
        assert!(clients.any_around(soon));
        assert!(!clients.any_around(after(61)));
    }
}
