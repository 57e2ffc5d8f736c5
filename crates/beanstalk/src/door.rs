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
use trellis_node::DoorState;
use trellis_tls::{Handshakes, RateLimitedLog};
use trellis_types::{AllowList, limits};

use crate::{
    accept::{self, Spare},
    allowance::Pool,
    backing::Backing,
    connection::{self, Connection},
    errors::ErrorReplies,
    large::LargeBodies,
    listener::{BindError, Bound, Listen},
    memory_budget::MemoryBudget,
    outbox::Outbox,
    socket::{Socket, Stream},
};

/// What an operator may change about the door.
#[derive(Clone, Debug)]
pub struct DoorSettings {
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
    pub owed_bytes_max: usize,
    /// Whoever takes nothing for so long, and keeps replies in memory, is closed when others need
    /// the room to be fetched into.
    pub stall: Duration,
    /// Bytes of unfinished bodies and of commands that wait to be submitted, of all clients together, before the
    /// connection that has stalled for longest is closed.
    pub arriving_bytes_max: usize,
    /// Bytes of large bodies that are read in at the same time; one is, however large.
    pub large_bodies_bytes_max: usize,
    /// Pipelined commands of all connections together, beyond a few for each. At the limit, pipelines are shorter.
    pub pipelined_commands_max: usize,
    /// Watched tubes of all connections together, beyond a few for each. At the limit, `watch` gets `OUT_OF_MEMORY`.
    pub watches_max: usize,
}

