//! Limits on the memory and connections that clients can occupy, in proportion to the node's memory
//! (ADR 0018).

pub use trellis_node::{Budget, Permit};
use trellis_types::limits;
pub use trellis_types::limits::UNBUDGETED_BYTES;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
/// The memory that building a typical page of results takes.
const PAGE_BYTES: usize = 256 * 1024;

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

    /// Returns the limits for a node with this much memory. The share is small, because a request
    /// is copied several times on its way into the log.
    pub fn for_memory(bytes: u64) -> Self {
        let scaled = |unit: u64, min: u64, max: u64| {
            usize::try_from((bytes / unit).clamp(min, max)).unwrap_or(usize::MAX)
        };
        let connections_max = limits::API_CONNECTIONS_MAX as u64;
        Self {
            share_bytes: scaled(128, 2 * MIB, 64 * MIB),
            waits: scaled(128 * KIB, 256, connections_max),
            // A busy connection holds about 45 KiB outside the budgets, and jobs may use most of
            // the memory.
            connections: scaled(512 * KIB, 256, connections_max),
        }
    }
}

/// The limits of a node with ample memory.
impl Default for Capacity {
    fn default() -> Self {
        Self::for_memory(u64::MAX)
    }
}
