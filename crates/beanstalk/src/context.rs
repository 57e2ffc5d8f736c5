//! The state that the accept loops and all connections share.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore},
    task::yield_now,
    time::sleep,
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use trellis_limits::{Budget, ClientLog};
use trellis_node::SessionReply;
use trellis_tls::HandshakePool;
use trellis_types::limits;
use trellis_wire::beanstalk::proxy::GUARANTEED_WATCHES;

use crate::{
    allowance::AllowancePool, error_replies::ErrorReplies, identity::Clients,
    settings::FrontendSettings,
};

/// The number of threads that may read bodies from disk at once, for all connections together.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// The number of connections that may discard input in one round of the scheduler.
const DISCARDS_PER_ROUND: usize = 16;

/// See [`FrontendContext::throttle_accept`]. At 20 KiB each, one listener's new connections then
/// take about 4 MiB per second.
const THROTTLED_ACCEPT_INTERVAL: Duration = Duration::from_millis(5);

/// Every connection may pipeline this many commands, even if others have used up the node's limit.
const GUARANTEED_COMMANDS: usize = 8;

/// The initial read size. A connection returns to it whenever it has to wait for input.
pub(crate) const READ_BYTES_MIN: usize = 2 * 1024;

/// The number of connections that may be waiting for their PROXY header at once. At this limit, the
/// accept loop pauses.
const PENDING_HEADERS_MAX: usize = 256;

/// The maximum number of refused connections that are kept open briefly to slow down reconnects.
/// Further refused connections are closed at once.
const DELAYED_CLOSES_MAX: usize = 64;

/// The settings, budgets and logs that all connections share.
pub(crate) struct FrontendContext {
    pub settings: FrontendSettings,
    /// Has a token for each connection that has a session or is spare.
    connections: TaskTracker,
    /// Each notification closes one spare connection.
    pub spare_eviction: Notify,
    /// See [`PENDING_HEADERS_MAX`].
    pub pending_headers: Arc<Semaphore>,
    /// Identifies clients and their permissions. Set by
    /// [`Frontend::with_access`](crate::Frontend::with_access).
    pub clients: OnceLock<Arc<Clients>>,
    /// Limits the refused connections that are waiting to be closed to [`DELAYED_CLOSES_MAX`].
    pub delayed_closes: Arc<Semaphore>,
    /// See [`Frontend::with_tls`](crate::Frontend::with_tls).
    pub tls: OnceLock<HandshakePool>,
    /// See [`Frontend::with_tls_runtime`](crate::Frontend::with_tls_runtime).
    pub tls_runtime: OnceLock<Handle>,
    /// A quarter of [`FrontendSettings::unsent_reply_bytes_max`], for replies that were at hand and
    /// that their socket did not accept.
    pub unsent_replies: Arc<AllowancePool>,
    /// The rest of that limit, for bodies that wait for a permit before they are fetched. The two
    /// are separate, so that the other replies of waiting connections cannot block every fetch.
    pub fetched_bodies: Budget,
    /// The most that one fetch reserves from `fetched_bodies`, even if its body is larger. It is
    /// half of the share that all large bodies have together, so two bodies of any size can be
    /// sent at once.
    pub fetch_charge_max: usize,
    /// See [`FrontendSettings::read_ahead_bytes_max`].
    pub read_ahead: Arc<AllowancePool>,
    /// See [`FrontendSettings::pipelined_commands_max`].
    pub pipelines: Arc<AllowancePool>,
    /// See [`FrontendSettings::watches_max`].
    pub watches: Arc<AllowancePool>,
    /// See [`CONCURRENT_FETCHES_MAX`].
    pub fetch_permits: Semaphore,
    /// See [`Self::wait_for_discard_turn`].
    discard_turns: Semaphore,
    /// Counts error replies, for metrics.
    pub errors: Arc<ErrorReplies>,
    /// Logs refused connections.
    pub refusal_log: ClientLog,
    /// Logs connections that were closed to free memory.
    pub eviction_log: ClientLog,
    /// Lists every expired certificate, because those that were issued together expire together.
    pub expiry_log: ClientLog,
}

