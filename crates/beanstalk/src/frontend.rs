//! The frontend's settings and life cycle.
//!
//! Addresses are bound at startup, so that configuration errors appear early, but they listen only while the node
//! serves clients. When the node stops serving, the frontend closes its listeners and connections, so that clients move
//! to another node (design 7.6).

use std::{
    collections::BTreeMap,
    fs,
    os::fd::OwnedFd,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Semaphore, mpsc},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;
use trellis_node::ServingState;
use trellis_tls::{HandshakePool, RateLimitedLog};
use trellis_types::{AllowList, limits};

use crate::{
    accept::{self, SpareDescriptor},
    allowance::AllowancePool,
    connection::{self, Connection},
    error_replies::ErrorReplies,
    large_bodies::LargeBodyLimiter,
    listener::{BindError, BoundSocket, Listen},
    memory_budget::MemoryBudget,
    node_handle::NodeHandle,
    outbox::Outbox,
    socket::{Socket, Stream},
};

/// The settings of a [`Frontend`].
#[derive(Clone, Debug)]
pub struct FrontendSettings {
    /// The addresses to listen on.
    pub listen: Vec<Listen>,
    /// The networks from which TCP clients may connect. Other connections are closed before any request is read.
    pub allow: AllowList,
    /// Networks whose connections must start with a PROXY header; empty for none. [`Self::allow`] then applies to the
    /// address in the header.
    pub proxies: AllowList,
    /// The size limit of a job's body.
    pub body_bytes_max: u32,
    /// The TCP settings that detect vanished clients.
    pub keep_alive: KeepAlive,
    /// The memory limit for the unsent replies of all connections together. Above it, the connection that has made no
    /// progress for longest is closed. Bodies on disk stay there until they fit.
    pub unsent_reply_bytes_max: usize,
    /// A connection whose buffered replies make no progress for this long may be closed, to free memory for bodies that
    /// other connections must fetch from disk.
    pub stall_timeout: Duration,
    /// The memory limit for the partial bodies and unsubmitted commands of all connections together. Above it, the
    /// connection that has stalled for longest is closed.
    pub input_bytes_max: usize,
    /// The limit on the total size of the large bodies that are being received. A single body may exceed it.
    pub large_bodies_bytes_max: usize,
    /// The limit on the pipelined commands of all connections together, beyond a few guaranteed to each. At the limit,
    /// pipelines get shorter.
    pub pipelined_commands_max: usize,
    /// The limit on the watched tubes of all connections together, beyond a few guaranteed to each. At the limit,
    /// `watch` gets `OUT_OF_MEMORY`.
    pub watches_max: usize,
}

impl FrontendSettings {
    /// Returns the default settings for these addresses.
    pub fn new(listen: Vec<Listen>) -> Self {
        Self {
            listen,
            allow: AllowList::default(),
            proxies: AllowList::default(),
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            keep_alive: KeepAlive::default(),
            unsent_reply_bytes_max: limits::UNSENT_REPLY_BYTES_MAX,
            stall_timeout: STALL_TIMEOUT_DEFAULT,
            input_bytes_max: limits::PARTIAL_BODY_BYTES_MAX,
            large_bodies_bytes_max: limits::LARGE_BODIES_BYTES_MAX,
            pipelined_commands_max: usize::MAX,
            watches_max: usize::MAX,
        }
    }
}

/// The TCP keepalive settings that detect vanished clients (design 7.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The idle time before the first probe, in whole seconds.
    pub idle: Duration,
    /// The time between probes, in whole seconds.
    pub interval: Duration,
    /// The number of unanswered probes that ends the connection.
    pub probes: u32,
    /// How long sent data may stay unacknowledged, or the client's receive window closed. It is raised if the probes
    /// take longer.
    pub user_timeout: Duration,
}

impl KeepAlive {
    /// Returns the value for `TCP_USER_TIMEOUT`. When that option is set, Linux uses it instead of the probe count (see
    /// tcp(7)), so it must cover all probes.
    pub(crate) fn disconnect_timeout(&self) -> Duration {
        let probe_timeout = self.idle + self.interval * self.probes;
        self.user_timeout.max(probe_timeout)
    }
}

impl Default for KeepAlive {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(15),
            interval: Duration::from_secs(5),
            probes: 3,
            user_timeout: Duration::from_secs(30),
        }
    }
}

/// The default of [`FrontendSettings::stall_timeout`]. A client that is reading at all makes progress every few
/// seconds.
const STALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The number of threads that may read bodies from disk at once, for all connections together.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// The number of connections that may be waiting for their PROXY header at once. At this limit, the accept loop pauses.
const PENDING_HEADERS_MAX: usize = 256;

