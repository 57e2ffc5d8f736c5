//! Connects the recording clients of `trellis_testkit` to the simulated network and clock.

use std::{
    cell::Cell,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use trellis_checker::{
    history::{Header, Nanos, SECOND},
    workload::{Profile, Workload},
};
use trellis_testkit::recording::{
    self, ConnectFuture, Environment,
    managed::{Endpoint, Responder},
};

use super::{
    host::{WALL_START_MS, ZONE_DISAGREEMENT_S},
    net::{CLIENT_HOST, CLIENT_HOST_NAME, Net, Port, Socket},
    webhooks::Receivers,
};

/// The workload, the history recorder and the other state that all clients share.
pub(super) type ClientContext = recording::RunContext<ClientHost>;

/// The simulated host on which all clients and webhook receivers run.
pub(super) struct ClientHost {
    net: Net,
    nodes: Vec<String>,
    /// Whether half of the workload clients connect through the proxy.
    uses_proxy: bool,
    pub(super) receivers: Receivers,
    /// Set when a node has applied the highest feature level.
    pub(super) has_seen_highest_level: AtomicBool,
}

impl ClientHost {
    fn connect_to(&self, host: &str, port: Port) -> ConnectFuture<Socket> {
        let connecting = self.net.connect(CLIENT_HOST, host, port);
        Box::pin(async {
            let reset = |_| io::Error::from(io::ErrorKind::ConnectionReset);
            connecting.await.map_err(reset)?
        })
    }
}

/// Returns the names of the initial members.
pub(super) fn node_names(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("trellis-{n}")).collect()
}

/// Creates the context for the clients of `node_count` nodes. Their history is written to `out`.
pub(super) fn client_context(
    node_count: usize,
    uses_proxy: bool,
    net: &Net,
    profile: Profile,
    out: Box<dyn io::Write + Send>,
    header: Header,
) -> Arc<ClientContext> {
    let nodes = node_names(node_count);
    let client_host = ClientHost {
        net: net.clone(),
        nodes: nodes.clone(),
        uses_proxy,
        receivers: Receivers::default(),
        has_seen_highest_level: AtomicBool::new(false),
    };
    let workload = Workload::new(header.seed, profile);
    ClientContext::new(client_host, out, header, workload, nodes)
}

thread_local! {
    /// The latest timestamp returned by `now`, which keeps timestamps unique.
    static LAST_TIMESTAMP: Cell<Nanos> = const { Cell::new(0) };
}

impl Environment for ClientHost {
    const ZONE_DISAGREEMENT_S: Option<u32> = Some(ZONE_DISAGREEMENT_S);

    type Stream = Socket;

    fn is_at_highest_level(&self) -> bool {
        self.has_seen_highest_level.load(Ordering::Relaxed)
    }

    fn connect(&self, node: usize) -> ConnectFuture<Socket> {
        self.connect_to(&self.nodes[node], Port::Clients)
    }

    fn connect_proxy(&self, client: u32) -> Option<ConnectFuture<Socket>> {
        (self.uses_proxy && client % 2 == 1)
            .then(|| self.connect_to(CLIENT_HOST_NAME, Port::Clients))
    }

    fn connect_api(&self, node: usize) -> ConnectFuture<Socket> {
        self.connect_to(&self.nodes[node], Port::Api)
    }

    fn endpoint(&self, handler: Responder) -> io::Result<Endpoint> {
        Ok(self.receivers.endpoint(handler))
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
            + Duration::from_millis(WALL_START_MS.unsigned_abs() + self.net.now())
    }

    /// Returns the simulated time. Calls within the same millisecond are one nanosecond apart, so
    /// the history preserves their order.
    fn now(&self) -> Nanos {
        let now = SECOND + self.net.now() * 1_000_000;
        let now = now.max(LAST_TIMESTAMP.get() + 1);
        LAST_TIMESTAMP.set(now);
        now
    }
}
