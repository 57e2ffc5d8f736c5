use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream, stream::BoxStream};
use openraft::{Raft, SnapshotMeta, async_runtime::watch::WatchReceiver};
use tokio::{
    sync::{OwnedMutexGuard, mpsc},
    task::JoinHandle,
    time::timeout,
};
use tonic::Status;
use trellis_rpc::pb::{self, snapshot_part::Part, snapshot_reply::Reply};

use crate::{
    Membership, Position, SnapshotFile, SnapshotReceiver, UnsupportedLevelError, blocking,
    committed::CommitGuard,
    fail_stop,
    inbound::{missing_field, stopped_status},
    raft::{
        AppliedState, RaftSnapshot, RaftVote, SnapshotHandle, StateMachine, TypeConfig,
        vote_from_pb, vote_to_pb,
    },
};

/// Chunks that wait for the disk.
const QUEUED_CHUNKS_MAX: usize = 4;

type PartStream = BoxStream<'static, Result<pb::SnapshotPart, Status>>;
type RaftHandle = Raft<TypeConfig, StateMachine>;
type RaftSnapshotMeta =
    SnapshotMeta<crate::raft::LeaderId, trellis_types::NodeId, crate::raft::MemberInfo>;

/// What a transfer had brought when it broke.
pub(crate) struct PartialSnapshot {
    manifest: Manifest,
    receiver: Box<dyn SnapshotReceiver>,
    cursor: WriteCursor,
}

/// What earlier transfers have left; holding it is the right to receive.
type DownloadGuard = OwnedMutexGuard<DownloadState>;

/// See [`Slot`].
#[derive(Default)]
pub(crate) struct DownloadState {
    partial: Option<PartialSnapshot>,
    /// Why the last one had no room, as it was last logged.
    space_error: SharedSpaceError,
}

/// Why the last snapshot that came was not taken in for want of room; `None` if it was.
pub(crate) type SharedSpaceError = Arc<parking_lot::Mutex<Option<String>>>;

impl DownloadState {
    pub(crate) fn space_error(&self) -> SharedSpaceError {
        self.space_error.clone()
    }
}

/// What tells one snapshot from another.
#[derive(PartialEq)]
struct Manifest {
    position: Position,
    files: Vec<pb::SnapshotFile>,
}

/// How far the files are written.
#[derive(Clone, Copy, Default)]
struct WriteCursor {
    file: usize,
    offset: u64,
    /// Whether the receiver knows of the file.
    file_opened: bool,
}

/// Takes in one snapshot: manifest, chunks, installation. See [`Front::snapshot`].
///
/// [`Front::snapshot`]: crate::Front::snapshot
pub(crate) fn receive(
    commit_guard: CommitGuard,
    applied: Arc<AppliedState>,
    download_guard: DownloadGuard,
    parts: PartStream,
    stall_timeout: Duration,
) -> BoxStream<'static, Result<pb::SnapshotReply, Status>> {
    let step = DownloadStep::Start {
        commit_guard,
        applied,
        download_guard,
        parts,
        stall_timeout,
    };
    stream::unfold(Some(step), |step| async {
        match step?.run().await {
            Ok((reply, next)) => Some((Ok(pb::SnapshotReply { reply: Some(reply) }), next)),
            Err(status) => Some((Err(status), None)),
        }
    })
    .boxed()
}

enum DownloadStep {
    Start {
        commit_guard: CommitGuard,
        applied: Arc<AppliedState>,
        download_guard: DownloadGuard,
        parts: PartStream,
        stall_timeout: Duration,
    },
    Receive(Box<SnapshotDownload>),
}

/// A transfer under way.
struct SnapshotDownload {
    raft: RaftHandle,
    applied: Arc<AppliedState>,
    vote: RaftVote,
    meta: RaftSnapshotMeta,
    parts: PartStream,
    stall_timeout: Duration,
    chunks: mpsc::Sender<pb::SnapshotChunk>,
    writer: JoinHandle<io::Result<(Box<dyn SnapshotReceiver>, DownloadGuard)>>,
}

impl DownloadStep {
    async fn run(self) -> Result<(Reply, Option<Self>), Status> {
        match self {
            Self::Start {
                commit_guard,
                applied,
                download_guard,
                parts,
                stall_timeout,
            } => start_download(commit_guard, applied, download_guard, parts, stall_timeout).await,
            Self::Receive(download) => Ok((Reply::Vote(download.run().await?), None)),
        }
    }
}

