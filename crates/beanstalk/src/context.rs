//! The state that the accept loops and all connections share.

use std::{
    fs,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};
use trellis_node::Budget;
use trellis_tls::{HandshakePool, RateLimitedLog};
use trellis_types::{AllowList, limits};

use crate::{
    allowance::AllowancePool, error_replies::ErrorReplies, identity::Clients,
    settings::FrontendSettings, socket::KeepAlive,
};

/// The number of threads that may read bodies from disk at once, for all connections together.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// Every connection may pipeline this many commands and watch this many tubes, even if other
/// connections have used up the node-wide limits.
const GUARANTEED_ITEMS: usize = 8;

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
    /// See [`FrontendSettings::allow`].
    pub allow: AllowList,
    /// See [`FrontendSettings::proxies`].
    pub proxies: AllowList,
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
    /// See [`FrontendSettings::body_bytes_max`].
    pub body_bytes_max: u32,
    /// See [`FrontendSettings::keep_alive`].
    pub keep_alive: KeepAlive,
    /// See [`FrontendSettings::stall_timeout`].
    pub stall_timeout: Duration,
    /// A quarter of [`FrontendSettings::unsent_reply_bytes_max`], for replies that were at hand and
    /// that their socket did not accept.
    pub unsent_replies: Arc<AllowancePool>,
    /// The rest of that limit, for bodies that wait for a permit before they are fetched. The two
    /// are separate, so that the other replies of waiting connections cannot block every fetch.
    pub fetched_bodies: Budget,
    /// The most that one fetch reserves. Two bodies of any size can thus be sent at once.
    pub fetch_charge_max: usize,
    /// See [`FrontendSettings::read_ahead_bytes_max`].
    pub read_ahead: Arc<AllowancePool>,
    /// See [`FrontendSettings::pipelined_commands_max`].
    pub pipelines: Arc<AllowancePool>,
    /// See [`FrontendSettings::watches_max`].
    pub watches: Arc<AllowancePool>,
    /// See [`FrontendSettings::connections_max`].
    pub connections_max: usize,
    /// See [`CONCURRENT_FETCHES_MAX`].
    pub fetch_permits: Semaphore,
    /// Counts error replies, for metrics.
    pub errors: Arc<ErrorReplies>,
    /// Logs refused connections.
    pub refusal_log: RateLimitedLog,
    /// Logs connections that were closed to free memory, or because their certificate expired.
    pub eviction_log: RateLimitedLog,
    pub spare_descriptor: SpareDescriptor,
}

impl FrontendContext {
    pub(crate) fn new(settings: &FrontendSettings) -> Self {
        let unsent_bytes = settings.unsent_reply_bytes_max / 4;
        let fetched_bytes = settings.unsent_reply_bytes_max - unsent_bytes;
        Self {
            allow: settings.allow.clone(),
            proxies: settings.proxies.clone(),
            pending_headers: Arc::new(Semaphore::new(PENDING_HEADERS_MAX)),
            clients: OnceLock::new(),
            delayed_closes: Arc::new(Semaphore::new(DELAYED_CLOSES_MAX)),
            tls: OnceLock::new(),
            tls_runtime: OnceLock::new(),
            body_bytes_max: settings.body_bytes_max,
            keep_alive: settings.keep_alive,
            stall_timeout: settings.stall_timeout,
            unsent_replies: AllowancePool::new(unsent_bytes, limits::UNBUDGETED_BYTES),
            fetched_bodies: Budget::new(fetched_bytes / 2),
            fetch_charge_max: fetched_bytes / 4,
            read_ahead: AllowancePool::new(settings.read_ahead_bytes_max, READ_BYTES_MIN),
            pipelines: AllowancePool::new(settings.pipelined_commands_max, GUARANTEED_ITEMS),
            watches: AllowancePool::new(settings.watches_max, GUARANTEED_ITEMS),
            connections_max: settings.connections_max,
            fetch_permits: Semaphore::new(CONCURRENT_FETCHES_MAX),
            errors: Arc::default(),
            refusal_log: RateLimitedLog::new("refusing connections"),
            eviction_log: RateLimitedLog::new("closing connections"),
            spare_descriptor: SpareDescriptor::new(),
        }
    }
}

/// A file descriptor kept in reserve. When the process has no other, releasing it allows one
/// connection to be accepted and closed.
#[derive(Debug)]
pub(crate) struct SpareDescriptor(Mutex<Option<fs::File>>);

impl SpareDescriptor {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(fs::File::open("/dev/null").ok()))
    }

    pub(crate) fn release(&self) -> bool {
        self.0.lock().take().is_some()
    }

    pub(crate) fn reacquire(&self) {
        let mut spare = self.0.lock();
        if spare.is_none() {
            *spare = fs::File::open("/dev/null").ok();
        }
    }
}
