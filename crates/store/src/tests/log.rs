//! Tests of the Raft log's durability, ordering and failure handling.

use std::fs;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::vote::RaftLeaderId;
use trellis_consensus::raft::{LeaderId, RaftVote};

use super::*;

fn vote(term: u64) -> RaftVote {
    RaftVote {
        leader_id: LeaderId::new(term, NodeId(7)),
        committed: false,
    }
}

async fn read_indexes(log: &mut crate::LogStore, range: Range<u64>) -> Vec<u64> {
    let mut reader = log.get_log_reader().await;
    let read_entries = reader.try_get_log_entries(range).await.unwrap();
    read_entries
        .iter()
        .map(|entry| entry.position().index)
        .collect()
}

#[tokio::test]
async fn acknowledged_entries_survive_a_crash() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..10)).await.unwrap();
    store.log.save_vote(&vote(3)).await.unwrap();

    let image = dir.crash_image();
    let mut reopened = image.open();
    assert_eq!(
        read_indexes(&mut reopened.log, 0..100).await,
        (0..10).collect::<Vec<_>>()
    );
    let mut reader = reopened.log.get_log_reader().await;
    assert_eq!(reader.read_vote().await.unwrap(), Some(vote(3)));
    assert_eq!(reopened.log.vote_term(), 3);
    append(&mut reopened.log, entries(10..12)).await.unwrap();
    assert_eq!(reopened.log.last_index(), Some(11));
    assert_eq!(image.failures(), [""; 0]);
}

#[tokio::test]
async fn nothing_is_acknowledged_before_it_is_on_disk() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    disk.set_hanging(true);
    let (done, mut synced) = TypeConfig::oneshot();
    let callback = IOFlushed::signal(done);
    store.log.append(entries(0..1), callback).await.unwrap();
    assert!((&mut synced).now_or_never().is_none());
    disk.set_hanging(false);
    synced.await.unwrap().unwrap();
}

/// A node that forgets its vote could vote twice in one term.
#[tokio::test]
async fn a_vote_is_on_disk_before_it_is_granted() {
    let dir = TestDir::new();
    let mut store = dir.open();
    for term in 1..4 {
        store.log.save_vote(&vote(term)).await.unwrap();
        let image = dir.crash_image();
        let mut reopened = image.open();
        let mut reader = reopened.log.get_log_reader().await;
        assert_eq!(reader.read_vote().await.unwrap(), Some(vote(term)));
        assert_eq!(reopened.log.vote_term(), term);
    }
}

#[tokio::test]
async fn appends_queued_during_a_sync_share_the_next_sync() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..1)).await.unwrap();
    let before = disk.writes();

    disk.set_hanging(true);
    let mut waiting = Vec::new();
    for index in 1..50 {
        let (done, synced) = TypeConfig::oneshot();
        let one = entries(index..index + 1);
        store
            .log
            .append(one, IOFlushed::signal(done))
            .await
            .unwrap();
        waiting.push(synced);
    }
    assert_eq!(
        store.log.synced_index(),
        Some(0),
        "nothing is acknowledged before its sync"
    );
    assert_eq!(
        read_indexes(&mut store.log, 0..100).await.len(),
        50,
        "unsynced entries are already readable"
    );
    disk.set_hanging(false);
    for synced in waiting {
        synced.await.unwrap().unwrap();
    }
    let syncs = disk.writes() - before;
    assert!(syncs <= 2, "49 appends took {syncs} syncs");
}

#[tokio::test]
async fn an_append_with_a_gap_is_rejected_and_stops_the_node() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..3)).await.unwrap();
    let result = append(&mut store.log, entries(4..5)).await;
    assert!(result.is_err());
    assert_eq!(dir.failures().len(), 1, "{:?}", dir.failures());
    assert!(
        dir.failures()[0].contains("cannot append entry T1-N0000000000000007.4"),
        "{:?}",
        dir.failures()
    );
    assert!(
        append(&mut store.log, entries(3..4)).await.is_err(),
        "the store has stopped permanently"
    );
}

