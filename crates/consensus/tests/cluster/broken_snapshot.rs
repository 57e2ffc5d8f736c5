//! Tests of snapshot transfers that are interrupted, corrupt, or sent to a follower whose disk is
//! stalled.

use std::sync::Arc;

use futures::{StreamExt, stream};
use tonic::{Code, Status};
use trellis_consensus::{
    Snapshot, StateStore,
    testing::{LocalNetwork, MemoryLog, MemoryState},
};
use trellis_rpc::pb::{self, SnapshotPart, snapshot_part::Part, snapshot_reply::Reply};
use trellis_types::NodeId;

use crate::support::{Cluster, build, eventually, put_batch};

const CHUNK_BYTES: u64 = 1024 * 1024;

/// Returns a snapshot of about 4 MB, and the vote of the leader that created it.
async fn large_snapshot() -> (Arc<dyn Snapshot>, pb::Vote) {
    let mut cluster = Cluster::with_nodes(1).await;
    cluster.open_incarnation().await;
    for seq in 1..=4 {
        cluster.propose(put_batch(seq, 16, &[b'x'; 65_000])).await;
    }
    let node = cluster.node(1);
    let term = cluster.roles()[&1]
        .leader_term()
        .expect("the only node is the leader");
    node.consensus.trigger_snapshot().await;
    let snapshot = eventually("snapshot", || {
        node.state
            .current_snapshot()
            .expect("the store is readable")
            .ok_or_else(|| "none".to_owned())
    })
    .await;
    cluster.shutdown().await;
    (
        snapshot,
        pb::Vote {
            term,
            node: 1,
            committed: true,
        },
    )
}

fn manifest(snapshot: &dyn Snapshot, vote: pb::Vote) -> SnapshotPart {
    let files = snapshot.files().into_iter().map(|file| pb::SnapshotFile {
        name: file.name,
        len: file.len,
        crc: file.crc32c,
    });
    let members = snapshot
        .membership()
        .members
        .into_values()
        .map(|member| pb::Member {
            id: member.id.0,
            name: member.name,
            address: member.address,
        });
    let position = snapshot.position();
    let manifest = pb::SnapshotManifest {
        vote: Some(vote),
        position: Some(to_log_id(position)),
        membership: Some(pb::Membership {
            position: snapshot.membership().position.map(to_log_id),
            voters: vec![pb::Voters { ids: vec![1] }],
            members: members.collect(),
        }),
        files: files.collect(),
    };
    SnapshotPart {
        part: Some(Part::Manifest(manifest)),
    }
}

fn to_log_id(position: trellis_consensus::Position) -> pb::LogId {
    pb::LogId {
        term: position.term,
        leader: position.leader.0,
        index: position.index,
    }
}

