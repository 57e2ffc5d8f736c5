//! The network and wall clock of a node, which the simulation replaces.

use std::{
    fmt,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use trellis_consensus::{Transport, time};
use trellis_rpc::{Network, TcpNetwork};

/// A node's access to the outside world, apart from its disk. The default uses the operating
/// system.
#[derive(Clone)]
pub struct Environment {
    /// The network between nodes.
    pub network: Arc<dyn Network>,
    /// The machine's wall clock.
    pub wall_clock: WallClock,
    /// Wraps Raft's transport, so that tests can intercept its messages. The default returns it
    /// unchanged.
    pub wrap_transport: fn(Arc<dyn Transport>) -> Arc<dyn Transport>,
}

impl Default for Environment {
    fn default() -> Self {
        Self {
            network: Arc::new(TcpNetwork::default()),
            wall_clock: WallClock::default(),
            wrap_transport: |transport| transport,
        }
    }
}

/// A machine's wall clock. It affects cluster time only in a cold start of the whole cluster
/// (design 4). Schedules, and the times in SQS attributes and webhook requests, also use it.
#[derive(Clone)]
pub struct WallClock(Arc<dyn Fn() -> u64 + Send + Sync>);

impl WallClock {
    /// Creates a clock from a function that returns milliseconds since 1970.
    pub fn new(now_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(now_ms))
    }

    /// Returns the milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        (self.0)()
    }
}

impl Default for WallClock {
    /// Uses the system clock.
    fn default() -> Self {
        Self::new(|| {
            let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
            since_epoch.map_or(0, time::millis)
        })
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WallClock({} ms)", self.now_ms())
    }
}