impl FrontendContext {
    pub(crate) fn new(settings: &FrontendSettings) -> Self {
        let unsent_bytes = settings.unsent_reply_bytes_max / 4;
        let fetched_bytes = settings.unsent_reply_bytes_max - unsent_bytes;
        Self {
            settings: settings.clone(),
            connections: TaskTracker::new(),
            spare_eviction: Notify::new(),
            pending_headers: Arc::new(Semaphore::new(PENDING_HEADERS_MAX)),
            clients: OnceLock::new(),
            delayed_closes: Arc::new(Semaphore::new(DELAYED_CLOSES_MAX)),
            tls: OnceLock::new(),
            tls_runtime: OnceLock::new(),
            unsent_replies: AllowancePool::new(unsent_bytes, limits::UNBUDGETED_BYTES),
            fetched_bodies: Budget::new(fetched_bytes / 2),
            fetch_charge_max: fetched_bytes / 4,
            read_ahead: AllowancePool::new(settings.read_ahead_bytes_max, READ_BYTES_MIN),
            pipelines: AllowancePool::new(settings.pipelined_commands_max, GUARANTEED_COMMANDS),
            watches: AllowancePool::new(settings.watches_max, GUARANTEED_WATCHES),
            fetch_permits: Semaphore::new(CONCURRENT_FETCHES_MAX),
            discard_turns: Semaphore::new(DISCARDS_PER_ROUND),
            errors: Arc::default(),
            refusal_log: ClientLog::new("refusing connections"),
            eviction_log: ClientLog::new("closing connections"),
            expiry_log: ClientLog::new("closing connections"),
        }
    }

    /// Counts a new connection until the token is dropped. The limit on connections is fitted to
    /// memory and descriptors, so a connection beyond it takes the place of a spare one.
    pub(crate) fn count_connection(&self) -> TaskTrackerToken {
        let token = self.connections.token();
        if self.connections.len() > self.settings.connections_max {
            self.spare_eviction.notify_one();
        }
        token
    }

    /// Replaces a long list with an error if unsent replies take twice their limit. A list cannot
    /// wait for memory as a body does, because nothing else stores it.
    pub(crate) fn limit_list(&self, reply: SessionReply) -> SessionReply {
        let is_long = reply.list_bytes() > limits::UNBUDGETED_BYTES;
        if is_long && self.unsent_replies.used() / 2 >= self.settings.unsent_reply_bytes_max {
            SessionReply::OutOfMemory
        } else {
            reply
        }
    }

    /// Waits until a connection may read the next part of a body that it discards.
    ///
    /// No budget limits such bodies, and Raft runs on the same thread. If thousands of connections
    /// were runnable, each step of a heartbeat would wait for all of them.
    pub(crate) async fn wait_for_discard_turn(&self) {
        let _turn = self.discard_turns.acquire().await;
        yield_now().await;
    }

    /// Delays the next `accept` while memory is short and refused bodies wait to be discarded.
    ///
    /// Thousands of such bodies take seconds to leave their socket buffers. A burst of connections
    /// would use up the remaining memory sooner, so it waits in the kernel's backlog. Accepting
    /// never stops, because a new client may be a worker that frees memory.
    pub(crate) async fn throttle_accept(&self, is_memory_short: impl FnOnce() -> bool) {
        let has_waiting_discards = self.discard_turns.available_permits() == 0;
        if has_waiting_discards && is_memory_short() {
            sleep(THROTTLED_ACCEPT_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn accepts_are_throttled_only_while_discards_wait_and_memory_is_short() {
        let context = FrontendContext::new(&FrontendSettings::new(Vec::new()));
        for (discards, is_short, expected) in [
            (1_000, true, THROTTLED_ACCEPT_INTERVAL),
            (1_000, false, Duration::ZERO),
            (1, true, Duration::ZERO),
        ] {
            let mut turns = Vec::new();
            for _ in 0..discards {
                let mut turn = Box::pin(context.wait_for_discard_turn());
                let first_poll = turn.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                assert!(first_poll.is_pending());
                turns.push(turn);
            }
            let started = Instant::now();
            context.throttle_accept(|| is_short).await;
            assert_eq!(started.elapsed(), expected, "{discards}, {is_short}");
        }
    }
}