async fn start_download(
    commit_guard: CommitGuard,
    applied: Arc<AppliedState>,
    mut download_guard: DownloadGuard,
    mut parts: PartStream,
    stall_timeout: Duration,
) -> Result<(Reply, Option<DownloadStep>), Status> {
    let Some(Part::Manifest(manifest)) = next_part(&mut parts, stall_timeout).await? else {
        return Err(Status::invalid_argument(
            "a snapshot must start with its manifest",
        ));
    };
    let (raft, store) = (commit_guard.raft.clone(), commit_guard.store.clone());
    let vote = vote_from_pb(manifest.vote.ok_or_else(|| missing_field("vote"))?);
    // Spares a former leader and this disk the whole transfer; openraft looks again at its end.
    let local_vote = raft.server_metrics().borrow_watched().vote;
    if vote < local_vote {
        return Ok((Reply::Vote(vote_to_pb(local_vote)), None));
    }
    let position = Position::from(manifest.position.ok_or_else(|| missing_field("position"))?);
    commit_guard
        .check(vote, std::iter::once(position.into()))
        .await?;
    let membership = Membership::from(
        manifest
            .membership
            .ok_or_else(|| missing_field("membership"))?,
    );
    let meta = SnapshotMeta {
        last_log_id: Some(position.into()),
        last_membership: membership.to_stored().map_err(Status::invalid_argument)?,
    };
    let manifest = Manifest {
        position,
        files: manifest.files,
    };

    let (receiver, cursor) = match download_guard.partial.take() {
        Some(partial) if partial.manifest == manifest => (partial.receiver, partial.cursor),
        _ => {
            let bytes = manifest.files.iter().map(|file| file.len).sum();
            let store_clone = store.clone();
            let space_check = blocking(move || Ok(store_clone.snapshot_space_error(bytes)));
            let reason = space_check.await.map_err(storage_error_status)?;
            let previous_error =
                std::mem::replace(&mut *download_guard.space_error.lock(), reason.clone());
            if let Some(reason) = reason {
                // The leader tries twice a second.
                if previous_error.is_none() {
                    tracing::warn!(
                        why = reason,
                        "cannot accept a snapshot of the cluster's state"
                    );
                }
                return Err(Status::resource_exhausted(reason));
            }
            let receiver = blocking(move || store.receive_snapshot())
                .await
                .map_err(storage_error_status)?;
            (receiver, WriteCursor::default())
        }
    };
    tracing::info!(%position, from_file = cursor.file, from_offset = cursor.offset, "receiving a snapshot");
    let resume_from = pb::SnapshotOffset {
        file: u32::try_from(cursor.file).unwrap_or(u32::MAX),
        offset: cursor.offset,
    };
    let (chunks, incoming) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let snapshot = PartialSnapshot {
        manifest,
        receiver,
        cursor,
    };
    let writer = tokio::spawn(write_chunks(snapshot, incoming, download_guard));
    let download = SnapshotDownload {
        raft,
        applied,
        vote,
        meta,
        parts,
        stall_timeout,
        chunks,
        writer,
    };
    Ok((
        Reply::Start(resume_from),
        Some(DownloadStep::Receive(Box::new(download))),
    ))
}

impl SnapshotDownload {
    async fn run(mut self) -> Result<pb::Vote, Status> {
        let mut stream_error = None;
        loop {
            match next_part(&mut self.parts, self.stall_timeout).await {
                Ok(Some(Part::Chunk(chunk))) => {
                    // A writer that is gone has the reason.
                    if self.chunks.send(chunk).await.is_err() {
                        break;
                    }
                }
                Ok(Some(Part::Manifest(_))) => {
                    return Err(Status::invalid_argument("duplicate manifest"));
                }
                Ok(None) => break,
                Err(status) => {
                    stream_error = Some(status);
                    break;
                }
            }
        }
        drop(self.chunks);
        let written = self
            .writer
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        let (receiver, _download_guard) = match (written, stream_error) {
            (Ok(written), _) => written,
            // The writer has kept what it got.
            (Err(error), Some(stream_error)) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(stream_error);
            }
            (Err(error), _) => {
                if let Some(level_error) = UnsupportedLevelError::from_io_error(&error) {
                    self.applied
                        .unsupported_level
                        .send_replace(Some(level_error));
                    return Err(Status::failed_precondition(error.to_string()));
                }
                return Err(storage_error_status(error));
            }
        };
        let last_index = self.meta.last_log_id.map_or(0, |last| last.index);
        let installed = Arc::new(AtomicBool::new(false));
        let snapshot = RaftSnapshot {
            meta: self.meta,
            snapshot: SnapshotHandle::Received {
                snapshot: receiver,
                installed: Arc::clone(&installed),
            },
        };
        let response = self.raft.install_full_snapshot(self.vote, snapshot).await;
        let response = response.map_err(stopped_status)?;
        if !installed.load(Ordering::Acquire) && response.vote <= self.vote {
            wait_until_flushed(&self.raft, last_index, self.stall_timeout).await?;
        }
        Ok(vote_to_pb(response.vote))
    }
}

