//! The interfaces to the higher layers that handle forwarded requests and backups.

use std::sync::{Arc, OnceLock};

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::sync::mpsc;
use trellis_cluster::AdminError;
use trellis_rpc::pb::{
    BackupRequest, ForwardedCaller, ForwardedChunk, ForwardedRequest, WorkerDownstream,
    WorkerUpstream,
};

/// Handles the HTTP API traffic that nodes of other groups forward to this node.
pub trait PeerApi: Send + Sync + 'static {
    /// Handles a request. Dropping the future cancels it.
    fn serve_request(&self, request: ForwardedRequest) -> BoxFuture<'static, ForwardedChunk>;

    /// Serves a worker until either direction of its stream closes.
    fn serve_forwarded_worker(
        &self,
        caller: ForwardedCaller,
        from_worker: BoxStream<'static, WorkerUpstream>,
        to_worker: mpsc::Sender<WorkerDownstream>,
    ) -> BoxFuture<'static, ()>;
}

/// The chunks of a backup, each about 1 MiB at most unless it has a large body. The last one marks
/// it as complete.
pub type BackupChunks = mpsc::Receiver<Vec<u8>>;

/// The source of backups.
pub trait Backups: Send + Sync + 'static {
    /// Starts a backup. Unless the request allows a stale one, it includes all acknowledged writes.
    /// Dropping the receiver cancels the backup.
    fn start(&self, request: BackupRequest)
    -> BoxFuture<'static, Result<BackupChunks, AdminError>>;

    /// Records the time at which a client reported that it has stored a backup.
    fn record_stored(&self);
}

/// The handlers that the higher layers have registered.
#[derive(Default)]
pub(crate) struct Forwarding {
    pub(super) api: OnceLock<Arc<dyn PeerApi>>,
    pub(super) backups: OnceLock<Arc<dyn Backups>>,
}
