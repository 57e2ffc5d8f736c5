//! The forms in which openraft builds snapshots and passes them between the state machine and the
//! network.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use openraft::{RaftSnapshotBuilder, SnapshotMeta};
use parking_lot::Mutex;

use crate::{
    Snapshot, SnapshotReceiver,
    fail_stop::stop_on_error,
    raft::{LeaderId, RaftMembership, TypeConfig},
};

/// The snapshot data that openraft passes between the state machine and the network.
pub enum SnapshotHandle {
    /// A snapshot that was requested before the first entry was applied, and so has no data.
    Empty,
    /// A snapshot in this node's store.
    Local(Arc<dyn Snapshot>),
    /// A snapshot from the leader that has been downloaded and verified.
    Received(Box<dyn SnapshotReceiver>),
}

/// openraft's snapshot type, which combines metadata with a [`SnapshotHandle`].
pub type RaftSnapshot = openraft::Snapshot<LeaderId, RaftMembership, SnapshotHandle>;

/// Writes a snapshot of a frozen state, concurrently with `apply`.
pub struct SnapshotBuilder {
    // The mutex is never locked, and only makes the struct `Sync`. The value is `None` if no entry
    // has been applied yet.
    pub(crate) pending: Mutex<Option<PendingSnapshot>>,
}

pub(crate) type PendingSnapshot = io::Result<BoxFuture<'static, io::Result<Arc<dyn Snapshot>>>>;

impl SnapshotBuilder {
    async fn build(&mut self) -> io::Result<RaftSnapshot> {
        match self.pending.get_mut().take() {
            Some(pending) => to_raft_snapshot(pending?.await?),
            None => Ok(RaftSnapshot {
                meta: SnapshotMeta::default(),
                snapshot: SnapshotHandle::Empty,
            }),
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        self.build()
            .await
            .map_err(|error| stop_on_error("creating a snapshot", error))
    }
}

/// Wraps a snapshot for openraft. The position and membership come from the snapshot itself
/// (design 10.4).
pub(crate) fn to_raft_snapshot(snapshot: Arc<dyn Snapshot>) -> io::Result<RaftSnapshot> {
    Ok(RaftSnapshot {
        meta: SnapshotMeta {
            last_log_id: Some(snapshot.position().into()),
            last_membership: snapshot
                .membership()
                .to_stored()
                .map_err(io::Error::other)?,
        },
        snapshot: SnapshotHandle::Local(snapshot),
    })
}
