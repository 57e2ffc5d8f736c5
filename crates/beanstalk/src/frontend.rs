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

/// What an operator may change about the door.
#[derive(Clone, Debug)]
pub struct FrontendSettings {
    /// Where clients connect; at least one.
    pub listen: Vec<Listen>,
    /// From where they may, over TCP; whoever else connects is closed before a byte is read.
    pub allow: AllowList,
    /// Networks whose connections must start with a PROXY header; empty for none. [`Self::allow`] then applies to the
    /// address in the header.
    pub proxies: AllowList,
    /// Longest job body in bytes.
    pub body_bytes_max: u32,
    /// How a vanished client is noticed.
    pub keep_alive: KeepAlive,
    /// Bytes of replies that may be in memory for slow readers, all of them together, before the
    /// connection whose client has taken nothing for longest is closed. Bodies that are on disk
    /// wait there until there is room.
    pub unsent_reply_bytes_max: usize,
    /// Whoever takes nothing for so long, and keeps replies in memory, is closed when others need
    /// the room to be fetched into.
    pub stall_timeout: Duration,
    /// Bytes of unfinished bodies and of commands that wait to be submitted, of all clients together, before the
    /// connection that has stalled for longest is closed.
    pub input_bytes_max: usize,
    /// Bytes of large bodies that are read in at the same time; one is, however large.
    pub large_bodies_bytes_max: usize,
    /// Pipelined commands of all connections together, beyond a few for each. At the limit, pipelines are shorter.
    pub pipelined_commands_max: usize,
    /// Watched tubes of all connections together, beyond a few for each. At the limit, `watch` gets `OUT_OF_MEMORY`.
    pub watches_max: usize,
}

impl FrontendSettings {
    /// The defaults for these addresses.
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

/// How a vanished client is noticed (design 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// A silent socket is first probed after this long; whole seconds.
    pub idle: Duration,
    /// Between two probes; whole seconds.
    pub interval: Duration,
    /// So many unanswered probes end the connection.
    pub probes: u32,
    /// So long may bytes stay unacknowledged, or a client's window stay shut; longer, if the probes
    /// take longer.
    pub user_timeout: Duration,
}

impl KeepAlive {
    /// After how long a client that does not answer is gone. Linux has one limit for both: beside a
    /// user time-out it does not count probes (tcp(7)).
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

/// See [`DoorSettings::stall`]: a client that reads at all takes something every few seconds.
const STALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// Threads that may read owed bodies from disk at once, for all connections together.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// Connections that may be waiting for their PROXY header at once; further ones wait to be accepted.
const PENDING_HEADERS_MAX: usize = 256;

/// How long to wait before an address that could not be had again is tried once more.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// What all connections share.
pub(crate) struct FrontendContext {
    /// See [`DoorSettings::allow`].
    pub allow: AllowList,
    /// See [`DoorSettings::proxies`].
    pub proxies: AllowList,
    /// See [`PENDING_HEADERS_MAX`].
    pub pending_headers: Arc<Semaphore>,
    /// See [`Door::secured`].
    pub tls: OnceLock<HandshakePool>,
    /// See [`DoorSettings::body_bytes_max`].
    pub body_bytes_max: u32,
    /// See [`DoorSettings::keep_alive`].
    pub keep_alive: KeepAlive,
    /// Replies that their clients do not read.
    pub reply_budget: Arc<MemoryBudget<Outbox>>,
    /// Bodies that are still arriving.
    pub input_budget: Arc<MemoryBudget<Outbox>>,
    /// Large ones of them.
    pub large_bodies: Arc<LargeBodyLimiter>,
    /// See [`DoorSettings::pipelined_commands_max`].
    pub pipelines: Arc<AllowancePool>,
    /// See [`DoorSettings::watches_max`].
    pub watches: Arc<AllowancePool>,
    /// See [`FETCHES`].
    pub fetch_permits: Arc<Semaphore>,
    /// What clients were told in vain.
    pub errors: Arc<ErrorReplies>,
    /// Says that connections are refused, not too often.
    pub refusal_log: RateLimitedLog,
    /// Says that connections are closed for want of memory, not too often.
    pub eviction_log: RateLimitedLog,
    /// For when descriptors run out.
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

/// Serves connections that no kernel knows, as [`Door::run`] serves sockets: each that comes while
/// the node's doors are open until they close; one that comes while they are closed is dropped.
/// Returns when the node is gone or no more can come.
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
                // Also a change from one open origin to another closes: its sessions are over.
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

/// The beanstalk door: its addresses are taken, nobody is let in before [`Door::run`].
pub struct Frontend {
    bound: BTreeMap<Listen, BoundSocket>,
    /// Addresses that somebody else keeps open, so that they can't be given up and taken again.
    inherited: Vec<BoundSocket>,
    context: Arc<FrontendContext>,
}

impl Frontend {
    /// Takes all addresses, so that a mistake is told at start-up. None of them listens yet:
    /// whoever connects is refused.
    ///
    /// # Errors
    ///
    /// [`BindError`] names the first address that cannot be had.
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

    /// Serves sockets on which a service manager listens for it, instead of [`DoorSettings::listen`]. Until the door is
    /// open for the first time whoever connects waits; later, while it is closed, connections are closed at once.
    ///
    /// # Errors
    ///
    /// [`BindError::NoListener`].
    pub fn inherit(settings: FrontendSettings, sockets: Vec<OwnedFd>) -> Result<Self, BindError> {
        let inherited = sockets.into_iter().map(BoundSocket::inherited);
        Ok(Self {
            bound: BTreeMap::new(),
            inherited: inherited.collect::<Result<_, _>>()?,
            context: Arc::new(FrontendContext::new(&settings)),
        })
    }

    /// With what answers those who connect to a [`Listen::Tls`]; without it nobody is let in there.
    pub fn with_tls(self, tls: Option<HandshakePool>) -> Self {
        if let Some(tls) = tls {
            // Set once, here.
            let _ = self.context.tls.set(tls);
        }
        self
    }

    /// Where clients can connect once the door is open, with the ports that the system chose.
    pub fn addresses(&self) -> Vec<Listen> {
        let inherited = self.inherited.iter().map(BoundSocket::listen);
        self.bound.keys().chain(inherited).cloned().collect()
    }

    /// How often clients are told that something was not done.
    pub fn errors(&self) -> Arc<ErrorReplies> {
        Arc::clone(&self.context.errors)
    }

    /// Lets clients in while the node says so: listens when its doors open, and closes listeners
    /// and connections when they close (design 7). Returns when the node is gone.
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
        // What this process makes later may be for its user alone; the first sockets were made as
        // its umask was when it started.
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
                // Also a change from one open origin to another closes: its sessions are over.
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

/// Listens on an address, trying again for as long as it cannot be had: it was ours before, and a
/// node that came back must not stay shut because of a moment.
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