fn chunk(snapshot: &dyn Snapshot, offset: u64) -> SnapshotPart {
    let data = snapshot
        .read("state", offset, CHUNK_BYTES as usize)
        .expect("the snapshot is readable");
    let crc = crc32c::crc32c(&data);
    SnapshotPart {
        part: Some(Part::Chunk(pb::SnapshotChunk {
            file: 0,
            offset,
            data,
            crc,
        })),
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_transfer_resumes_at_its_last_offset() {
    let (snapshot, vote) = large_snapshot().await;
    let length = snapshot.files()[0].len;
    assert!(
        length > 3 * CHUNK_BYTES,
        "{length} bytes are too few for this test"
    );
    let network = LocalNetwork::new();
    let transport = network.transport(NodeId(2));
    let node = build(2, MemoryLog::new(), MemoryState::new(), transport).await;
    node.consensus.run();
    let inbound = node.consensus.inbound();

    // The connection breaks after two chunks.
    let parts = vec![
        Ok(manifest(&*snapshot, vote)),
        Ok(chunk(&*snapshot, 0)),
        Ok(chunk(&*snapshot, CHUNK_BYTES)),
        Err(Status::unknown("broken pipe")),
    ];
    let replies: Vec<_> = inbound
        .snapshot(stream::iter(parts))
        .expect("Raft is running")
        .collect()
        .await;
    let resume_from = Reply::Start(pb::SnapshotOffset { file: 0, offset: 0 });
    assert_eq!(
        replies[0].as_ref().expect("a start position").reply,
        Some(resume_from)
    );
    assert_eq!(
        replies[1].as_ref().expect_err("broken").code(),
        Code::Unknown
    );

    // The transfer resumes at the third chunk. That chunk is corrupt, which discards all progress.
    let mut damaged = chunk(&*snapshot, 2 * CHUNK_BYTES);
    if let Some(Part::Chunk(chunk)) = &mut damaged.part {
        chunk.crc ^= 1;
    }
    let parts = vec![Ok(manifest(&*snapshot, vote)), Ok(damaged)];
    let replies: Vec<_> = inbound
        .snapshot(stream::iter(parts))
        .expect("Raft is running")
        .collect()
        .await;
    let resume_from = Reply::Start(pb::SnapshotOffset {
        file: 0,
        offset: 2 * CHUNK_BYTES,
    });
    assert_eq!(
        replies[0].as_ref().expect("a start position").reply,
        Some(resume_from)
    );
    assert_eq!(
        replies[1].as_ref().expect_err("damaged").code(),
        Code::DataLoss
    );
    assert_eq!(node.applied(), 0);

    // The transfer starts from the beginning, is interrupted after one chunk, and then completes.
    let parts = vec![
        Ok(manifest(&*snapshot, vote)),
        Ok(chunk(&*snapshot, 0)),
        Err(Status::unknown("broken pipe")),
    ];
    let replies: Vec<_> = inbound
        .snapshot(stream::iter(parts))
        .expect("Raft is running")
        .collect()
        .await;
    let resume_from = Reply::Start(pb::SnapshotOffset { file: 0, offset: 0 });
    assert_eq!(
        replies[0].as_ref().expect("a start position").reply,
        Some(resume_from)
    );

    let rest = (1..)
        .map(|nth| nth * CHUNK_BYTES)
        .take_while(|offset| *offset < length);
    let parts: Vec<_> = std::iter::once(manifest(&*snapshot, vote))
        .chain(rest.map(|offset| chunk(&*snapshot, offset)))
        .map(Ok)
        .collect();
    let replies: Vec<_> = inbound
        .snapshot(stream::iter(parts))
        .expect("Raft is running")
        .collect()
        .await;
    let resume_from = Reply::Start(pb::SnapshotOffset {
        file: 0,
        offset: CHUNK_BYTES,
    });
    assert_eq!(
        replies[0].as_ref().expect("a start position").reply,
        Some(resume_from)
    );
    assert_eq!(
        replies[1].as_ref().expect("installed").reply,
        Some(Reply::Vote(vote))
    );
    assert_eq!(node.applied(), snapshot.position().index);
    assert_eq!(
        node.consensus
            .with_machine(|machine| machine.server().ready),
        64
    );

    // A leader of an earlier term gets only the current vote.
    let stale_vote = pb::Vote { term: 0, ..vote };
    let parts = vec![Ok(manifest(&*snapshot, stale_vote))];
    let replies: Vec<_> = inbound
        .snapshot(stream::iter(parts))
        .expect("Raft is running")
        .collect()
        .await;
    assert_eq!(
        replies[0].as_ref().expect("a vote").reply,
        Some(Reply::Vote(vote))
    );
    node.consensus.shutdown().await;
}

/// openraft skips a snapshot whose entries it has already committed, and responds at once. The
/// leader takes the reply as proof that those entries are on disk. If they are not, a crash would
/// leave the node behind its reported progress, and it would be rejected as a stale copy of itself.
#[tokio::test(start_paused = true)]
async fn a_follower_acknowledges_a_snapshot_only_once_its_log_is_synced() {
    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    cluster.put(3).await;
    let leader = cluster.leader().await;
    let term = cluster.roles()[&leader]
        .leader_term()
        .expect("the node is the leader");
    let follower = (1..=3)
        .find(|id| *id != leader)
        .expect("there is a follower");
    cluster.node(follower).log.hold_syncs(true);
    let index = cluster.propose(put_batch(4, 16, b"x")).await;
    eventually("committed, and not on disk", || {
        match cluster.node(follower).consensus.committed() {
            committed if committed >= index => Ok(()),
            committed => Err(format!("{committed} of {index}")),
        }
    })
    .await;
    let node = cluster.node(leader);
    node.consensus.trigger_snapshot().await;
    let snapshot = eventually("snapshot", || {
        let current = node
            .state
            .current_snapshot()
            .expect("the store is readable");
        let newest = current.filter(|snapshot| snapshot.position().index >= index);
        newest.ok_or_else(|| "none".to_owned())
    })
    .await;

    let vote = pb::Vote {
        term,
        node: leader,
        committed: true,
    };
    let length = snapshot.files()[0].len;
    let offsets = (0..).map(|nth| nth * CHUNK_BYTES);
    let chunks = offsets.take_while(|offset| *offset < length);
    let parts: Vec<_> = std::iter::once(manifest(&*snapshot, vote))
        .chain(chunks.map(|offset| chunk(&*snapshot, offset)))
        .map(Ok)
        .collect();
    let consensus = cluster.node(follower).consensus.clone();
    let replies = consensus.inbound().snapshot(stream::iter(parts));
    let replies = replies.expect("Raft is running");
    let written = move || {
        consensus
            .write_progress()
            .map_or(0, |position| position.index)
    };
    let reply_task = tokio::spawn(async move {
        let replies: Vec<_> = replies.collect().await;
        (replies, written())
    });
    // No reply may arrive while the disk is stalled.
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(!reply_task.is_finished(), "{:?}", reply_task.await);
    cluster.node(follower).log.hold_syncs(false);
    let (replies, written) = reply_task.await.expect("replies");
    let last = replies.into_iter().next_back().expect("a reply");
    assert_eq!(
        last.expect("the transfer succeeds").reply,
        Some(Reply::Vote(vote))
    );
    assert!(written >= index, "{written} of {index}");
    cluster.shutdown().await;
}
