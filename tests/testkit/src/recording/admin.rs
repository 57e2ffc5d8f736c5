//! Samples the applied index, cluster time, digest and readiness of each node through its admin
//! port.

use std::{io, net::SocketAddr, thread, time::Duration};

use trellis_checker::history::Record;
use trellis_types::Timestamp;

use super::{RealEnvironment, RunContext};
use crate::poll_until;

/// The pause between two status requests to a node.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The fields of `/v1/status` that the history records.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeStatus {
    pub(super) applied: u64,
    pub(super) time_ms: Option<u64>,
    pub(super) digest: Option<String>,
    /// The log index at which `digest` was computed.
    pub(super) digest_at: Option<u64>,
    pub(super) ready: Option<bool>,
    pub(super) leads: Option<bool>,
}

/// Requests `/v1/status` once.
pub(super) fn read_status(address: SocketAddr) -> io::Result<NodeStatus> {
    let response = crate::admin::http_request(address, "GET", "/v1/status", "", STATUS_TIMEOUT)?;
    let status: serde_json::Value = serde_json::from_str(&response.body)?;
    Ok(NodeStatus {
        applied: status["applied"].as_u64().unwrap_or_default(),
        time_ms: status["time_ms"].as_u64(),
        digest: status["digest"]["value"].as_str().map(str::to_owned),
        digest_at: status["digest"]["index"].as_u64(),
        ready: status["ready"].as_bool(),
        leads: status["role"].as_str().map(|role| role == "leader"),
    })
}

/// Retries [`read_status`] until it succeeds or `timeout` has passed.
pub(super) fn wait_for_status(
    address: SocketAddr,
    timeout: Duration,
) -> Result<NodeStatus, String> {
    poll_until(timeout, POLL_INTERVAL, || read_status(address))
        .map_err(|error| format!("{address}: {error}"))
}

/// Records the node's status periodically until the run stops. Returns at once if the node has no
/// admin port.
pub(super) fn sample_status(shared: &RunContext<RealEnvironment>, node: usize) {
    let Some(admin) = shared.environment.nodes[node].admin else {
        return;
    };
    while !shared.is_stopped() {
        let status = read_status(admin);
        let is_ready = status
            .as_ref()
            .is_ok_and(|status| status.ready == Some(true));
        shared.set_ready(node, is_ready);
        if let Ok(status) = status {
            shared.recorder.write(&Record::Sample {
                t: shared.now(),
                node: shared.nodes[node].clone(),
                applied: status.applied,
                now: status.time_ms.map(Timestamp),
                digest: status.digest,
                digest_at: status.digest_at,
                ready: status.ready,
                leads: status.leads,
            });
        }
        thread::sleep(POLL_INTERVAL);
    }
}
