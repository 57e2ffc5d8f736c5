//! Reads a snapshot as a stream of parts for another node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use trellis_rpc::pb::{self, snapshot_part::Part};

use super::CHUNK_BYTES;
use crate::{
    Snapshot, SnapshotFile, blocking, fail_stop,
    raft::{RaftVote, vote_to_pb},
};

/// The number of parts that may be read before the connection has sent them.
const READ_AHEAD_PARTS: usize = 4;

/// Spawns a task that produces the manifest, waits for `resume_from`, and then produces the chunks from that position,
/// at no more than `bytes_per_second`.
///
/// The task sets `all_read` after the last chunk. It ends early if the returned receiver is dropped, and a read error
/// stops the process.
pub(crate) fn read_parts(
    vote: RaftVote,
    snapshot: Arc<dyn Snapshot>,
    resume_from: oneshot::Receiver<pb::SnapshotOffset>,
    bytes_per_second: u64,
    all_read: Arc<AtomicBool>,
) -> mpsc::Receiver<pb::SnapshotPart> {
    let (sender, receiver) = mpsc::channel(READ_AHEAD_PARTS);
    tokio::spawn(async move {
        let files = snapshot.files();
        let send = async |part| {
            let part = pb::SnapshotPart { part: Some(part) };
            sender.send(part).await.is_ok()
        };
        if !send(Part::Manifest(build_manifest(vote, &*snapshot, &files))).await {
            return;
        }
        let Ok(resume_from) = resume_from.await else {
            return;
        };
        let start = Instant::now();
        let mut bytes_sent = 0;
        let mut offset = resume_from.offset;
        for (file_index, file) in (0_u32..).zip(&files).skip(resume_from.file as usize) {
            while offset < file.len {
                let (source, name) = (snapshot.clone(), file.name.clone());
                let read = blocking(move || {
                    let data = source.read(&name, offset, CHUNK_BYTES)?;
                    let crc = crc32c::crc32c(&data);
                    Ok((data, crc))
                });
                let (data, crc) = match read.await {
                    Ok((data, crc)) if !data.is_empty() => (data, crc),
                    Ok(_) => {
                        return fail_stop(format_args!("snapshot file {} is truncated", file.name));
                    }
                    Err(error) => return fail_stop(format_args!("reading a snapshot: {error}")),
                };
                let length = data.len() as u64;
                let chunk = pb::SnapshotChunk {
                    file: file_index,
                    offset,
                    data,
                    crc,
                };
                if !send(Part::Chunk(chunk)).await {
                    return;
                }
                offset += length;
                bytes_sent += length;
                sleep_until(
                    start
                        + Duration::from_millis(
                            bytes_sent.saturating_mul(1000) / bytes_per_second.max(1),
                        ),
                )
                .await;
            }
            offset = 0;
        }
        all_read.store(true, Ordering::Relaxed);
    });
    receiver
}

fn build_manifest(
    vote: RaftVote,
    snapshot: &dyn Snapshot,
    files: &[SnapshotFile],
) -> pb::SnapshotManifest {
    let file = |file: &SnapshotFile| pb::SnapshotFile {
        name: file.name.clone(),
        len: file.len,
        crc: file.crc32c,
    };
    pb::SnapshotManifest {
        vote: Some(vote_to_pb(vote)),
        position: Some(snapshot.position().into()),
        membership: Some((&snapshot.membership()).into()),
        files: files.iter().map(file).collect(),
    }
}
