//! Sends the hellos of a starting node, and paces their rounds.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;
use trellis_rpc::{BootId, is_sender_removed};
use trellis_types::NodeId;

use super::hello::{HelloError, HelloResponse};
use crate::{
    ClusterContext,
    bootstrap::replacement,
    convert,
    peer_client::{self, CallError, describe_rpc_error},
};

/// How long a node waits for the response to a hello or bind request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The first delay between rounds of requests. It is short, so that nodes that start together
/// bootstrap quickly.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// An exponential backoff between rounds of requests.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Self {
        Self(BACKOFF_MIN)
    }

    pub(crate) async fn wait(&mut self, context: &ClusterContext) {
        // Being bound or invited ends the wait early.
        tokio::select! {
            () = sleep(self.0) => self.0 = (self.0 * 2).min(BACKOFF_MAX),
            () = context.bound_or_invited.notified() => {}
        }
    }
}

/// Sends a hello to whichever node is at `address`. `id` is the member expected there, or the
/// default ID if none is; a different node may respond.
pub(crate) async fn send_hello(
    context: &ClusterContext,
    id: NodeId,
    address: &str,
) -> Result<HelloResponse, String> {
    let cluster = context.cluster();
    let request = context.hello_request(id);
    let call = peer_client::hello(&context.peers, id, address, REQUEST_TIMEOUT, request);
    match call.await {
        Ok(reply) => {
            if let (Some(clock), Some(data_plane)) = (reply.clock, context.data_plane.get()) {
                data_plane.on_clock_report(NodeId(reply.from), clock);
            }
            if NodeId(reply.from) == id {
                context
                    .peer_identity()
                    .boot_ids()
                    .accept(id, BootId(reply.boot_id));
            }
            replacement::on_hello_reply(context, &reply, address);
            if cluster.is_none() && reply.unstarted_data_ms.is_some() {
                // That node may still yield to a sibling, so this one must not bind itself to it.
                return Err(
                    "was restored or recovered, and has not started its cluster yet".to_owned(),
                );
            }
            let response = convert::decode_hello(reply);
            if let (Some(ours), Some(theirs)) = (cluster, response.cluster)
                && ours != theirs
            {
                warn!(%ours, %theirs, node = response.name, address, "the peer belongs to another cluster");
                return Err(format!("belongs to cluster {theirs}, this node to {ours}"));
            }
            if response.from == context.id() {
                return Err("is this node, or a copy of its data directory".to_owned());
            }
            Ok(response)
        }
        Err(CallError::Failed(status)) if is_sender_removed(&status) => {
            // Node IDs are random, so a peer that has retired this ID must belong to this node's
            // cluster.
            context.stop(
                HelloError::Removed {
                    id: context.id(),
                    reported_by: address.to_owned(),
                }
                .into(),
            );
            Err(status.message().to_owned())
        }
        Err(CallError::Failed(status)) => Err(describe_rpc_error(&status)),
        Err(CallError::TimedOut) => Err("does not respond".to_owned()),
    }
}
