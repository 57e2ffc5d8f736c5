//! Divides a node's memory among its jobs, buffers and connections.

use trellis_consensus::ConsensusSettings;
use trellis_limits::SocketLimits;
use trellis_service::Capacity;
use trellis_store::StoreOptions;
use trellis_types::limits;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// What even the smallest node needs in addition to its jobs and buffers.
pub(crate) const FIXED_BYTES: usize = 64 * MIB;

/// Every size and count that depends on the node's memory.
pub(crate) struct Sizes {
    pub(crate) jobs_max: u64,
    /// The pool for the bodies that enter the node on any port.
    pub(crate) body_pool_bytes: usize,
    /// The pool for the replies that beanstalkd clients have not read.
    pub(crate) reply_pool_bytes: usize,
    /// See [`trellis_node::NodeSettings::remote_body_bytes`].
    pub(crate) remote_body_bytes: usize,
    /// See [`trellis_node::NodeSettings::remote_reply_bytes_max`].
    pub(crate) remote_reply_bytes_max: usize,
    /// The limit on beanstalkd connections, unless the settings or the descriptors allow fewer.
    pub(crate) connections_max: usize,
    pub(crate) pipelined_commands_max: usize,
    pub(crate) watches_max: usize,
    /// The input buffers of busy beanstalkd connections.
    pub(crate) read_ahead_bytes: usize,
    /// The initial socket buffers of all clients together, in each direction.
    initial_sockets_bytes: usize,
    /// See [`SocketLimits::new`].
    busy_socket_bytes: usize,
    pub(crate) http: Capacity,
    pub(crate) webhooks_max: usize,
    pub(crate) webhook_bytes: usize,
    pub(crate) schedule_updates_max: usize,
    /// See [`ConsensusSettings::window_bytes`].
    pub(crate) raft_window_bytes: usize,
    pub(crate) store: StoreOptions,
}

impl Sizes {
    /// Computes the sizes for a process that may use `memory_bytes`.
    pub(crate) fn new(memory_bytes: u64) -> Self {
        let memory = usize::try_from(memory_bytes).unwrap_or(usize::MAX);
        // Jobs get the rest, which is half of 256 MiB, or four fifths of 3 GiB and more.
        let set_aside = (FIXED_BYTES + (memory / 4).min(512 * MIB)).max(memory / 5);
        let jobs = memory.saturating_sub(set_aside) as u64 / limits::JOB_MEMORY_BYTES;
        let buffers = (set_aside - FIXED_BYTES).max(32 * MIB);
        let reply_pool_bytes = (memory / 32).min(limits::UNSENT_REPLY_BYTES_MAX);

        // The defaults of the store and of Raft are their full sizes.
        let mut store = StoreOptions::default();
        let StoreOptions { log, state, .. } = &mut store;
        // The queue holds more than the state's windows and the entries in flight together. In a
        // disk stall, `apply` therefore blocks first, and Raft keeps sending heartbeats.
        log.queue_bytes = log.queue_bytes.min(buffers / 32 * 6);
        log.tail_bytes = log.tail_bytes.min(buffers / 16);
        log.batch_bytes = log.batch_bytes.min(buffers / 32);
        state.window_bytes = state.window_bytes.min(buffers / 32);
        state.body_cache_bytes = state.body_cache_bytes.min(buffers / 32);
        state.block_cache_bytes = state.block_cache_bytes.min(buffers / 16);
        state.memtable_bytes = state.memtable_bytes.min(buffers / 4);
        state.unflushed_bytes_max = state.unflushed_bytes_max.min(buffers as u64 / 32 * 3);
        state.flush_bytes = state.flush_bytes.min(state.unflushed_bytes_max);

        Self {
            jobs_max: jobs.clamp(1_000, limits::JOBS_MAX_DEFAULT),
            body_pool_bytes: (buffers / 8).min(256 * MIB),
            reply_pool_bytes,
            remote_body_bytes: reply_pool_bytes / 2,
            remote_reply_bytes_max: reply_pool_bytes * 2,
            // An idle connection takes about 8 KiB including its socket, and a busy one 24 KiB.
            connections_max: memory / (64 * KIB),
            pipelined_commands_max: memory / (32 * KIB),
            watches_max: memory / (8 * KIB),
            read_ahead_bytes: buffers / 32,
            initial_sockets_bytes: memory / 8,
            busy_socket_bytes: memory / 256,
            http: Capacity {
                share_bytes: (memory / 128).clamp(2 * MIB, 64 * MIB),
                waits: (memory / (128 * KIB)).clamp(256, limits::API_CONNECTIONS_MAX),
                // A busy connection holds about 45 KiB outside the budgets.
                connections: (memory / (512 * KIB)).clamp(256, limits::API_CONNECTIONS_MAX),
            },
            // A node with 4 GiB reaches the maximum.
            webhooks_max: (2_000 * (memory / MIB).min(4_096) / 4_096).max(16),
            webhook_bytes: memory / 32,
            // The largest scheduled message takes about 128 KiB while it is sent.
            schedule_updates_max: (memory / (4 * MIB)).clamp(1, 256),
            raft_window_bytes: ConsensusSettings::default().window_bytes.min(buffers / 32),
            store,
        }
    }

    /// Returns the limits for a node that admits this many beanstalkd `connections`.
    pub(crate) fn socket_limits(&self, connections: usize) -> SocketLimits {
        SocketLimits::new(
            self.initial_socket_bytes(connections),
            self.busy_socket_bytes,
        )
    }

