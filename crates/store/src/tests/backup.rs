//! Tests of writing, verifying and restoring backups.

use trellis_consensus::{Member, StateStore as _};
use trellis_queue::{Command, Row};
use trellis_rpc::{ClusterId, codec::encode_row, pb};
use trellis_types::{JobId, Priority, Seconds};

use super::replica::{Replica, delete, put, reserve};
use super::*;
use crate::{
    BackupError, BackupMetadata, BackupReader, NewNode, RestoreError, contains_node, find_trailer,
    load_backup, restore,
};

/// Returns a node with ready, reserved, delayed and buried jobs, whose bodies range from empty to
/// large.
fn populated_replica(dir: &TestDir) -> Replica {
    let mut node = Replica::new(dir);
    for number in 0..40_usize {
        node.put(vec![b'a' + number as u8 % 26; number * number * 10]);
    }
    let delayed = match put("later") {
        Command::Put { tube, body, .. } => Command::Put {
            tube,
            body,
            delay: Seconds(1_000),
            priority: Priority(1),
            ttr: Seconds(1),
        },
        other => other,
    };
    node.apply_commands(vec![reserve(), reserve(), reserve(), delayed]);
    node.apply_commands(vec![Command::Bury {
        job: JobId(1),
        priority: Priority(7),
    }]);
    node.apply_commands(vec![delete(JobId(2))]);
    let server = node.machine.server();
    assert_eq!(
        (server.ready, server.reserved, server.delayed, server.buried),
        (37, 1, 1, 1)
    );
    node
}

pub(super) fn write_backup(node: &Replica) -> Vec<u8> {
    write_backup_of(node, None)
}

fn write_backup_of(node: &Replica, only_tubes: Option<&str>) -> Vec<u8> {
    let state = &node.store.state;
    let point = state.begin_backup(&node.machine).unwrap();
    let metadata = BackupMetadata {
        cluster: ClusterId(5),
        node: NodeId(7),
        name: "trellis-0".to_owned(),
        version: "0.1.0".to_owned(),
        cluster_time: None,
        wall_ms: 1_800_000_000_000,
        only_tubes: only_tubes.map(str::to_owned),
    };
    let mut backup = Vec::new();
    let mut out = |chunk: Vec<u8>| {
        backup.extend(chunk);
        Ok(())
    };
    state
        .write_backup(&point, &metadata, &|| Ok(()), &mut out)
        .unwrap();
    backup
}

fn read_backup(backup: &[u8]) -> Result<trellis_queue::Machine, BackupError> {
    load_backup(&mut BackupReader::open(backup)?, |_| ())
}

fn new_node(downtime: Duration) -> NewNode {
    NewNode {
        name: "trellis-9".to_owned(),
        address: "there:1".to_owned(),
        downtime,
    }
}

pub(super) fn restore_backup(
    dir: &TestDir,
    backup: &[u8],
) -> Result<crate::RestoreSummary, RestoreError> {
    restore_after(dir, backup, Duration::ZERO)
}

pub(super) fn restore_after(
    dir: &TestDir,
    backup: &[u8],
    downtime: Duration,
) -> Result<crate::RestoreSummary, RestoreError> {
    let mut reader = BackupReader::open(backup)?;
    let options = dir.options.clone();
    restore(
        &dir.path(),
        &mut reader,
        &new_node(downtime),
        options,
        |_| (),
    )
}

#[test]
fn a_copy_of_some_tubes_has_only_their_jobs_and_cannot_be_restored() {
    let source = TestDir::new();
    let node = populated_replica(&source);
    let whole_bytes = node.machine.server().job_bytes;
    for (pattern, jobs, bytes) in [
        ("mail", 40, whole_bytes),
        ("ma*", 40, whole_bytes),
        ("ma", 0, 0),
        ("other*", 0, 0),
    ] {
        let copy = write_backup_of(&node, Some(pattern));
        let end = find_trailer(&copy).unwrap();
        assert_eq!(end.ready + end.reserved + end.delayed + end.buried, jobs);
        assert_eq!(end.body_bytes, bytes);
        let refusal = restore_backup(&TestDir::new(), &copy).unwrap_err();
        assert!(refusal.to_string().contains(pattern), "{refusal}");
    }
}

#[test]
fn a_restore_creates_a_new_cluster_with_the_saved_state() {
    let (source, target) = (TestDir::new(), TestDir::new());
    let mut node = populated_replica(&source);
    let backup = write_backup(&node);
    let machine = node.machine.clone();
    // A later put is not in the backup.
    node.put("too late");
    assert_eq!(read_backup(&backup).unwrap().digest(), machine.digest());

    let summary = restore_backup(&target, &backup).unwrap();
    assert_eq!(summary.jobs, 40);
    let copy = Replica::load(target.open());
    assert_eq!(copy.machine.server().reserved, 1);
    let non_meta_rows = |machine: &trellis_queue::Machine| -> Vec<Row> {
        machine
            .rows()
            .filter(|row| !matches!(row, Row::Meta(_)))
            .collect()
    };
    assert_eq!(non_meta_rows(&copy.machine), non_meta_rows(&machine));
    for job in machine.rows().filter_map(|row| match row {
        Row::Job(job) => Some(job),
        _ => None,
    }) {
        let body = copy.store.state.body_on_disk(job.id).unwrap_or_default();
        assert_eq!(body.len(), job.body_bytes as usize);
        assert_eq!(crc32c::crc32c(&body), job.body_crc);
    }

    // The restored cluster skips job IDs, so that clients do not mistake a new job for an old one.
    let next_job_id = |machine: &trellis_queue::Machine| {
        machine.rows().find_map(|row| match row {
            Row::Meta(meta) => Some(meta.next_job),
            _ => None,
        })
    };
    assert!(
        next_job_id(&copy.machine)
            >= next_job_id(&machine).map(|next_job_id| next_job_id + 1_000_000_000)
    );

    // The restored node has a new identity, and is the only member of its cluster.
    let identity = &copy.store.identity;
    assert_eq!(identity.cluster, Some(summary.cluster));
    assert_eq!(identity.node, summary.node);
    assert_ne!(identity.node, NodeId(7));
    let membership = copy.store.state.load().unwrap().membership;
    assert_eq!(membership.all_voters(), [summary.node].into());
    let member = Member {
        id: summary.node,
        name: "trellis-9".to_owned(),
        address: "there:1".to_owned(),
    };
    assert_eq!(membership.members[&summary.node], member);
    assert_eq!(copy.store.log.purged_index(), Some(applied_index(&backup)));
}

