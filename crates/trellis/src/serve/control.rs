//! Drains, stops or rebuilds a running node, in response to a signal, a fatal error or a request to
//! the admin port.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use tokio::{
    sync::{Mutex, Notify, watch},
    time::timeout,
};
use trellis_api::assessment::WarningKind;
use trellis_http::AdminActions;
use trellis_node::{Node, cluster::FatalError};
use trellis_push::Push;
use trellis_rpc::Network;
use trellis_service::wait_for_sessions;
use trellis_store::{Quarantine, rebuild, rebuild_at_next_start};
use trellis_types::manual_link;

use super::{
    open::{NO_PEERS_ERROR, has_configured_peers},
    removed,
    signals::{SignalAction, Signals},
    storage,
    systemd::SystemdNotifier,
};
use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
    recovery::{
        advice::{forced_rebuild, undo_rebuild},
        peers,
        rebuild_guard::{reject_only_copy, verify_other_copies},
        verification::{STILL_VERIFYING, Verification},
    },
};

/// Handles signals until the node has shut down, fails, or must exit for a rebuild.
pub(super) async fn run_until_stopped(
    node: &Node,
    control: &Arc<NodeControl>,
    signals: &mut Signals,
    systemd: &SystemdNotifier,
) -> Result<(), Failure> {
    let (drained, mut is_drained) = watch::channel(false);
    let mut draining = false;
    loop {
        tokio::select! {
            action = signals.next() => match action {
                SignalAction::RefusePuts => {
                    tracing::info!("refusing puts from this node's clients from now on");
                    node.drain_puts(true);
                }
                SignalAction::Stop if draining => {
                    tracing::info!("received a second signal; stopping immediately");
                    // Otherwise the closing sockets would release the reservations of workers that
                    // are still running.
                    node.data_plane().block_clients(Some("this node is shutting down"));
                    return Ok(());
                }
                SignalAction::Stop => {
                    tracing::info!("shutting down gracefully; a second signal stops the node immediately");
                    draining = true;
                    systemd.extend_stop_timeout(control.drain_timeout + AFTER_DRAIN_MAX);
                    let (control, drained) = (Arc::clone(control), drained.clone());
                    tokio::spawn(async move {
                        control.shut_down().await;
                        drained.send_replace(true);
                    });
                }
            },
            fatal = node.cluster().stopped() => {
                return if fatal.is_removal() && control.settings.rejoin {
                    removed::rejoin(node, &control.settings, &fatal, signals).await
                } else {
                    Err(fatal_failure(&fatal))
                };
            }
            () = control.rebuild_requested.notified() => {
                // Let the admin port send its response before the process exits.
                tokio::time::sleep(REBUILD_EXIT_DELAY).await;
                node.cluster().stop().await;
                let reason = "rebuilding: restart this node to rejoin as a new member";
                return Err(Failure::new(Exit::Temporary, reason));
            }
            _ = is_drained.wait_for(|drained| *drained) => {
                node.cluster().stop().await;
                return Ok(());
            }
        }
    }
}

/// The time between scheduling a rebuild and stopping the node, in which the admin port can
/// respond.
const REBUILD_EXIT_DELAY: Duration = Duration::from_millis(300);

/// How long one request for a rebuild waits for the scrubs of the other nodes. They continue after
/// it is refused.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(50);

/// How long a drain waits for the WebSocket sessions of workers to close.
const WEBSOCKET_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node may take to exit after `drain_timeout_s`. The stop timeouts in the shipped
/// deployment files allow for this.
const AFTER_DRAIN_MAX: Duration = Duration::from_secs(15);

/// Drains or rebuilds the node, in response to a signal or a request to the admin port.
#[derive(Clone)]
pub(super) struct NodeControl {
    pub(super) node_slot: Arc<OnceLock<Node>>,
    pub(super) push: Arc<OnceLock<Push>>,
    pub(super) drain_timeout: Duration,
    pub(super) settings: Arc<Settings>,
    /// The reason for the quarantine, while it prevents opening the data directory.
    pub(super) quarantine: watch::Receiver<Option<String>>,
    /// Reaches the peers even while there is no node.
    pub(super) network: Arc<dyn Network>,
    pub(super) verification: Arc<Mutex<Verification>>,
    /// Notified when a rebuild has been scheduled for the next start, so that the process exits.
    pub(super) rebuild_requested: Arc<Notify>,
}

impl NodeControl {
    /// Lets clients finish their work, then closes the remaining connections.
    async fn shut_down(&self) {
        let Some(node) = self.node_slot.get() else {
            return;
        };
        tokio::join!(
            self.finish_webhooks(),
            node.cluster().finish_work(self.drain_timeout)
        );
        self.close(node).await;
    }

    /// Finishes the webhook deliveries in flight, then closes all connections without waiting for
    /// running jobs.
    async fn drain_now(&self) {
        let Some(node) = self.node_slot.get() else {
            return;
        };
        self.finish_webhooks().await;
        self.close(node).await;
    }

