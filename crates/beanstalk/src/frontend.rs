//! The frontend's life cycle.
//!
//! Addresses are bound at startup, so that configuration errors appear early, but they listen only
//! while the node serves clients. When the node stops serving, the frontend closes its listeners
//! and connections, so that clients move to another node (design 7.6). Sockets from a service
//! manager are the exception: they never stop listening (see [`Frontend::inherit`]).

use std::{
    collections::BTreeMap,
    fs,
    os::fd::OwnedFd,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;
use trellis_node::ServingState;
use trellis_service::ClientAccess;
use trellis_tls::HandshakePool;

use crate::{
    accept,
    connection::{self, Connection},
    context::FrontendContext,
    error_replies::ErrorReplies,
    identity::Clients,
    listener::{BindError, BoundSocket, ListenAddress},
    node_handle::NodeHandle,
    settings::FrontendSettings,
    socket::{Socket, Stream},
};

/// The delay before another attempt to listen on an address.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Serves simulated connections as [`Frontend::run`] serves sockets. A connection that arrives
/// while the node is not serving clients is dropped.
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
                // A change from one open incarnation to another also closes the connections,
                // because their sessions have ended.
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
                let socket = Arc::new(Socket::Simulated(stream));
                if let Some(connection) = Connection::open(&node, socket, None, None, &context) {
                    let (context, closed) = (Arc::clone(&context), closed.clone());
                    tokio::spawn(connection::serve(connection, context, closed));
                }
            }
        }
    }
}

/// The beanstalkd frontend. It binds its addresses when it is created, and accepts clients once
/// [`Frontend::run`] is called.
pub struct Frontend {
    bound: BTreeMap<ListenAddress, BoundSocket>,
    /// Sockets from a service manager. They keep listening, because they cannot be closed and bound
    /// again.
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
    /// Until the node first serves clients, connections wait in the kernel's backlog. Whenever it
    /// stops serving after that, they are accepted and closed. Fails with
    /// [`BindError::NotListening`] if a socket is not a listening socket.
    pub fn inherit(settings: FrontendSettings, sockets: Vec<OwnedFd>) -> Result<Self, BindError> {
        let inherited = sockets.into_iter().map(BoundSocket::inherited);
        Ok(Self {
            bound: BTreeMap::new(),
            inherited: inherited.collect::<Result<_, _>>()?,
            context: Arc::new(FrontendContext::new(&settings)),
        })
    }

    /// Sets the handshake pool for [`ListenAddress::Tls`] addresses. Without one, those addresses
    /// refuse all connections.
    pub fn with_tls(self, tls: Option<HandshakePool>) -> Self {
        if let Some(tls) = tls {
            // If a pool is already set, it is kept.
            let _ = self.context.tls.set(tls);
        }
        self
    }

    /// Restricts clients to their rights in the access file. Only the first call has an effect.
    pub fn with_access(self, access: Option<ClientAccess>) -> Self {
        if let Some(access) = access {
            let context = &self.context;
            let watches = Arc::clone(&context.watches);
            context
                .clients
                .get_or_init(|| Clients::new(access, context.settings.connections_max, watches));
        }
        self
    }

    /// Serves TLS connections on `runtime` instead of the one that calls [`Self::run`]. Only the
    /// first call has an effect.
    pub fn with_tls_runtime(self, runtime: tokio::runtime::Handle) -> Self {
        self.context.tls_runtime.get_or_init(|| runtime);
        self
    }

    /// Returns the addresses, including the ports that the system chose for port 0.
    pub fn addresses(&self) -> Vec<ListenAddress> {
        let inherited = self.inherited.iter().map(BoundSocket::listen);
        self.bound.keys().chain(inherited).cloned().collect()
    }

    /// Returns the restricted clients, if [`Self::with_access`] has set an access file.
    pub fn clients(&self) -> Option<Arc<Clients>> {
        self.context.clients.get().cloned()
    }

    /// Returns the counters of error replies.
    pub fn errors(&self) -> Arc<ErrorReplies> {
        Arc::clone(&self.context.errors)
    }

    /// Listens while the node serves clients, and closes all connections and its own listeners
    /// whenever the node stops serving (design 7.6). Returns when the node has shut down.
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
        // The process may tighten its umask after startup, so remember the mode of each Unix socket
        // for rebinding it.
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
                // A change from one open incarnation to another also closes the connections,
                // because their sessions have ended.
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

/// Listens on an address, and retries until that succeeds. The address could be bound at startup,
/// so a failure is probably temporary and must not leave the node unreachable.
async fn listen_with_retry(
    listen: &ListenAddress,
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
