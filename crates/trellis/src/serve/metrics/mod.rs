//! Collects the metrics that are computed at scrape time, from the node's status and its state
//! machine. Those that are updated as events occur are in the `MetricSet` of their component.

mod cluster;
mod queues;
mod tubes;

use std::{
    fs,
    sync::{Arc, OnceLock, mpsc},
    time::Duration,
};

use tokio::{runtime::Handle, sync::watch};
use trellis_beanstalk::{Clients, ErrorReplies};
use trellis_http::Metrics;
use trellis_node::{Counters, Node, WorkerCensus, cluster::Status};
use trellis_push::Push;
use trellis_service::{AccessFile, QueueHealth, earliest_token_expiry};
use trellis_tls::{PortMetrics, PortMonitor};
use trellis_wire::beanstalk::StatsCounter;

use self::{queues::QueueScan, tubes::TubeScan};
use super::{backups::BackupSource, security::SecurityInspector};

/// The number of tubes that a scrape inspects, in order of creation. The state machine is locked
/// meanwhile, which takes a fraction of a millisecond at this limit.
const SCANNED_TUBES_MAX: usize = 1_000;
/// How long a scrape waits for the count of workers. It must respond even if the node is stuck.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Collects a node's metrics for each scrape. It exists before the node has started.
pub(super) struct MetricsCollector {
    /// The configured node name.
    pub(super) name: String,
    pub(super) node: Arc<OnceLock<Node>>,
    pub(super) push: Arc<OnceLock<Push>>,
    /// Why the data directory is quarantined, if that keeps the node from starting.
    pub(super) quarantine: watch::Receiver<Option<String>>,
    /// The runtime of the peer connections.
    pub(super) runtime: Handle,
    /// The error replies of the beanstalkd frontend.
    pub(super) errors: Arc<ErrorReplies>,
    /// The connection limit of the beanstalkd frontend.
    pub(super) connections_max: usize,
    pub(super) backups: BackupSource,
    /// The ports that use TLS.
    pub(super) tls: Vec<PortMonitor>,
    pub(super) access_file: Option<AccessFile>,
    pub(super) security: Arc<SecurityInspector>,
    /// The beanstalkd clients that the access file restricts.
    pub(super) restricted_clients: Option<Arc<Clients>>,
}

impl MetricsCollector {
    /// Returns the current metrics.
    pub(super) fn collect(&self) -> Metrics {
        let mut metrics = self.with_node().unwrap_or_else(|| self.without_node());
        // TLS metrics are available even during startup, because the certificates are loaded first.
        let ports: Vec<_> = self.tls.iter().map(PortMonitor::metrics).collect();
        add_tls(&mut metrics, &ports);
        self.add_named_clients(&mut metrics);
        add_reloads(&mut metrics, &ports, self.access_file.as_ref());
        metrics
    }

    /// Returns the metrics of a running node, or `None` if the node or its state machine is not
    /// available.
    fn with_node(&self) -> Option<Metrics> {
        let node = self.node.get()?;
        let data_plane = node.data_plane();
        // Checked first, so that no figure is read before the node has caught up.
        let is_up_to_date = node.cluster().is_up_to_date();
        let status = node.cluster().status();
        let feature_level = data_plane.with_machine(|machine| machine.server().feature_level)?;

        let mut metrics = Metrics::default();
        cluster::add_status(&mut metrics, &status);
        metrics.gauge(
            "feature_level",
            "Feature level of the cluster",
            feature_level,
        );
        metrics.gauge(
            "unreachable_groups",
            "Other shards that this node cannot reach",
            node.groups().unreachable().len(),
        );
        self.add_clients(&mut metrics, &data_plane.counters());
        if is_up_to_date {
            self.add_replicated(&mut metrics, node, &status);
        }
        metrics.gauge(
            "backup_timestamp_seconds",
            "Unix time of the last backup saved from this node, even before a restart; 0 if there was none",
            self.backups.last_saved_seconds(),
        );
        if let Some(bytes) = resident_bytes() {
            metrics.gauge(
                "process_resident_memory_bytes",
                "Resident memory of this process",
                bytes,
            );
        }
        Some(metrics)
    }

    /// Adds everything that is derived from the replicated state. Queries take the maximum over all
    /// nodes, so the frozen figures of one node that is out of date would hide the true ones.
    fn add_replicated(&self, metrics: &mut Metrics, node: &Node, status: &Status) {
        let data_plane = node.data_plane();
        // The state machine's time advances only with log entries, so an idle cluster needs the
        // node's estimate of cluster time.
        let cluster_time = data_plane.cluster_time().unwrap_or_default();
        // The closure holds the state machine's lock, so it only copies values out.
        let scans = data_plane.with_machine(|machine| {
            let now = cluster_time.max(machine.now());
            let scanned = || machine.tubes().take(SCANNED_TUBES_MAX);
            (
                machine.server(),
                TubeScan::run(machine, scanned(), now),
                QueueScan::run(machine, scanned(), data_plane, now),
            )
        });
        let Some((server, tubes, queues)) = scans else {
            return;
        };

        cluster::add_capacity(metrics, status);
        tubes::add_totals(metrics, &server);
        tubes.add_to(metrics, &server);
        queues::add_totals(metrics, data_plane);
        queues.add_workers_wanted(metrics, data_plane, cluster_time);
        queues.add_to(metrics);
        if let Some(push) = self.push.get() {
            let census = self.count_workers(node);
            queues::add_health(metrics, &QueueHealth::collect(node, push, &census));
        }
        let expiry = earliest_token_expiry(data_plane, self.access_file.as_ref());
        metrics.gauge_family(
            "token_end_seconds",
            "Earliest expiry (Unix time) of a token in the access file or, on shard 0, in the cluster. An expired token counts until it is revoked. Omitted if no token expires",
            expiry.map(|expiry| ([], expiry)),
        );
    }