    async fn finish_webhooks(&self) {
        if let Some(push) = self.push.get() {
            push.shutdown(self.drain_timeout / 2).await;
        }
    }

    async fn close(&self, node: &Node) {
        if timeout(self.drain_timeout, node.cluster().drain())
            .await
            .is_err()
        {
            tracing::warn!(limit = ?self.drain_timeout, "the drain timed out");
        }
        wait_for_sessions(WEBSOCKET_CLOSE_TIMEOUT).await;
    }

    /// Has the other voters verify their data. Returns a note for the operator, or the refusal.
    async fn verify_source(&self) -> Result<String, String> {
        let dir = &self.settings.data_dir;
        let waited = self.verification.lock().await.resume(Instant::now());
        let configured = peers::configured(&self.settings);
        let verifying = verify_other_copies(dir, configured, Arc::clone(&self.network), waited);
        match timeout(VERIFY_TIMEOUT, verifying).await {
            Ok(verdict) => {
                *self.verification.lock().await = Verification::default();
                verdict
            }
            Err(_) => Err(format!(
                "{STILL_VERIFYING}; repeat the request at once, or stop this node and run `{}`",
                forced_rebuild(dir)
            )),
        }
    }

    /// Returns why the running node needs a rebuild: it is quarantined, or has found damage.
    fn rebuild_reason(&self) -> Option<String> {
        let status = self.node_slot.get()?.cluster().status();
        let mut warnings = status.assessment.warnings.into_iter();
        let damage = warnings
            .find(|warning| warning.is(WarningKind::DataDamaged) && warning.node == status.name);
        status.quarantined.or(damage.map(|warning| warning.cause))
    }

    /// Whether the cluster keeps its majority while the running node is rebuilt.
    async fn may_stop(&self) -> bool {
        let Some(node) = self.node_slot.get() else {
            return true;
        };
        let status = node.cluster().status();
        if status.quarantined.is_some() {
            return true;
        }
        let voters = node.cluster().assess().await.voters;
        !voters.is_empty()
            && voters
                .iter()
                .all(|voter| voter.name != status.name || voter.may_stop)
    }

    /// Rebuilds a quarantined or damaged node, and returns a message for the operator.
    ///
    /// If storage is not open, the data is moved at once. Otherwise the rebuild is scheduled for
    /// the next start, and the process exits.
    async fn start_rebuild(&self) -> Result<String, String> {
        if !has_configured_peers(&self.settings) {
            return Err(NO_PEERS_ERROR.to_owned());
        }
        let dir = self.settings.data_dir.clone();
        reject_only_copy(&dir)?;
        if self.quarantine.borrow().is_some() {
            let note = self.verify_source().await?;
            // A repeated request may have rebuilt the node during the verification.
            if matches!(Quarantine::read(&dir), Ok(None)) {
                return Err("this node is no longer quarantined".to_owned());
            }
            let moved = tokio::task::spawn_blocking(move || rebuild(&dir)).await;
            let evidence = moved
                .map_err(|error| error.to_string())?
                .map_err(|error| storage::open_failure(error).message)?;
            return Ok(format!(
                "{note}; this node is rejoining as a new member; moved the data to {}; {}",
                evidence.display(),
                undo_rebuild()
            ));
        }
        let Some(reason) = self.rebuild_reason() else {
            return Err(format!(
                "this node is not quarantined; to rebuild it anyway, stop it and run `trellis rebuild --data-dir {}`",
                dir.display()
            ));
        };
        let note = self.verify_source().await?;
        if !self.may_stop().await {
            return Err(format!(
                "no majority counts without this node ({}); to rebuild it anyway, stop it and run `{}`",
                manual_link("docs/operations/troubleshooting.md#damaged-data"),
                forced_rebuild(&dir)
            ));
        }
        let scheduled =
            tokio::task::spawn_blocking(move || rebuild_at_next_start(&dir, &reason)).await;
        let evidence = scheduled
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())?;
        self.rebuild_requested.notify_one();
        Ok(format!(
            "{note}; this process is exiting; when its supervisor restarts it, it joins as a new member and moves its \
             data to {}; {}",
            evidence.display(),
            undo_rebuild()
        ))
    }
}

impl AdminActions for NodeControl {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let control = self.clone();
        Box::pin(async move { control.drain_now().await })
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        let control = self.clone();
        Box::pin(async move { control.start_rebuild().await })
    }
}

/// Converts an error that stopped a running node to a message and an exit code.
fn fatal_failure(error: &FatalError) -> Failure {
    let exit = match error {
        FatalError::Hello(_) | FatalError::FeatureLevel(_) => Exit::Incompatible,
        FatalError::Unbound => Exit::Temporary,
        FatalError::Failed(_) => Exit::Defect,
    };
    Failure::new(exit, error.to_string())
}
