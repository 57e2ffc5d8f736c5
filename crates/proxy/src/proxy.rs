//! The proxy's interface: it accepts clients, checks the nodes, and shuts down.

use std::{net::IpAddr, sync::Arc, time::Duration};

use tokio::{
    sync::futures::Notified,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::TaskTracker;
use trellis_beanstalk::{KeepAlive, Listener, Socket};
use trellis_node::cluster::timeouts::LOAD_BALANCER_DELAY;
use trellis_tls::ClientTls;

use crate::{
    Connector, Handover, NodeAddress, ProxyMetrics, ProxySettings, connection,
    context::ProxyContext, dial::Dialer, probe::probe_nodes,
};

/// The pause after `accept` fails, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a health check looks for a node. Kubernetes waits for one second by default.
const CHECK_TIMEOUT: Duration = Duration::from_millis(900);

/// Clients that have been handed over wait for the next process, so the others may delay it only
/// this long. That suffices to leave a silent node.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(5);

/// How often unusable spare connections are closed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

/// A running proxy. Clones share it.
#[derive(Clone)]
pub struct Proxy {
    context: Arc<ProxyContext>,
    connections: TaskTracker,
}

impl Proxy {
    /// Creates a proxy that knows no nodes until [`Self::set_nodes`] is called.
    pub fn new(settings: ProxySettings, connector: Connector) -> Self {
        Self {
            context: Arc::new(ProxyContext::new(settings, connector)),
            connections: TaskTracker::new(),
        }
    }

    /// Names the connector's TLS settings, so that no connection is reused after their files have
    /// changed. Only the first call has an effect.
    pub fn with_tls(self, tls: Option<ClientTls>) -> Self {
        if let Some(tls) = tls {
            self.context.tls.get_or_init(|| tls);
        }
        self
    }

    /// Replaces the addresses to which new connections are made.
    pub fn set_nodes(&self, addresses: Vec<NodeAddress>) {
        self.context.nodes.set(addresses, &self.context.metrics);
    }

    /// Probes the nodes and the spare connections. Without this, a node that has failed once is not
    /// used again. Never returns.
    pub async fn probe(&self) {
        let pruning = async {
            loop {
                sleep(PRUNE_INTERVAL).await;
                self.context.spares.prune();
            }
        };
        tokio::select! {
            biased;
            () = probe_nodes(&self.context) => {}
            () = pruning => {}
        }
    }

    /// Resolves at the first failure of a node after this call.
    pub(crate) fn wait_for_node_failure(&self) -> Notified<'_> {
        self.context.nodes.failed.notified()
    }

    pub fn metrics(&self) -> &ProxyMetrics {
        &self.context.metrics
    }

    /// Logs the events that the rate limit of the log has held back.
    pub fn flush_logs(&self) {
        let context = &self.context;
        for log in [
            &context.refusal_log,
            &context.move_log,
            &context.failure_log,
        ] {
            log.flush();
        }
    }

    /// Accepts and serves clients, until [`Self::drain`] begins to disconnect them.
    pub async fn accept(&self, listener: Listener) {
        while let Some(accepted) = self
            .context
            .closing
            .run_until_cancelled(listener.accept())
            .await
        {
            match accepted {
                Ok((client, address)) => self.serve(client, address),
                Err(error) => {
                    self.context.refusal_log.record(&error);
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Serves one client in a task of its own.
    pub fn serve(&self, client: Socket, address: Option<IpAddr>) {
        self.take_over(client, address, String::new());
    }

    /// Serves a client whose session the previous process has described in a [`Handover`].
    pub fn take_over(&self, client: Socket, address: Option<IpAddr>, state: String) {
        let context = Arc::clone(&self.context);
        let limit = context.settings.connections_max;
        if self.connections.len() >= limit {
            context.metrics.refused_connections.inc();
            let reason = format_args!("{limit} clients are connected; see --max-connections");
            return context.refusal_log.record(&reason);
        }
        // This fails only if the client has already disconnected, which the connection notices.
        let _ = client.configure(&KeepAlive::default());
        // A node shows the address of the proxy for a client on the same machine.
        let address = address.map(|address| address.to_canonical());
        let address = address.filter(|address| !address.is_loopback());
        self.connections.spawn(async move {
            context.metrics.connections.inc();
            connection::serve(&context, client, address, &state).await;
            context.metrics.connections.dec();
        });
    }

    /// Checks that a node accepts clients. Returns a description of that node, or of the errors.
    pub async fn check(&self) -> Result<String, String> {
        let dialer = Dialer::new(&self.context, None);
        let dialed = timeout(CHECK_TIMEOUT, dialer.dial(None, true)).await;
        let dialed = dialed.map_err(|_| dialer.describe_errors(None))?;
        Ok(format!("{} accepts clients", dialed.node.node()))
    }

    /// Hands out no more jobs, and serves the clients until they have finished those that they
    /// have. Then it disconnects them or hands them over, and returns when none is left.
    ///
    /// An application that is stopped together with the proxy may still put jobs. After recent
    /// puts, the proxy therefore serves for as long as a stopping node accepts clients. That takes
    /// at most half of `time_limit`, after which the caller exits: with 4 s, it serves for 2 s.
    pub async fn drain(&self, handover: Option<Handover>, time_limit: Duration) {
        let start = Instant::now();
        // After a handover, producers wait for the next process. A delay would only idle workers.
        let waits_for_producers = handover.is_none();
        if let Some(handover) = handover {
            self.context.handover.get_or_init(|| handover);
        }
        self.context.stopping.cancel();
        self.context.workers.close();
        self.context.workers.wait().await;
        if waits_for_producers && self.context.producers.any_around(start.into_std()) {
            sleep_until(start + LOAD_BALANCER_DELAY.min(time_limit / 2)).await;
            // `reserve-job` and `touch` may have given a client a job meanwhile.
            self.context.workers.wait().await;
        }
        self.context.closing.cancel();
        self.connections.close();
        let limit = self
            .context
            .handover
            .get()
            .map_or(Duration::MAX, |_| HANDOVER_TIME_MAX);
        let _ = timeout(limit, self.connections.wait()).await;
    }
}
