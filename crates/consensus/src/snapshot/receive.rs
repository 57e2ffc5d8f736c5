//! Downloads a snapshot from the leader and installs it.
//!
//! The leader sends a manifest that lists the snapshot's files. This node replies with the file and
//! offset at which to start, and the leader then streams chunks. A separate task verifies each
//! chunk's position and checksum and writes it to the state store. When all files are complete,
//! openraft installs the snapshot, and this node replies with its vote.
//!
//! Invariants:
//! - At most one download runs at a time. It holds the lock on [`DownloadState`] until the
//!   installation has finished.
//! - An interrupted download is kept, and resumes if the next manifest describes the same snapshot.
//!   A download with corrupt data is discarded.
//! - This node confirms a snapshot to the current leader only when the entries that the snapshot
//!   covers are on this node's disk, either as the snapshot or in the log.

use std::{io, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use openraft::{Raft, SnapshotMeta, async_runtime::watch::WatchReceiver};
use tokio::{
    sync::{OwnedMutexGuard, mpsc},
    task::JoinHandle,
    time::timeout,
};
use tonic::Status;
use trellis_rpc::pb::{self, snapshot_part::Part, snapshot_reply::Reply};

use crate::{
    Membership, Position, SnapshotFile, SnapshotProgress, SnapshotReceiver, UnsupportedLevelError,
    blocking,
    committed::CommitGuard,
    fail_stop,
    raft::{
        AppliedState, RaftSnapshot, RaftVote, SnapshotHandle, StateMachine, TypeConfig,
        vote_from_pb, vote_to_pb,
    },
    status::{missing_field, stopped_status},
};

/// The number of received chunks that may wait to be written.
const QUEUED_CHUNKS_MAX: usize = 4;

type PartStream = BoxStream<'static, Result<pb::SnapshotPart, Status>>;
type RaftHandle = Raft<TypeConfig, StateMachine>;
type RaftSnapshotMeta = SnapshotMeta<crate::raft::LeaderId, crate::raft::RaftMembership>;

/// An incomplete snapshot, with the position at which its download continues.
pub(crate) struct PartialSnapshot {
    manifest: Manifest,
    receiver: Box<dyn SnapshotReceiver>,
    cursor: WriteCursor,
}

/// Holding this lock is the permission to download a snapshot.
type DownloadGuard = OwnedMutexGuard<DownloadState>;

/// The state that is kept from one snapshot download to the next.
#[derive(Default)]
pub(crate) struct DownloadState {
    /// The progress of the last download, if it was interrupted.
    partial: Option<PartialSnapshot>,
    /// The result of the last free-space check. A refusal is logged only if this holds no error
    /// yet.
    space_error: SharedSpaceError,
    progress: SharedProgress,
}

/// This node's progress in receiving snapshots, which it reports in its replies to heartbeats.
pub(crate) type SharedProgress = Arc<parking_lot::Mutex<SnapshotProgress>>;

/// The reason why the most recently offered snapshot does not fit on the disk, or `None` if it
/// fits.
pub(crate) type SharedSpaceError = Arc<parking_lot::Mutex<Option<String>>>;

impl DownloadState {
    pub(crate) fn progress(&self) -> SharedProgress {
        self.progress.clone()
    }

    pub(crate) fn space_error(&self) -> SharedSpaceError {
        self.space_error.clone()
    }
}

/// Identifies a snapshot. A download resumes only if the new manifest is equal to the old one.
#[derive(PartialEq)]
struct Manifest {
    position: Position,
    files: Vec<pb::SnapshotFile>,
}

/// The file, as an index into the manifest, and the offset at which the next chunk must start.
#[derive(Clone, Copy, Default)]
struct WriteCursor {
    file: usize,
    offset: u64,
    /// Whether [`SnapshotReceiver::begin_file`] has been called for this file.
    file_opened: bool,
}

/// Downloads and installs one snapshot, and returns the stream of replies. See
/// [`RaftInbound::snapshot`].
///
/// [`RaftInbound::snapshot`]: crate::RaftInbound::snapshot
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

/// The two phases of a download. Each produces one reply.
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

/// A download whose manifest has been accepted.
struct SnapshotDownload {
    raft: RaftHandle,
    applied: Arc<AppliedState>,
    vote: RaftVote,
    meta: RaftSnapshotMeta,
    parts: PartStream,
    stall_timeout: Duration,
    progress: ProgressGuard,
    chunks: mpsc::Sender<pb::SnapshotChunk>,
    /// The task that runs [`write_chunks`].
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

/// Reads and checks the manifest, and starts the writer task. Returns the first reply, and the next
/// step if there is one.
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
    // Rejecting a deposed leader now saves the whole transfer. openraft checks the vote again
    // before it installs the snapshot.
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
                // Log only the first refusal, because the leader retries about twice a second.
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
    let progress = ProgressGuard::new(download_guard.progress(), &snapshot.manifest.files, cursor);
    let writer = tokio::spawn(write_chunks(snapshot, incoming, download_guard));
    let download = SnapshotDownload {
        raft,
        applied,
        vote,
        meta,
        parts,
        stall_timeout,
        progress,
        chunks,
        writer,
    };
    Ok((
        Reply::Start(resume_from),
        Some(DownloadStep::Receive(Box::new(download))),
    ))
}

impl SnapshotDownload {
    /// Passes the chunks to the writer task, installs the snapshot, and returns this node's vote.
    async fn run(mut self) -> Result<pb::Vote, Status> {
        let mut stream_error = None;
        loop {
            match next_part(&mut self.parts, self.stall_timeout).await {
                Ok(Some(Part::Chunk(chunk))) => {
                    self.progress.add(chunk.data.len() as u64);
                    // The send fails if the writer has exited. Its result, below, gives the reason.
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
        self.progress.0.lock().is_installing = stream_error.is_none();
        let written = self
            .writer
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        let (receiver, _download_guard) = match (written, stream_error) {
            (Ok(written), _) => written,
            // The stream's error is the cause. The writer only noticed that the chunks ended early,
            // and has saved its progress.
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
        let snapshot = RaftSnapshot {
            meta: self.meta,
            snapshot: SnapshotHandle::Received(receiver),
        };
        let response = self.raft.install_full_snapshot(self.vote, snapshot).await;
        Ok(vote_to_pb(response.map_err(stopped_status)?.vote))
    }
}

/// Publishes the progress of one download until the guard is dropped. The progress is thus cleared
/// even if the leader cancels the transfer.
struct ProgressGuard(SharedProgress);

impl ProgressGuard {
    fn new(shared: SharedProgress, files: &[pb::SnapshotFile], start: WriteCursor) -> Self {
        let lengths = || files.iter().map(|file| file.len);
        let mut progress = shared.lock();
        progress.total_bytes = lengths().sum();
        progress.copied_bytes = lengths().take(start.file).sum::<u64>() + start.offset;
        drop(progress);
        Self(shared)
    }

    fn add(&self, bytes: u64) {
        let mut progress = self.0.lock();
        progress.received_bytes += bytes;
        progress.copied_bytes += bytes;
    }
}

impl Drop for ProgressGuard {
    fn drop(&mut self) {
        let mut progress = self.0.lock();
        progress.is_installing = false;
        progress.total_bytes = 0;
        progress.copied_bytes = 0;
    }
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

/// Verifies the chunks and writes them on a blocking thread. If they end early, the progress is
/// saved for the next download. After any other error it is discarded.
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

/// Converts an error from storing a snapshot into a status. Invalid data and a full disk only fail
/// the transfer. Any other error is a disk failure, which stops the process.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_includes_a_resumed_part_and_ends_with_the_download() {
        let files = [100, 400].map(|len| pb::SnapshotFile {
            len,
            ..pb::SnapshotFile::default()
        });
        let start = WriteCursor {
            file: 1,
            offset: 15,
            file_opened: true,
        };
        let shared = SharedProgress::default();
        let read = || {
            let progress = *shared.lock();
            [
                progress.copied_bytes,
                progress.total_bytes,
                progress.received_bytes,
            ]
        };
        let guard = ProgressGuard::new(shared.clone(), &files, start);
        guard.add(5);
        assert_eq!(read(), [120, 500, 5]);
        drop(guard);
        assert_eq!(read(), [0, 0, 5]);
    }
}
