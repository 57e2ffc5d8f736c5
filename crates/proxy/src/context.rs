//! The settings and the state that all connections share.

use std::{io, sync::OnceLock, time::Duration};

use futures::future::BoxFuture;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use trellis_beanstalk::Socket;
use trellis_limits::ClientLog;
use trellis_node::RecentClients;
use trellis_tls::ClientTls;

use crate::{
    NodeAddress, ProxyMetrics,
    nodes::{NodeStream, Nodes},
    spares::Spares,
};

/// Opens a connection to a node. The caller applies a timeout.
pub type Connector =
    Box<dyn Fn(&NodeAddress) -> BoxFuture<'static, io::Result<Box<dyn NodeStream>>> + Send + Sync>;

/// Keeps a client's socket open for the next process, which passes it and the text to
/// [`Proxy::take_over`](crate::Proxy::take_over). The text is printable ASCII without colons.
pub type Handover = Box<dyn Fn(&Socket, &str) + Send + Sync>;

/// The settings of a [`Proxy`](crate::Proxy).
#[derive(Clone, Copy, Debug)]
pub struct ProxySettings {
    /// How long a client waits for a working node before its connection is closed.
    pub resume_timeout: Duration,
    /// Once no node has been usable for this long, clients without a session are disconnected.
    pub outage_timeout: Duration,
    /// Further clients are disconnected at once.
    pub connections_max: usize,
}

pub(crate) struct ProxyContext {
    pub(crate) settings: ProxySettings,
    pub(crate) connector: Connector,
    /// See [`Proxy::with_tls`](crate::Proxy::with_tls).
    pub(crate) tls: OnceLock<ClientTls>,
    pub(crate) nodes: Nodes,
    pub(crate) spares: Spares,
    pub(crate) metrics: ProxyMetrics,
    /// Canceled when the proxy begins to shut down.
    pub(crate) stopping: CancellationToken,
    /// Has a token for each client that has a job or may get one.
    pub(crate) workers: TaskTracker,
    /// The clients that have sent a put.
    pub(crate) producers: RecentClients,
    /// Canceled when a stopping proxy has waited for its workers and producers.
    pub(crate) closing: CancellationToken,
    pub(crate) handover: OnceLock<Handover>,
    pub(crate) refusal_log: ClientLog,
    pub(crate) move_log: ClientLog,
    pub(crate) failure_log: ClientLog,
}

impl ProxyContext {
    pub(crate) fn new(settings: ProxySettings, connector: Connector) -> Self {
        let metrics = ProxyMetrics::default();
        Self {
            settings,
            connector,
            tls: OnceLock::new(),
            nodes: Nodes::default(),
            spares: Spares::new(metrics.spare_connections.clone()),
            metrics,
            stopping: CancellationToken::new(),
            workers: TaskTracker::new(),
            producers: RecentClients::default(),
            closing: CancellationToken::new(),
            handover: OnceLock::new(),
            refusal_log: ClientLog::new("refusing connections"),
            move_log: ClientLog::new("moved sessions to another node").with_one_reason(),
            failure_log: ClientLog::new("closing connections whose session cannot continue"),
        }
    }
}
