//! The state that the accept loops and all connections share.

use std::{
    fs,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};
use trellis_tls::{HandshakePool, RateLimitedLog};
use trellis_types::AllowList;

use crate::{
    connection::outbox::Outbox,
    error_replies::ErrorReplies,
    identity::Clients,
    limits::{
        allowance::AllowancePool, large_bodies::LargeBodyLimiter, memory_budget::MemoryBudget,
    },
    settings::FrontendSettings,
    socket::KeepAlive,
};

/// The number of threads that may read bodies from disk at once, for all connections together.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// Every connection may pipeline this many commands and watch this many tubes, even if other
/// connections have used up the node-wide limits.
const GUARANTEED_ITEMS: usize = 8;

/// Every connection may pipeline puts of this total size, even if other connections have used up
/// the node-wide limit.
const GUARANTEED_PUT_BYTES: usize = 4 * 1024;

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
    /// See [`FrontendSettings::unsent_reply_bytes_max`].
    pub reply_budget: Arc<MemoryBudget<Outbox>>,
    /// See [`FrontendSettings::input_bytes_max`].
    pub input_budget: Arc<MemoryBudget<Outbox>>,
    /// See [`FrontendSettings::large_bodies_bytes_max`].
    pub large_bodies: Arc<LargeBodyLimiter>,
    /// See [`FrontendSettings::pipelined_commands_max`].
    pub pipelines: Arc<AllowancePool>,
    /// Limits the total size of pipelined puts. The limit is only half of
    /// [`FrontendSettings::input_bytes_max`], because all of these puts can reach the log at once,
    /// and writing to the log copies each body several times.
    pub pipelined_puts: Arc<AllowancePool>,
    /// See [`FrontendSettings::watches_max`].
    pub watches: Arc<AllowancePool>,
    /// See [`CONCURRENT_FETCHES_MAX`].
    pub fetch_permits: Arc<Semaphore>,
    /// Counts error replies, for metrics.
    pub errors: Arc<ErrorReplies>,
    /// Logs refused connections.
    pub refusal_log: RateLimitedLog,
    /// Logs connections that were closed to free memory.
    pub eviction_log: RateLimitedLog,
    pub spare_descriptor: SpareDescriptor,
}

impl FrontendContext {
    pub(crate) fn new(settings: &FrontendSettings) -> Self {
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
            reply_budget: MemoryBudget::new(
                settings.unsent_reply_bytes_max,
                settings.stall_timeout,
            ),
            input_budget: MemoryBudget::new(settings.input_bytes_max, settings.stall_timeout),
            large_bodies: LargeBodyLimiter::new(settings.large_bodies_bytes_max),
            pipelines: AllowancePool::new(settings.pipelined_commands_max, GUARANTEED_ITEMS),
            pipelined_puts: AllowancePool::new(settings.input_bytes_max / 2, GUARANTEED_PUT_BYTES),
            watches: AllowancePool::new(settings.watches_max, GUARANTEED_ITEMS),
            fetch_permits: Arc::new(Semaphore::new(CONCURRENT_FETCHES_MAX)),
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
