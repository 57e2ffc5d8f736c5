//! Stops the nodes of a local cluster.

use std::time::Duration;

use rustix::process::Signal;
use tokio::{sync::mpsc, time::timeout};

use super::events::ClusterEvent;

/// How long the nodes have to exit after the second SIGTERM, and again after SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The time between the first SIGTERM, which starts a graceful shutdown, and the second, which
/// stops a node immediately. It is short, because no node remains that could take over.
const SECOND_SIGNAL_DELAY: Duration = Duration::from_millis(150);

/// Sends `signal` to every running node.
pub(super) fn signal_all(pids: &[Option<u32>], signal: Signal) {
    for pid in pids.iter().flatten() {
        let pid = i32::try_from(*pid)
            .ok()
            .and_then(rustix::process::Pid::from_raw);
        if let Some(pid) = pid {
            // The process may have just exited.
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

/// Stops all nodes, and escalates while any is running: SIGTERM for a graceful shutdown, a second
/// SIGTERM for an immediate one, and then SIGKILL.
pub(super) async fn stop_all(pids: &mut [Option<u32>], events: &mut mpsc::Receiver<ClusterEvent>) {
    let steps = [
        (Signal::TERM, SECOND_SIGNAL_DELAY),
        (Signal::TERM, STOP_TIMEOUT),
        (Signal::KILL, STOP_TIMEOUT),
    ];
    for (signal, limit) in steps {
        signal_all(pids, signal);
        let all_exited = async {
            while pids.iter().any(Option::is_some) {
                match events.recv().await {
                    Some(ClusterEvent::Exited(position, _)) => pids[position] = None,
                    Some(_) => {}
                    None => return,
                }
            }
        };
        if timeout(limit, all_exited).await.is_ok() {
            return;
        }
    }
}
