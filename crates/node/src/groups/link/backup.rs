//! Relays backups between groups, so that one admin port serves the backups of all groups. The
//! routing table has only peer addresses, and the other groups' admin ports may listen on loopback.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};
use trellis_cluster::AdminError;
use trellis_rpc::{
    ChannelKind, PeerChannel,
    pb::{self, link_client::LinkClient},
};
use trellis_types::GroupId;

use super::{forward::is_unsupported, group_client::GroupClient, peer_api::Backups};
use crate::groups::Groups;

/// The maximum number of bytes in one gRPC message.
const CHUNK_BYTES: usize = 256 * 1024;

/// How long a node may take to start a backup. It first applies all acknowledged writes.
const START_TIMEOUT: Duration = Duration::from_secs(20);

impl Groups {
    /// Registers the source of the backups that other groups request.
    pub fn set_backups(&self, backups: Arc<dyn Backups>) {
        // This is called only once, when the node starts.
        let _ = self.forwarding.backups.set(backups);
    }

    /// Starts a backup of another group. If the stream ends early, the backup lacks its trailer.
    pub async fn backup_of(
        &self,
        group: GroupId,
        request: pb::BackupRequest,
    ) -> Result<BoxStream<'static, Bytes>, AdminError> {
        let start = |mut client: LinkClient<PeerChannel>| {
            let request = request.clone();
            async move { client.backup(request).await }
        };
        let chunks = self.on_any_node(group, start).await?.into_inner();
        let chunks = chunks.scan((), |(), chunk| ready(chunk.ok().map(|chunk| chunk.data)));
        Ok(chunks.boxed())
    }

    /// Tells another group that a client has stored its backup.
    pub async fn record_backup_of(&self, group: GroupId) -> Result<(), AdminError> {
        let record = |mut client: LinkClient<PeerChannel>| async move {
            client.backup_stored(pb::BackupStoredRequest {}).await
        };
        self.on_any_node(group, record).await.map(drop)
    }

    /// Makes a call to the nodes of a group in turn, until one succeeds.
    async fn on_any_node<T, F: Future<Output = Result<T, Status>>>(
        &self,
        number: GroupId,
        call: impl Fn(LinkClient<PeerChannel>) -> F,
    ) -> Result<T, AdminError> {
        let entry = self
            .routing()
            .and_then(|(_, table)| table.group(number).cloned());
        let Some(entry) = entry.filter(|entry| !entry.addresses.is_empty()) else {
            return Err(AdminError::permanent(format!(
                "shard {number} does not exist"
            )));
        };
        let mut errors = Vec::new();
        // The order is stable, so that the node that served a backup also receives the report that
        // the backup was stored.
        for address in GroupClient::stable_addresses(self.context.id(), &entry) {
            // A separate connection keeps the backup from delaying forwarded requests.
            let peers = &self.context.peers;
            let result =
                match GroupClient::dedicated(peers, Some(number), address, ChannelKind::Clients) {
                    Ok(client) => timeout(START_TIMEOUT, call(client)).await,
                    Err(status) => Ok(Err(status)),
                };
            let cause = match result {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(status)) if is_unsupported(&status) => {
                    "its release cannot relay backups; upgrade it, or back up that shard separately"
                        .to_owned()
                }
                Ok(Err(status)) if status.code() == Code::Unknown => "no response".to_owned(),
                Ok(Err(status)) => status.message().to_owned(),
                Err(_) => "no response".to_owned(),
            };
            errors.push(format!("{address}: {cause}"));
        }
        Err(AdminError::retryable(errors.join("; ")))
    }
}

/// Returns the source of this node's backups.
pub(super) fn source(groups: &Groups) -> Result<&Arc<dyn Backups>, Status> {
    let backups = groups.forwarding.backups.get();
    backups.ok_or_else(|| Status::unavailable("this node is starting"))
}

/// Serves the `Backup` call.
pub(super) async fn serve_backup(
    groups: &Groups,
    request: pb::BackupRequest,
) -> Result<BoxStream<'static, Result<pb::BackupChunk, Status>>, Status> {
    let blocks = source(groups)?.start(request).await;
    let blocks = blocks.map_err(|error| Status::unavailable(error.reason))?;
    let chunks = ReceiverStream::new(blocks).flat_map(|block| {
        let block = Bytes::from(block);
        stream::iter((0..block.len()).step_by(CHUNK_BYTES).map(move |start| {
            let data = block.slice(start..block.len().min(start + CHUNK_BYTES));
            Ok(pb::BackupChunk { data })
        }))
    });
    Ok(chunks.boxed())
}