    fn count_workers(&self, node: &Node) -> Arc<WorkerCensus> {
        let (sender, receiver) = mpsc::channel();
        let data_plane = node.data_plane().clone();
        self.runtime.spawn(async move {
            let census = data_plane.count_workers().await;
            // Sending fails only if the scrape has stopped waiting.
            let _ = sender.send(census);
        });
        receiver.recv_timeout(CENSUS_TIMEOUT).unwrap_or_default()
    }

    /// Returns the metrics of a process that has no node, because it is starting or quarantined.
    fn without_node(&self) -> Metrics {
        let mut metrics = Metrics::default();
        let is_quarantined = self.quarantine.borrow().is_some();
        cluster::add_status_without_node(&mut metrics, &self.name, is_quarantined);
        metrics
    }

    fn add_named_clients(&self, metrics: &mut Metrics) {
        let certificates = self.security.client_certificates();
        metrics.gauge_family(
            "client_certificate_end_seconds",
            "Expiry (Unix time) of the certificate with which a beanstalkd `client` connects",
            certificates
                .iter()
                .map(|used| ([("client", used.holder.name.as_str())], used.expires_at)),
        );
        let refusals = self
            .restricted_clients
            .as_ref()
            .map(|clients| clients.refused_connections())
            .unwrap_or_default();
        metrics.counter_family(
            "client_connections_refused",
            "Connections that were closed at the limit or share of a beanstalkd `client`",
            refusals
                .iter()
                .map(|(name, count)| ([("client", name.as_str())], *count)),
        );
    }

    fn add_clients(&self, metrics: &mut Metrics, counters: &Counters) {
        metrics.gauge(
            "client_connections",
            "Open client connections",
            counters.connections,
        );
        metrics.gauge(
            "client_connections_max",
            "Maximum number of client connections on this node",
            self.connections_max,
        );
        metrics.counter(
            "client_connections_accepted",
            "Client connections since startup",
            counters.connections_total,
        );
        metrics.gauge(
            "client_producers",
            "Open connections that have sent a put",
            counters.producers,
        );
        metrics.gauge(
            "client_workers",
            "Open connections that have sent a reserve",
            counters.workers,
        );
        let commands = StatsCounter::ALL
            .iter()
            .map(|counter| [("command", counter.key().trim_start_matches("cmd-"))]);
        metrics.counter_family(
            "commands",
            "Well-formed beanstalkd commands, by `command`",
            commands.zip(counters.commands),
        );
        let errors = self.errors.counts().into_iter();
        metrics.counter_family(
            "client_errors",
            "Error replies sent to beanstalkd clients, by `reply`",
            errors.map(|(reply, count)| ([("reply", reply)], count)),
        );
    }
}

fn add_reloads(metrics: &mut Metrics, ports: &[PortMetrics], access_file: Option<&AccessFile>) {
    let mut failures: Vec<_> = ports
        .iter()
        .map(|port| ([("port", port.port)], port.reload_failed))
        .collect();
    if let Some(file) = access_file {
        failures.push(([("port", "access_file")], file.reload_error().is_some()));
    }
    metrics.gauge_family(
        "tls_reload_failed",
        "Whether the files of a `port`, or the `access_file`, are invalid, so that previous ones remain in use",
        failures,
    );
    let hash = access_file.map(AccessFile::entries_hash);
    metrics.gauge_family(
        "access_file_info",
        "Always 1. The label `hash` is equal on nodes that have loaded the same entries. Omitted without an access file",
        hash.iter().map(|hash| ([("hash", hash.as_str())], 1)),
    );
}

fn add_tls(metrics: &mut Metrics, ports: &[PortMetrics]) {
    let label = |port: &PortMetrics| ("port", port.port);
    metrics.gauge_family(
        "tls_certificate_end_seconds",
        "Earliest expiry (Unix time) of the certificates that a `port` uses",
        ports
            .iter()
            .map(|port| ([label(port)], port.certificate_expiry)),
    );
    metrics.counter_family(
        "tls_handshakes",
        "TLS handshakes, by `port` and `result`: `done` or `failed`",
        ports.iter().flat_map(|port| {
            [
                ([label(port), ("result", "done")], port.succeeded),
                ([label(port), ("result", "failed")], port.failed),
            ]
        }),
    );
}

/// Returns the resident set size of this process.
fn resident_bytes() -> Option<u64> {
    // The second field is the resident set size in pages (proc_pid_statm(5)).
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