/// The delay before another attempt to listen on an address.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The settings, budgets and logs that all connections share.
pub(crate) struct FrontendContext {
    /// See [`FrontendSettings::allow`].
    pub allow: AllowList,
    /// See [`FrontendSettings::proxies`].
    pub proxies: AllowList,
    /// See [`PENDING_HEADERS_MAX`].
    pub pending_headers: Arc<Semaphore>,
    /// See [`Frontend::with_tls`].
    pub tls: OnceLock<HandshakePool>,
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
    fn new(settings: &FrontendSettings) -> Self {
        Self {
            allow: settings.allow.clone(),
            proxies: settings.proxies.clone(),
            pending_headers: Arc::new(Semaphore::new(PENDING_HEADERS_MAX)),
            tls: OnceLock::new(),
            body_bytes_max: settings.body_bytes_max,
            keep_alive: settings.keep_alive,
            reply_budget: MemoryBudget::new(
                settings.unsent_reply_bytes_max,
                settings.stall_timeout,
            ),
            input_budget: MemoryBudget::new(settings.input_bytes_max, settings.stall_timeout),
            large_bodies: LargeBodyLimiter::new(settings.large_bodies_bytes_max),
            pipelines: AllowancePool::new(settings.pipelined_commands_max),
            watches: AllowancePool::new(settings.watches_max),
            fetch_permits: Arc::new(Semaphore::new(CONCURRENT_FETCHES_MAX)),
            errors: Arc::default(),
            refusal_log: RateLimitedLog::new("refusing connections"),
            eviction_log: RateLimitedLog::new("closing connections"),
            spare_descriptor: SpareDescriptor::new(),
        }
    }
}

/// Serves simulated connections as [`Frontend::run`] serves sockets. A connection that arrives while the node is not
/// serving clients is dropped.
///
/// Returns when the node has stopped or `incoming` is closed.
pub async fn serve_streams<B: NodeHandle>(
    settings: FrontendSettings,
    node: B,
    mut incoming: mpsc::UnboundedReceiver<Arc<dyn Stream>>,
) {
    let context = Arc::new(FrontendContext::new(&settings));
    let mut serving_state = node.serving_state();
    let mut closed = CancellationToken::new();
    loop {
        tokio::select! {
            biased;
            changed = serving_state.changed() => {
                // A change from one open incarnation to another also closes the connections, because their sessions
                // have ended.
                closed.cancel();
                if changed.is_err() {
                    return;
                }
                closed = CancellationToken::new();
            }
            stream = incoming.recv() => {
                let Some(stream) = stream else { return };
                if !matches!(*serving_state.borrow(), ServingState::Open { .. }) {
                    continue;
                }
                let socket = Socket::Simulated(stream);
                if let Some(connection) = Connection::open(&node, socket, None, &context) {
                    let (context, closed) = (Arc::clone(&context), closed.clone());
                    tokio::spawn(connection::serve(connection, context, closed));
                }
            }
        }
    }
}

/// The beanstalkd frontend. It binds its addresses when it is created, and accepts clients once [`Frontend::run`] is
/// called.
pub struct Frontend {
    bound: BTreeMap<Listen, BoundSocket>,
    /// Sockets from a service manager. They keep listening, because they cannot be closed and bound again.
    inherited: Vec<BoundSocket>,
    context: Arc<FrontendContext>,
}

impl Frontend {
    /// Binds all addresses without listening on them, so that errors are reported at startup.
    pub fn bind(settings: FrontendSettings) -> Result<Self, BindError> {
        let mut bound = BTreeMap::new();
        for listen in &settings.listen {
            let socket = BoundSocket::new(listen)?;
            bound.insert(socket.listen().clone(), socket);
        }
        Ok(Self {
            bound,
            inherited: Vec::new(),
            context: Arc::new(FrontendContext::new(&settings)),
        })
    }

    /// Uses listening sockets from a service manager instead of [`FrontendSettings::listen`].
    ///
    /// Until the node first serves clients, connections wait in the kernel's backlog. Whenever it stops serving after
    /// that, they are accepted and closed. Fails with [`BindError::NotListening`] if a socket is not a listening
    /// socket.
    pub fn inherit(settings: FrontendSettings, sockets: Vec<OwnedFd>) -> Result<Self, BindError> {
        let inherited = sockets.into_iter().map(BoundSocket::inherited);
        Ok(Self {
            bound: BTreeMap::new(),
            inherited: inherited.collect::<Result<_, _>>()?,
            context: Arc::new(FrontendContext::new(&settings)),
        })
    }