#[tokio::test]
async fn an_append_with_a_lower_term_is_rejected() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..3)).await.unwrap();
    let old = Position { term: 0, ..at(3) };
    let old = Entry::new_blank(old.into());
    assert!(append(&mut store.log, vec![old]).await.is_err());
    assert_eq!(dir.failures().len(), 1);
}

#[tokio::test]
async fn an_empty_log_begins_with_entry_0() {
    let dir = TestDir::new();
    let mut store = dir.open();
    assert!(append(&mut store.log, entries(2..3)).await.is_err());
    assert_eq!(dir.failures().len(), 1);
}

#[tokio::test]
async fn a_truncation_is_on_disk_before_it_returns() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..10)).await.unwrap();
    store.log.truncate_after(Some(log_id(4))).await.unwrap();

    let mut reopened = dir.crash_image().open();
    assert_eq!(
        read_indexes(&mut reopened.log, 0..100).await,
        [0, 1, 2, 3, 4]
    );

    let newer = Position { term: 2, ..at(5) };
    append(&mut store.log, vec![Entry::new_blank(newer.into())])
        .await
        .unwrap();
    let mut reopened = dir.crash_image().open();
    assert_eq!(
        read_indexes(&mut reopened.log, 0..100).await,
        [0, 1, 2, 3, 4, 5]
    );
    let mut reader = reopened.log.get_log_reader().await;
    let last = reader.try_get_log_entries(5..6).await.unwrap();
    assert_eq!(last[0].position(), newer);
}

/// A majority of other nodes can commit entries before this node has synced them. openraft cannot
/// start from a commit position beyond its log.
#[tokio::test]
async fn the_stored_commit_position_never_exceeds_the_synced_log() {
    let dir = TestDir::with(|options| options.log.batch_bytes = 1);
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..5)).await.unwrap();
    disk.set_hanging(true);
    for index in 5..9 {
        let (done, _synced) = TypeConfig::oneshot();
        let one = entries(index..index + 1);
        store
            .log
            .append(one, IOFlushed::signal(done))
            .await
            .unwrap();
    }
    store.log.save_committed(Some(log_id(8))).await.unwrap();
    // The write of entry 5 may have started before the commit position was saved, so check the
    // write of entry 6.
    disk.hang_after(2);
    eventually(
        || store.log.synced_index(),
        |index_on_disk| *index_on_disk == Some(6),
    );
    let stored = disk.named_value("committed").unwrap().unwrap();
    assert_eq!(crate::codec::decode_position(&stored).unwrap(), at(6));
    let mut reopened = dir.crash_image().open();
    assert_eq!(
        reopened.log.read_committed().await.unwrap(),
        Some(log_id(6))
    );

    disk.set_hanging(false);
    eventually(
        || store.log.synced_index(),
        |index_on_disk| *index_on_disk == Some(8),
    );
    let mut reopened = dir.crash_image().open();
    assert_eq!(
        reopened.log.read_committed().await.unwrap(),
        Some(log_id(8))
    );
}

#[tokio::test]
async fn a_stored_commit_position_is_clamped_to_the_end_of_the_log() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..5)).await.unwrap();
    disk.write(&[LogOp::SetValue {
        name: "committed",
        value: crate::codec::encode_position(at(8)),
    }])
    .unwrap();
    let mut reopened = dir.crash_image().open();
    assert_eq!(
        reopened.log.read_committed().await.unwrap(),
        Some(log_id(4))
    );
}

#[tokio::test]
async fn saving_the_commit_position_causes_no_write() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..5)).await.unwrap();
    let before = disk.writes();
    for index in 0..5 {
        store.log.save_committed(Some(log_id(index))).await.unwrap();
    }
    store.log.save_vote(&vote(2)).await.unwrap();
    assert_eq!(disk.writes(), before + 1, "only the vote causes a write");
}