    fn initial_socket_bytes(&self, connections: usize) -> usize {
        let bytes = self.initial_sockets_bytes / (connections + self.http.connections);
        // A smaller buffer would not hold two full packets.
        bytes.clamp(8 * KIB, SocketLimits::DEFAULT_BYTES)
    }
}

/// The figures that the tests add up and the manual shows.
#[cfg(test)]
impl Sizes {
    pub(crate) fn job_bytes(&self) -> usize {
        (self.jobs_max * limits::JOB_MEMORY_BYTES) as usize
    }

    /// The buffers that jobs pass through, which a slow disk can fill all at once. Each also admits
    /// one item of any size, which is not counted here.
    pub(crate) fn buffers(&self) -> [(&'static str, usize); 7] {
        let StoreOptions { log, state, .. } = &self.store;
        // The tail shares its entries with the queue.
        let log_bytes = log.queue_bytes.max(log.tail_bytes) + log.batch_bytes;
        // In addition to the queued windows, one is open, and one is copied into a write batch.
        let windows = (state.queued_windows_max + 2) * state.window_bytes;
        // One set of memtables is flushed while the next fills. Its last window exceeds the limit.
        let memtables = 2 * (state.unflushed_bytes_max as usize + state.window_bytes);
        [
            ("Incoming bodies", self.body_pool_bytes),
            ("Unread beanstalkd replies", self.reply_pool_bytes),
            ("Replication", 2 * self.raft_window_bytes),
            ("Log", log_bytes),
            ("Unwritten changes", windows),
            ("RocksDB's memtables", memtables),
            ("Caches", state.body_cache_bytes + state.block_cache_bytes),
        ]
    }

    /// The socket buffers of the beanstalkd port and one HTTP port, if all are full in both
    /// directions. The few that the kernel sizes are counted with their shares.
    pub(crate) fn socket_bytes(&self) -> usize {
        let connections = self.connections_max.min(limits::CONNECTIONS_MAX_DEFAULT);
        let initial = self.initial_socket_bytes(connections);
        // This bounds the sum of `busy / n - initial` over all shares that grow.
        let busy = self.busy_socket_bytes as f64;
        let growth = busy * (busy / initial as f64).ln();
        2 * ((connections + self.http.connections) * initial + growth as usize)
    }

    /// The other limits that one HTTP port, the webhooks and beanstalkd clients can reach.
    pub(crate) fn other_limits(&self) -> [(&'static str, usize); 5] {
        let connections = self.connections_max.min(limits::CONNECTIONS_MAX_DEFAULT);
        [
            // Responses and results take two shares each, scans one, and their cache four.
            // Lists from other shards take half a share.
            (
                "HTTP responses and searches",
                19 * self.http.share_bytes / 2,
            ),
            ("Webhook requests", self.webhook_bytes),
            ("Bodies from other shards", self.remote_body_bytes),
            ("Incoming beanstalkd commands", self.read_ahead_bytes),
            ("Idle beanstalkd connections", connections * 8 * KIB),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An allowance for the process itself, such as its stacks.
    const PROCESS_BYTES: usize = 32 * MIB;

    fn sizes(mib: usize) -> Sizes {
        Sizes::new((mib * MIB) as u64)
    }

    fn total(parts: &[(&str, usize)]) -> usize {
        parts.iter().map(|(_, bytes)| bytes).sum()
    }

    /// No sum includes the heap of busy or HTTP connections, Adf, snapshots, lists of tubes, or
    /// the requests that other nodes forward. `tests/run memory` measures a whole node.
    #[test]
    fn the_sizes_add_up_for_every_memory_limit() {
        for mib in 128..=64 * 1_024 {
            let sizes = sizes(mib);
            let buffers = PROCESS_BYTES + total(&sizes.buffers());
            assert!(sizes.job_bytes() + buffers <= mib * MIB, "{mib} MiB");
            // The other limits fit only because plain jobs use two thirds of what is counted.
            let all = sizes.job_bytes() * 2 / 3 + buffers + total(&sizes.other_limits());
            assert!(all <= mib * MIB, "{mib} MiB: {all} bytes");
            // Full sockets do not fit beside all of that. The node then refuses bodies, which
            // empties the buffers that jobs pass through.
            let [.., (_, connections)] = sizes.other_limits();
            let clients = connections
                + sizes.socket_bytes()
                + sizes.read_ahead_bytes
                + sizes.reply_pool_bytes;
            let refusing = sizes.job_bytes() * 2 / 3 + PROCESS_BYTES + clients;
            assert!(refusing <= mib * MIB, "{mib} MiB: {refusing} bytes");
        }
    }

    #[test]
    fn a_node_holds_as_many_jobs_and_connections_as_in_earlier_releases() {
        for (mib, for_jobs, connections, http_connections, webhooks) in [
            (128, 32, 2_048, 256, 62),
            (256, 128, 4_096, 512, 125),
            (1_024, 704, 16_384, 2_048, 500),
            (5_120, 4_096, 81_920, 10_000, 2_000),
        ] {
            let sizes = sizes(mib);
            let jobs = (for_jobs * MIB) as u64 / limits::JOB_MEMORY_BYTES;
            assert_eq!(sizes.jobs_max, jobs);
            assert_eq!(sizes.connections_max, connections);
            assert_eq!(sizes.http.connections, http_connections);
            assert_eq!(sizes.webhooks_max, webhooks);
        }
    }
}