impl DoorSettings {
    /// The defaults for these addresses.
    pub fn on(listen: Vec<Listen>) -> Self {
        Self {
            listen,
            allow: AllowList::default(),
            proxies: AllowList::default(),
            body_bytes_max: limits::BODY_BYTES_DEFAULT,
            keep_alive: KeepAlive::default(),
            owed_bytes_max: limits::OWED_BYTES_MAX,
            stall: STALL,
            arriving_bytes_max: limits::ARRIVING_BYTES_MAX,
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
    pub(crate) fn gone_after(&self) -> Duration {
        let probed = self.idle + self.interval * self.probes;
        self.user_timeout.max(probed)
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
const STALL: Duration = Duration::from_secs(5);

/// Threads that may read owed bodies from disk at once, for all connections together.
const FETCHES: usize = 8;

/// Connections that may be waiting for their PROXY header at once; further ones wait to be accepted.
const PENDING_HEADERS_MAX: usize = 256;

/// How long to wait before an address that could not be had again is tried once more.
const BIND_AGAIN: Duration = Duration::from_secs(1);

/// What all connections share.
pub(crate) struct Shared {
    /// See [`DoorSettings::allow`].
    pub allow: AllowList,
    /// See [`DoorSettings::proxies`].
    pub proxies: AllowList,
    /// See [`PENDING_HEADERS_MAX`].
    pub pending_headers: Arc<Semaphore>,
    /// See [`Door::secured`].
    pub tls: OnceLock<Handshakes>,
    /// See [`DoorSettings::body_bytes_max`].
    pub body_bytes_max: u32,
    /// See [`DoorSettings::keep_alive`].
    pub keep_alive: KeepAlive,
    /// Replies that their clients do not read.
    pub owed: Arc<MemoryBudget<Outbox>>,
    /// Bodies that are still arriving.
    pub arriving: Arc<MemoryBudget<Outbox>>,
    /// Large ones of them.
    pub large: Arc<LargeBodies>,
    /// See [`DoorSettings::pipelined_commands_max`].
    pub pipelines: Arc<Pool>,
    /// See [`DoorSettings::watches_max`].
    pub watches: Arc<Pool>,
    /// See [`FETCHES`].
    pub fetches: Arc<Semaphore>,
    /// What clients were told in vain.
    pub errors: Arc<ErrorReplies>,
    /// Says that connections are refused, not too often.
    pub refusals: RateLimitedLog,
    /// Says that connections are closed for want of memory, not too often.
    pub evictions: RateLimitedLog,
    /// For when descriptors run out.
    pub spare: Spare,
}

impl Shared {
    fn new(settings: &DoorSettings) -> Self {
        Self {
            allow: settings.allow.clone(),
            proxies: settings.proxies.clone(),
            pending_headers: Arc::new(Semaphore::new(PENDING_HEADERS_MAX)),
            tls: OnceLock::new(),
            body_bytes_max: settings.body_bytes_max,
            keep_alive: settings.keep_alive,
            owed: MemoryBudget::new(settings.owed_bytes_max, settings.stall),
            arriving: MemoryBudget::new(settings.arriving_bytes_max, settings.stall),
            large: LargeBodies::new(settings.large_bodies_bytes_max),
            pipelines: Pool::new(settings.pipelined_commands_max),
            watches: Pool::new(settings.watches_max),
            fetches: Arc::new(Semaphore::new(FETCHES)),
            errors: Arc::default(),
            refusals: RateLimitedLog::new("refusing connections"),
            evictions: RateLimitedLog::new("closing connections"),
            spare: Spare::new(),
        }
    }
}

/// Serves connections that no kernel knows, as [`Door::run`] serves sockets: each that comes while
/// the node's doors are open until they close; one that comes while they are closed is dropped.
/// Returns when the node is gone or no more can come.
pub async fn serve_streams<B: Backing>(
    settings: DoorSettings,
    backing: B,
    mut incoming: mpsc::UnboundedReceiver<Arc<dyn Stream>>,
) {
    let shared = Arc::new(Shared::new(&settings));
    let mut doors = backing.doors();
    let mut closed = CancellationToken::new();
    loop {
        tokio::select! {
            biased;
            changed = doors.changed() => {
                // Also a change from one open origin to another closes: its sessions are over.
                closed.cancel();
                if changed.is_err() {
                    return;
                }
                closed = CancellationToken::new();
            }
            stream = incoming.recv() => {
                let Some(stream) = stream else { return };
                if !matches!(*doors.borrow(), DoorState::Open { .. }) {
                    continue;
                }
                let socket = Socket::Other(stream);
                if let Some(connection) = Connection::let_in(&backing, socket, None, &shared) {
                    let (shared, closed) = (Arc::clone(&shared), closed.clone());
                    tokio::spawn(connection::serve(connection, shared, closed));
                }
            }
        }
    }
}

/// The beanstalk door: its addresses are taken, nobody is let in before [`Door::run`].
pub struct Door {
    bound: BTreeMap<Listen, Bound>,
    /// Addresses that somebody else keeps open, so that they can't be given up and taken again.
    inherited: Vec<Bound>,
    shared: Arc<Shared>,
}

impl Door {
    /// Takes all addresses, so that a mistake is told at start-up. None of them listens yet:
    /// whoever connects is refused.
    ///
    /// # Errors
    ///
    /// [`BindError`] names the first address that cannot be had.
    pub fn bind(settings: DoorSettings) -> Result<Self, BindError> {
        let mut bound = BTreeMap::new();
        for listen in &settings.listen {
            let new = Bound::new(listen)?;
            bound.insert(new.listen().clone(), new);
        }
        Ok(Self {
            bound,
            inherited: Vec::new(),
            shared: Arc::new(Shared::new(&settings)),
        })
    }

    /// Serves sockets on which a service manager listens for it, instead of [`DoorSettings::listen`]. Until the door is
    /// open for the first time whoever connects waits; later, while it is closed, connections are closed at once.
    ///
    /// # Errors
    ///
    /// [`BindError::NoListener`].
    pub fn inherit(settings: DoorSettings, sockets: Vec<OwnedFd>) -> Result<Self, BindError> {
        let inherited = sockets.into_iter().map(Bound::inherited);
        Ok(Self {
            bound: BTreeMap::new(),
            inherited: inherited.collect::<Result<_, _>>()?,
            shared: Arc::new(Shared::new(&settings)),
        })
    }

    /// With what answers those who connect to a [`Listen::Tls`]; without it nobody is let in there.
    pub fn secured(self, tls: Option<Handshakes>) -> Self {
        if let Some(tls) = tls {
            // Set once, here.
            let _ = self.shared.tls.set(tls);
        }
        self
    }

    /// Where clients can connect once the door is open, with the ports that the system chose.
    pub fn addresses(&self) -> Vec<Listen> {
        let inherited = self.inherited.iter().map(Bound::listen);
        self.bound.keys().chain(inherited).cloned().collect()
    }

    /// How often clients are told that something was not done.
    pub fn errors(&self) -> Arc<ErrorReplies> {
        Arc::clone(&self.shared.errors)
    }

    /// Lets clients in while the node says so: listens when its doors open, and closes listeners
    /// and connections when they close (design 7). Returns when the node is gone.
    pub async fn run<B: Backing>(self, backing: B) {
        let Self {
            mut bound,
            inherited,
            shared,
        } = self;
        let mut kept = Vec::with_capacity(inherited.len());
        for bound in inherited {
            match bound.open() {
                Ok(listener) => kept.push(Arc::new(listener)),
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
        let mut doors = backing.doors();
        backing.listens(false);
        loop {
            let state = doors.borrow_and_update().clone();
            if let DoorState::Open { .. } = state {
                was_open = true;
                let to_open = Arc::new(AtomicUsize::new(addresses.len()));
                backing.listens(addresses.is_empty());
                let closed = CancellationToken::new();
                let mut listeners = JoinSet::new();
                for listener in &kept {
                    let (listener, backing, shared) =
                        (Arc::clone(listener), backing.clone(), Arc::clone(&shared));
                    let closed = closed.clone();
                    listeners.spawn(async move {
                        let accepting = accept::run(listener, backing, shared, closed.clone());
                        closed.run_until_cancelled(accepting).await;
                    });
                }
                for (listen, mode) in addresses.clone() {
                    let first = bound.remove(&listen);
                    let (backing, shared) = (backing.clone(), Arc::clone(&shared));
                    let closed = closed.clone();
                    let to_open = Arc::clone(&to_open);
                    listeners.spawn(async move {
                        let accepting = async {
                            let listener = open(&listen, first, mode.as_ref()).await;
                            if to_open.fetch_sub(1, Ordering::AcqRel) == 1 {
                                backing.listens(true);
                            }
                            accept::run(Arc::new(listener), backing, shared, closed.clone()).await;
                        };
                        tokio::select! {
                            () = accepting => {}
                            () = closed.cancelled() => {}
                        }
                    });
                }
                // Also a change from one open origin to another closes: its sessions are over.
                let gone = doors.changed().await.is_err();
                backing.listens(false);
                closed.cancel();
                while listeners.join_next().await.is_some() {}
                if gone {
                    return;
                }
                continue;
            }
            let refusing: JoinSet<()> = kept
                .iter()
                .filter(|_| was_open)
                .map(|listener| accept::refuse_all(Arc::clone(listener)))
                .collect();
            let changed = doors.changed().await;
            drop(refusing);
            if changed.is_err() {
                return;
            }
        }
    }
}

/// Listens on an address, trying again for as long as it cannot be had: it was ours before, and a
/// node that came back must not stay shut because of a moment.
async fn open(
    listen: &Listen,
    first: Option<Bound>,
    mode: Option<&fs::Permissions>,
) -> crate::listener::Listener {
    let mut attempt = first.map_or_else(|| Bound::again(listen, mode), Ok);
    loop {
        match attempt.and_then(Bound::open) {
            Ok(listener) => {
                tracing::info!(%listen, "listening for clients");
                return listener;
            }
            Err(error) => tracing::error!(%error, "cannot listen for clients; retrying"),
        }
        sleep(BIND_AGAIN).await;
        attempt = Bound::again(listen, mode);
    }
}