#[tokio::test]
async fn old_entries_are_read_from_disk_in_bounded_chunks() {
    let dir = TestDir::with(|options| {
        options.log.tail_bytes = 2_000;
        options.log.read_bytes = 1_000;
    });
    let mut store = dir.open();
    for index in (0..100).step_by(10) {
        append(&mut store.log, entries(index..index + 10))
            .await
            .unwrap();
    }
    let before = store.log.metrics().disk_reads.get();
    assert_eq!(
        read_indexes(&mut store.log, 0..100).await,
        (0..100).collect::<Vec<_>>()
    );
    assert!(store.log.metrics().disk_reads.get() > before);

    let mut reader = store.log.get_log_reader().await;
    let chunk = reader.limited_get_log_entries(3, 90).await.unwrap();
    assert_eq!(chunk[0].position().index, 3);
    assert!((1..20).contains(&chunk.len()), "{} entries", chunk.len());

    let all: Vec<_> = reader.entries_stream(0..100).await.collect().await;
    let all: Vec<u64> = all
        .into_iter()
        .map(|entry| entry.unwrap().position().index)
        .collect();
    assert_eq!(all, (0..100).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_failed_sync_stops_the_node_once_and_nothing_is_acknowledged_after_it() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..1)).await.unwrap();
    disk.failing.store(true, Ordering::SeqCst);
    assert!(append(&mut store.log, entries(1..2)).await.is_err());
    // The disk works again, but the store must stay stopped (fault 27).
    disk.failing.store(false, Ordering::SeqCst);
    assert!(append(&mut store.log, entries(2..3)).await.is_err());
    assert!(store.log.save_vote(&vote(9)).await.is_err());
    assert!(store.identity_store.next_epoch().is_err());
    assert_eq!(store.log.synced_index(), Some(0));
    let failures = dir.failures();
    assert_eq!(failures.len(), 1, "{failures:?}");
    assert!(failures[0].contains("the disk is on fire"), "{failures:?}");
}

/// Fault 27: the kernel may have dropped the data that it could not write, so a successful retry
/// would prove nothing.
#[tokio::test]
async fn a_failed_write_is_not_retried() {
    let dir = TestDir::new();
    let (mut store, disk) = dir.open_faulty();
    append(&mut store.log, entries(0..1)).await.unwrap();
    let before = disk.writes();
    disk.failing_once.store(true, Ordering::SeqCst);
    assert!(append(&mut store.log, entries(1..2)).await.is_err());
    assert!(append(&mut store.log, entries(2..3)).await.is_err());
    assert_eq!(
        disk.writes(),
        before + 1,
        "only the failed write was attempted"
    );
    assert_eq!(dir.failures().len(), 1);
}

#[tokio::test]
async fn a_write_that_hangs_stops_the_node() {
    let dir = TestDir::with(|options| {
        options.log.write_timeout = Duration::from_millis(300);
    });
    let (mut store, disk) = dir.open_faulty();
    assert_eq!(store.log.stalled_for(), None);
    disk.set_hanging(true);
    let (done, _synced) = TypeConfig::oneshot();
    store
        .log
        .append(entries(0..1), IOFlushed::signal(done))
        .await
        .unwrap();
    eventually(|| store.log.stalled_for(), Option::is_some);
    let failures = eventually(|| dir.failures(), |failures| !failures.is_empty());
    assert!(failures[0].contains("has not completed"), "{failures:?}");
    disk.set_hanging(false);
}

#[tokio::test]
async fn a_full_queue_makes_the_append_wait() {
    let dir = TestDir::with(|options| options.log.queue_bytes = 1_000);
    let (mut store, disk) = dir.open_faulty();
    disk.set_hanging(true);
    // The writer takes the first entry and hangs. The second entry then fills the queue.
    for index in 0..2 {
        let (done, _) = TypeConfig::oneshot();
        let big = vec![entry(index, 2_000)];
        store
            .log
            .append(big, IOFlushed::signal(done))
            .await
            .unwrap();
        eventually(|| store.log.stalled_for(), Option::is_some);
    }
    let mut log = store.log.clone();
    let blocked_append = tokio::spawn(async move { append(&mut log, vec![entry(2, 10)]).await });
    let finished_early = tokio::time::timeout(Duration::from_millis(50), async {
        while !blocked_append.is_finished() {
            tokio::task::yield_now().await;
        }
    });
    assert!(
        finished_early.await.is_err(),
        "the append must wait for space in the queue"
    );
    disk.set_hanging(false);
    blocked_append.await.unwrap().unwrap();
}