/// Waits until this node's log is on its disk up to `index`, which it has committed.
///
/// The leader takes the answer to a snapshot for "all that on disk". A follower whose disk hangs has
/// committed what it was sent, has none of it there yet, and needs no snapshot of it.
async fn wait_until_flushed(raft: &RaftHandle, index: u64, limit: Duration) -> Result<(), Status> {
    let mut progress = raft.watch_log_progress();
    // Nothing was written since the start: then all of the log is on disk.
    let flushed = progress.wait_until(|point| {
        let last = point.as_ref().and_then(|point| point.last_log_id);
        last.is_none_or(|last| last.index >= index)
    });
    let timed_out = |_| Status::unavailable("the snapshot has not been written to disk yet");
    timeout(limit, flushed)
        .await
        .map_err(timed_out)?
        .map_err(|_| Status::unavailable("this node is stopping"))?;
    Ok(())
}

async fn next_part(
    parts: &mut PartStream,
    stall_timeout: Duration,
) -> Result<Option<Part>, Status> {
    let part = timeout(stall_timeout, parts.next())
        .await
        .map_err(|_| Status::deadline_exceeded("the snapshot transfer has stalled"))?;
    Ok(part.transpose()?.and_then(|part| part.part))
}

/// Writes the chunks where blocking is allowed. If they end too early what has come is kept for the
/// next try; what came damaged is not.
async fn write_chunks(
    partial: PartialSnapshot,
    mut chunks: mpsc::Receiver<pb::SnapshotChunk>,
    mut download_guard: DownloadGuard,
) -> io::Result<(Box<dyn SnapshotReceiver>, DownloadGuard)> {
    let PartialSnapshot {
        manifest,
        mut receiver,
        mut cursor,
    } = partial;
    while let Some(file) = manifest.files.get(cursor.file) {
        if !cursor.file_opened {
            let (name, len, crc32c) = (file.name.clone(), file.len, file.crc);
            receiver = blocking(move || {
                receiver.begin_file(&SnapshotFile { name, len, crc32c })?;
                Ok(receiver)
            })
            .await?;
            cursor.file_opened = true;
        }
        while cursor.offset < file.len {
            let Some(chunk) = chunks.recv().await else {
                download_guard.partial = Some(PartialSnapshot {
                    manifest,
                    receiver,
                    cursor,
                });
                return Err(invalid_data("the transfer ended early"));
            };
            if (chunk.file as usize, chunk.offset) != (cursor.file, cursor.offset) {
                return Err(invalid_data("a chunk is missing"));
            }
            if chunk.data.is_empty() || chunk.data.len() as u64 > file.len - cursor.offset {
                return Err(invalid_data("a file's length differs from the manifest"));
            }
            cursor.offset += chunk.data.len() as u64;
            receiver = blocking(move || {
                if crc32c::crc32c(&chunk.data) != chunk.crc {
                    return Err(invalid_data("a chunk has an invalid checksum"));
                }
                receiver.write(&chunk.data)?;
                Ok(receiver)
            })
            .await?;
        }
        cursor = WriteCursor {
            file: cursor.file + 1,
            ..WriteCursor::default()
        };
    }
    let receiver = blocking(move || {
        receiver.finish()?;
        Ok(receiver)
    })
    .await?;
    Ok((receiver, download_guard))
}

fn invalid_data(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Bad data is the sender's fault, and a disk that has become full is full; every other error is a
/// failed disk.
fn storage_error_status(error: io::Error) -> Status {
    if error.kind() == io::ErrorKind::InvalidData {
        tracing::warn!(%error, "snapshot rejected");
        return Status::data_loss(error.to_string());
    }
    if error.kind() == io::ErrorKind::StorageFull {
        tracing::warn!(%error, "not enough disk space for a snapshot");
        return Status::resource_exhausted(error.to_string());
    }
    fail_stop(format_args!("receiving a snapshot: {error}"));
    Status::internal(error.to_string())
}
