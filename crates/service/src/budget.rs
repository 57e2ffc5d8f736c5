//! Limits on the memory and connections that clients can occupy, in proportion to the node's memory
//! (ADR 0018).

pub use trellis_limits::{Budget, Permit};
use trellis_types::limits;
pub use trellis_types::limits::UNBUDGETED_BYTES;

/// The memory that building a typical page of results takes.
pub(crate) const PAGE_BYTES: usize = 256 * 1024;

/// The resource limits of one port.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// One owner's share of a memory budget. The owner of a response is usually its queue.
    pub share_bytes: usize,
    /// The maximum number of long polls and subscriptions of one client.
    pub waits: usize,
    /// The maximum number of open connections.
    pub connections: usize,
}

impl Capacity {
    /// The number of reads and scans that one client may have in progress. They are limited by
    /// count, because each builds its page of results before the size is known.
    pub fn reads(&self) -> usize {
        (self.share_bytes / PAGE_BYTES).max(1)
    }
}

/// The limits of a node with ample memory.
impl Default for Capacity {
    fn default() -> Self {
        Self {
            share_bytes: 64 * 1024 * 1024,
            waits: limits::API_CONNECTIONS_MAX,
            connections: limits::API_CONNECTIONS_MAX,
        }
    }
}