fn applied_index(backup: &[u8]) -> u64 {
    let reader = BackupReader::open(backup).unwrap();
    reader.header().position.unwrap().index
}

/// Flips every bit and truncates at every length. The error must identify the damaged part.
#[test]
fn a_backup_damaged_or_truncated_anywhere_is_rejected() {
    let dir = TestDir::new();
    let mut node = Replica::new(&dir);
    node.put("a body");
    node.put("");
    let backup = write_backup(&node);
    read_backup(&backup).unwrap();
    assert!(find_trailer(&backup).is_some());

    for bit in 0..backup.len() * 8 {
        let mut flipped = backup.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = read_backup(&flipped)
            .expect_err("a flipped bit")
            .to_string();
        let has_location = error.contains("the header") || error.contains("block") || bit < 32;
        assert!(has_location, "bit {bit}: {error}");
    }
    for length in 0..backup.len() {
        let error = read_backup(&backup[..length]).expect_err("a truncated backup");
        assert!(
            matches!(error, BackupError::Truncated { .. }),
            "{length}: {error}"
        );
        assert!(find_trailer(&backup[..length]).is_none(), "{length}");
    }
    let longer = [&backup[..], b"x"].concat();
    assert!(read_backup(&longer).is_err());
    for other in [&b"beanstalkd's"[..], b"\x28\xb5\x2f\xfd\x00\x00\x00\x00"] {
        assert!(matches!(read_backup(other), Err(BackupError::NotABackup)));
    }
}

#[test]
fn a_failed_restore_leaves_only_the_lock_file() {
    let (source, target) = (TestDir::new(), TestDir::new());
    let backup = write_backup(&populated_replica(&source));
    for length in [backup.len() - 1, backup.len() / 2] {
        let error = restore_backup(&target, &backup[..length]).unwrap_err();
        assert!(matches!(error, RestoreError::Backup(_)), "{error}");
        assert!(!contains_node(&target.path()));
        let remaining = list_files(&target.path());
        assert!(
            remaining.iter().all(|(path, _)| path.ends_with("LOCK")),
            "{remaining:?}"
        );
    }
    restore_backup(&target, &backup).unwrap();
    let error = restore_backup(&target, &backup).unwrap_err().to_string();
    assert!(error.contains("already contains a node"), "{error}");
}

/// A node must not start from a partial restore, because it would lack jobs.
#[test]
fn an_interrupted_restore_cannot_be_opened_but_can_be_repeated() {
    let (source, target) = (TestDir::new(), TestDir::new());
    let backup = write_backup(&populated_replica(&source));
    // Simulate a kill just before the end: the state and the marker exist, but `FORMAT` does not.
    restore_backup(&target, &backup).unwrap();
    std::fs::write(target.path().join("restoring"), "").unwrap();
    std::fs::remove_file(target.path().join("FORMAT")).unwrap();
    let result = crate::Store::open(&target.path(), target.options.clone());
    let reason = result.err().unwrap().to_string();
    assert!(reason.contains("run `trellis restore` again"), "{reason}");
    assert!(!contains_node(&target.path()));
    restore_backup(&target, &backup).unwrap();
    assert_eq!(Replica::load(target.open()).machine.server().buried, 1);
}

/// Later feature levels add kinds of rows to the default column family.
#[test]
fn a_backup_includes_rows_of_unknown_kinds() {
    let dir = TestDir::new();
    let node = populated_replica(&dir);
    node.write_all();
    // This row has only the unknown protobuf field 99.
    let unknown = [0x9a, 0x06, 0x03, b'n', b'e', b'w'];
    let generation = node.store.state.generation();
    generation.put_in_default_family(b"\x01", &unknown);
    let backup = write_backup(&node);
    let mut reader = BackupReader::open(&backup[..]).unwrap();
    let mut rows: Vec<Bytes> = Vec::new();
    while reader.next_block().unwrap() {
        let records: Vec<pb::BackupRecord> = reader.records().unwrap();
        rows.extend(records.into_iter().map(|record| record.row));
    }
    assert!(rows.contains(&Bytes::copy_from_slice(&unknown)));
    let count = node.machine.rows().count();
    assert_eq!(rows.len(), count + 1);
    let meta = node.machine.rows().next().unwrap();
    assert_eq!(rows[0], encode_row(&meta));
}
