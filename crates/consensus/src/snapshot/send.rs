//! Reads a snapshot as a stream of parts for another node.
//!
//! A file that was damaged before the snapshot was built matches the manifest, and would replace
//! the receiver's intact copy. The sender therefore verifies the snapshot once the receiver has
//! accepted it. That can take longer than the receiver waits for a chunk, and a repeated transfer
//! may use a newer snapshot, which must be verified again. So the sender keeps the transfer alive
//! with chunks of one byte, because receivers refuse empty ones.
//!
//! Invariant: the last byte is sent only after the verification has succeeded.

use std::{
    io::ErrorKind,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};
use trellis_rpc::pb::{self, snapshot_part::Part};

use super::CHUNK_BYTES;
use crate::{
    ConsensusSettings, Snapshot, SnapshotFile, blocking, fail_stop,
    raft::{RaftVote, vote_to_pb},
};

/// The number of parts that may be read before the connection has sent them.
const READ_AHEAD_PARTS: usize = 4;

/// Spawns a task that produces the manifest, waits for `resume_from`, and then produces the chunks
/// from that position, at no more than the configured rate.
///
/// The task sets `all_read` after the last chunk. It ends early if the returned receiver is
/// dropped, or if the snapshot is damaged, which the store reports. Any other read error stops the
/// process. The task adds one to `verifications` for as long as it verifies the snapshot.
pub(crate) fn read_parts(
    vote: RaftVote,
    snapshot: Arc<dyn Snapshot>,
    resume_from: oneshot::Receiver<pb::SnapshotOffset>,
    settings: ConsensusSettings,
    all_read: Arc<AtomicBool>,
    verifications: Arc<AtomicUsize>,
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
        let source = snapshot.clone();
        let mut verification = pin!(blocking(move || {
            verifications.fetch_add(1, Ordering::Relaxed);
            let result = source.verify();
            verifications.fetch_sub(1, Ordering::Relaxed);
            result
        }));
        let mut is_verified = false;
        let keepalive_interval = settings.snapshot_stall_timeout / 3;
        let last_file = files.iter().rposition(|file| file.len > 0);
        let bytes_per_second = settings.snapshot_bytes_per_second;
        let mut start = Instant::now();
        let mut bytes_sent = 0;
        let mut offset = resume_from.offset;
        for (file_index, file) in (0_u32..).zip(&files).skip(resume_from.file as usize) {
            while offset < file.len {
                if !is_verified {
                    let is_last_byte =
                        Some(file_index as usize) == last_file && offset + 1 == file.len;
                    match timeout(keepalive_interval, &mut verification).await {
                        Ok(Ok(())) => is_verified = true,
                        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => return,
                        Ok(Err(error)) => {
                            return fail_stop(format_args!("verifying a snapshot: {error}"));
                        }
                        Err(_) if is_last_byte => continue,
                        Err(_) => {}
                    }
                    // The wait must not count toward the rate limit.
                    start = Instant::now();
                }
                let chunk_bytes = if is_verified { CHUNK_BYTES } else { 1 };
                let (source, name) = (snapshot.clone(), file.name.clone());
                let read = blocking(move || {
                    let data = source.read(&name, offset, chunk_bytes)?;
                    let crc = crc32c::crc32c(&data);
                    Ok((data, crc))
                });
                let (data, crc) = match read.await {
                    Ok((data, crc)) if !data.is_empty() => (data, crc),
                    Ok(_) => {
                        return fail_stop(format_args!("snapshot file {} is truncated", file.name));
                    }
                    Err(error) if error.kind() == ErrorKind::InvalidData => return,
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

#[cfg(test)]
mod tests {
    use std::io;

    use bytes::Bytes;
    use parking_lot::Mutex;
    use trellis_types::NodeId;

    use super::*;
    use crate::{Membership, Position, raft::vote_from_pb};

    /// A snapshot of two files, whose verification lasts until the test gives its result.
    struct SlowSnapshot(Mutex<Option<oneshot::Receiver<io::Result<()>>>>);

    impl Snapshot for SlowSnapshot {
        fn position(&self) -> Position {
            Position {
                term: 1,
                leader: NodeId(1),
                index: 1,
            }
        }

        fn membership(&self) -> Membership {
            Membership::default()
        }

        fn files(&self) -> Vec<SnapshotFile> {
            let file = |(name, len): (&str, u64)| SnapshotFile {
                name: name.into(),
                len,
                crc32c: 0,
            };
            [("abc", 3), ("de", 2), ("", 0)].map(file).into()
        }

        fn verify(&self) -> io::Result<()> {
            let end = self.0.lock().take().expect("one verification");
            end.blocking_recv().unwrap_or(Ok(()))
        }

        fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Bytes> {
            Ok(name.bytes().skip(offset as usize).take(len).collect())
        }
    }

    /// Starts a transfer. Returns its parts after the manifest, and the sender that ends the
    /// verification.
    async fn start_transfer(
        stall_timeout: Duration,
    ) -> (
        mpsc::Receiver<pb::SnapshotPart>,
        oneshot::Sender<io::Result<()>>,
    ) {
        let (end_verification, verification) = oneshot::channel();
        let snapshot = Arc::new(SlowSnapshot(Mutex::new(Some(verification))));
        let settings = ConsensusSettings {
            snapshot_stall_timeout: stall_timeout,
            ..ConsensusSettings::default()
        };
        let (accept, resume_from) = oneshot::channel();
        let vote = vote_from_pb(pb::Vote::default());
        let mut parts = read_parts(
            vote,
            snapshot,
            resume_from,
            settings,
            Arc::default(),
            Arc::default(),
        );
        parts.recv().await.expect("the manifest");
        accept.send(pb::SnapshotOffset::default()).unwrap();
        (parts, end_verification)
    }

    async fn next_chunk(parts: &mut mpsc::Receiver<pb::SnapshotPart>) -> Option<Bytes> {
        match parts.recv().await?.part {
            Some(Part::Chunk(chunk)) => Some(chunk.data),
            other => panic!("expected a chunk: {other:?}"),
        }
    }

    #[tokio::test]
    async fn a_slow_verification_keeps_the_transfer_alive_and_withholds_the_last_byte() {
        let stall_timeout = Duration::from_millis(15);
        let (mut parts, end_verification) = start_transfer(stall_timeout).await;
        for byte in ["a", "b", "c", "d"] {
            assert_eq!(next_chunk(&mut parts).await.unwrap(), byte);
        }
        let early = timeout(10 * stall_timeout, next_chunk(&mut parts)).await;
        assert!(early.is_err(), "{early:?}");

        end_verification.send(Ok(())).unwrap();
        assert_eq!(next_chunk(&mut parts).await.unwrap(), "e");
        assert_eq!(next_chunk(&mut parts).await, None);
    }

    #[tokio::test]
    async fn a_failed_verification_ends_the_transfer_and_damage_does_not_stop_the_node() {
        let (reasons, mut reason) = mpsc::unbounded_channel();
        crate::set_fail_stop_hook(move |text| drop(reasons.send(text.to_owned())));
        let (mut parts, end_verification) = start_transfer(Duration::from_secs(3_600)).await;
        end_verification
            .send(Err(io::ErrorKind::InvalidData.into()))
            .unwrap();
        assert_eq!(next_chunk(&mut parts).await, None);
        assert!(reason.try_recv().is_err());

        let (mut parts, end_verification) = start_transfer(Duration::from_secs(3_600)).await;
        end_verification
            .send(Err(io::Error::other("no memory")))
            .unwrap();
        assert_eq!(next_chunk(&mut parts).await, None);
        assert_eq!(
            reason.try_recv().unwrap(),
            "verifying a snapshot: no memory"
        );
    }

    #[tokio::test]
    async fn a_verified_snapshot_is_sent_in_whole_chunks() {
        let (mut parts, end_verification) = start_transfer(Duration::from_secs(3_600)).await;
        end_verification.send(Ok(())).unwrap();
        assert_eq!(next_chunk(&mut parts).await.unwrap(), "abc");
        assert_eq!(next_chunk(&mut parts).await.unwrap(), "de");
        assert_eq!(next_chunk(&mut parts).await, None);
    }
}