    /// Sets the handshake pool for [`Listen::Tls`] addresses. Without one, those addresses refuse all connections.
    pub fn with_tls(self, tls: Option<HandshakePool>) -> Self {
        if let Some(tls) = tls {
            // If a pool is already set, it is kept.
            let _ = self.context.tls.set(tls);
        }
        self
    }

    /// Returns the addresses, including the ports that the system chose for port 0.
    pub fn addresses(&self) -> Vec<Listen> {
        let inherited = self.inherited.iter().map(BoundSocket::listen);
        self.bound.keys().chain(inherited).cloned().collect()
    }

    /// Returns the counters of error replies.
    pub fn errors(&self) -> Arc<ErrorReplies> {
        Arc::clone(&self.context.errors)
    }

    /// Listens while the node serves clients, and closes all connections and its own listeners whenever the node stops
    /// serving (design 7.6). Returns when the node has shut down.
    pub async fn run<B: NodeHandle>(self, node: B) {
        let Self {
            mut bound,
            inherited,
            context,
        } = self;
        let mut inherited_listeners = Vec::with_capacity(inherited.len());
        for bound in inherited {
            match bound.open() {
                Ok(listener) => inherited_listeners.push(Arc::new(listener)),
                Err(error) => tracing::error!(%error, "cannot use an inherited socket"),
            }
        }
        let mut was_open = false;
        // The process may tighten its umask after startup, so remember the mode of each Unix socket for rebinding it.
        let addresses: Vec<_> = bound
            .values()
            .map(|bound| (bound.listen().clone(), bound.mode()))
            .collect();
        let mut serving_state = node.serving_state();
        node.set_listening(false);
        loop {
            let state = serving_state.borrow_and_update().clone();
            if let ServingState::Open { .. } = state {
                was_open = true;
                let unopened = Arc::new(AtomicUsize::new(addresses.len()));
                node.set_listening(addresses.is_empty());
                let closed = CancellationToken::new();
                let mut listeners = JoinSet::new();
                for listener in &inherited_listeners {
                    let (listener, node, context) =
                        (Arc::clone(listener), node.clone(), Arc::clone(&context));
                    let closed = closed.clone();
                    listeners.spawn(async move {
                        let accepting = accept::run(listener, node, context, closed.clone());
                        closed.run_until_cancelled(accepting).await;
                    });
                }
                for (listen, mode) in addresses.clone() {
                    let initial = bound.remove(&listen);
                    let (node, context) = (node.clone(), Arc::clone(&context));
                    let closed = closed.clone();
                    let unopened = Arc::clone(&unopened);
                    listeners.spawn(async move {
                        let accepting = async {
                            let listener = listen_with_retry(&listen, initial, mode.as_ref()).await;
                            if unopened.fetch_sub(1, Ordering::AcqRel) == 1 {
                                node.set_listening(true);
                            }
                            accept::run(Arc::new(listener), node, context, closed.clone()).await;
                        };
                        tokio::select! {
                            () = accepting => {}
                            () = closed.cancelled() => {}
                        }
                    });
                }
                // A change from one open incarnation to another also closes the connections, because their sessions
                // have ended.
                let node_stopped = serving_state.changed().await.is_err();
                node.set_listening(false);
                closed.cancel();
                while listeners.join_next().await.is_some() {}
                if node_stopped {
                    return;
                }
                continue;
            }
            let refusing: JoinSet<()> = inherited_listeners
                .iter()
                .filter(|_| was_open)
                .map(|listener| accept::refuse_all(Arc::clone(listener)))
                .collect();
            let changed = serving_state.changed().await;
            drop(refusing);
            if changed.is_err() {
                return;
            }
        }
    }
}

/// Listens on an address, and retries until that succeeds. The address could be bound at startup, so a failure is
/// probably temporary and must not leave the node unreachable.
async fn listen_with_retry(
    listen: &Listen,
    initial: Option<BoundSocket>,
    mode: Option<&fs::Permissions>,
) -> crate::listener::Listener {
    let mut attempt = initial.map_or_else(|| BoundSocket::rebind(listen, mode), Ok);
    loop {
        match attempt.and_then(BoundSocket::open) {
            Ok(listener) => {
                tracing::info!(%listen, "listening for clients");
                return listener;
            }
            Err(error) => tracing::error!(%error, "cannot listen for clients; retrying"),
        }
        sleep(BIND_RETRY_DELAY).await;
        attempt = BoundSocket::rebind(listen, mode);
    }
}