/// Flips one bit of `file` at `offset`.
fn flip_bit(file: &Path, offset: u64) {
    let mut bytes = fs::read(file).unwrap();
    bytes[usize::try_from(offset).unwrap()] ^= 0x10;
    fs::write(file, bytes).unwrap();
}

/// Returns the log file that contains `needle`, and its offset there.
fn find_in_log(dir: &Path, needle: &[u8]) -> (PathBuf, u64) {
    for item in fs::read_dir(dir.join("log")).unwrap() {
        let path = item.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        if let Some(offset) = bytes
            .windows(needle.len())
            .position(|window| window == needle)
        {
            return (path, offset as u64);
        }
    }
    panic!("the bytes are in no log file of {}", dir.display());
}

fn entry_with_marker(index: u64, marker: &str) -> Entry {
    let payload = Payload {
        timestamp: Timestamp(index),
        batches: vec![Bytes::from(format!("{marker}{}", "x".repeat(1_000)))],
        leader_commands: Vec::new(),
    };
    openraft::entry::RaftEntry::new_normal(log_id(index), payload)
}

/// Fault 33: the entries after the damage were acknowledged, so it must not be treated as a torn
/// write.
#[tokio::test]
async fn a_flipped_bit_in_the_middle_of_the_log_is_refused() {
    let dir = TestDir::new();
    let mut store = dir.open();
    for index in 0..200 {
        let mark = if index == 100 { "in the middle" } else { "" };
        append(&mut store.log, vec![entry_with_marker(index, mark)])
            .await
            .unwrap();
    }
    let image = dir.crash_image();
    let (file, at) = find_in_log(&image.path(), b"in the middle");
    flip_bit(&file, at);
    match image.try_open() {
        // Other checks may notice the missing entries, but only the sector's checksum always does.
        Err(OpenError::LogDamaged { detail, .. }) => assert!(detail.contains("sector"), "{detail}"),
        Err(other) => panic!("{other}"),
        Ok(reopened) => panic!("opened with {:?}", reopened.log.last_index()),
    }
}

/// Fault 32: a write that a crash interrupted was never acknowledged, so it can be discarded.
#[tokio::test]
async fn a_torn_write_loses_only_unacknowledged_entries() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..20)).await.unwrap();
    append(&mut store.log, vec![entry_with_marker(20, "the last one")])
        .await
        .unwrap();
    for lost in 0..3 {
        let image = dir.crash_image();
        let (path, at) = find_in_log(&image.path(), b"the last one");
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        // The write has three sectors. The segment is new, so a lost sector contains zeros.
        let sector = (at / 512 + lost) * 512;
        std::os::unix::fs::FileExt::write_all_at(&file, &[0; 512], sector).unwrap();
        let reopened = image.open();
        assert_eq!(
            reopened.log.last_index(),
            Some(19),
            "sector {lost} of the last write is lost"
        );
    }
}

/// The state is created after the log, so a node with a state but no log has lost data that it
/// acknowledged.
#[test]
fn a_missing_log_is_damage() {
    let dir = TestDir::new();
    drop(dir.open());
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    match dir.try_open() {
        Err(OpenError::LogDamaged { detail, .. }) => {
            assert!(detail.contains("empty although"), "{detail}");
        }
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("the directory was opened"),
    }
}

#[tokio::test]
async fn a_purge_without_a_durable_state_is_rejected() {
    let dir = TestDir::new();
    let mut store = dir.open();
    append(&mut store.log, entries(0..10)).await.unwrap();
    let result = store.log.purge(log_id(4)).await;
    assert!(
        result.is_err(),
        "no durable state covers these entries (design 10.3)"
    );
    assert_eq!(dir.failures().len(), 1);
}
