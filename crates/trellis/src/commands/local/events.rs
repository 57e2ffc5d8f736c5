//! The events of the supervising loop, and the task that reports when a node is ready.

use std::{io, process::ExitStatus, time::Duration};

use tokio::{sync::mpsc, time::sleep};
use trellis_cli::client::Client;

/// An input of the supervising loop. Each `usize` is a position in `LocalCluster::nodes`.
pub(super) enum ClusterEvent {
    /// The node's `/readyz` succeeded for the first time since its process started.
    Ready(usize),
    /// The node's process has exited.
    Exited(usize, io::Result<ExitStatus>),
    /// The node's restart delay has elapsed.
    Restart(usize),
    /// The result of connecting the Raft groups and applying the project file.
    SetupFinished(anyhow::Result<()>),
}

const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the admin port until the node is ready, and then sends [`ClusterEvent::Ready`]. It returns
/// early if the node exits.
pub(super) async fn poll_readiness(
    position: usize,
    port: u16,
    mut exited: tokio::sync::watch::Receiver<bool>,
    sender: mpsc::Sender<ClusterEvent>,
) {
    loop {
        let probe = tokio::task::spawn_blocking(move || {
            Client::anonymous(&format!("127.0.0.1:{port}"), Duration::from_secs(2))
                .get("/readyz")
                .is_ok_and(|response| response.status == 200)
        });
        tokio::select! {
            ready = probe => if ready.unwrap_or(false) {
                let _ = sender.send(ClusterEvent::Ready(position)).await;
                return;
            },
            () = wait_for_exit(&mut exited) => return,
        }
        tokio::select! {
            () = sleep(READY_POLL_INTERVAL) => {}
            () = wait_for_exit(&mut exited) => return,
        }
    }
}

async fn wait_for_exit(exited: &mut tokio::sync::watch::Receiver<bool>) {
    // An error means that the task that watches the process is gone, which also counts as an exit.
    let _ = exited.wait_for(|has_exited| *has_exited).await;
}
