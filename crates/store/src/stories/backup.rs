//! Backups, and what becomes of them.

use trellis_consensus::{Member, StateStore as _};
use trellis_queue::{Command, Row};
use trellis_rpc::{ClusterId, pb, queue::encode_row};
use trellis_types::{JobId, Priority, Seconds};

use super::replica::{Replica, delete, put, reserve};
use super::*;
use crate::{
    BackupOrigin, BackupReader, BadBackup, NewNode, RestoreError, end_of_backup, holds_node, load,
    restore,
};

/// A node with jobs in every state, some with large bodies, some with none.
fn busy(folder: &Folder) -> Replica {
    let mut node = Replica::new(folder);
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
    node.tell(vec![reserve(), reserve(), delayed]);
    node.tell(vec![Command::Bury {
        job: JobId(1),
        priority: Priority(7),
    }]);
    node.tell(vec![delete(JobId(2))]);
    node
}

pub(super) fn saved(node: &Replica) -> Vec<u8> {
    let state = &node.opened.state;
    let frozen = state.freeze(&node.machine).unwrap();
    let origin = BackupOrigin {
        cluster: ClusterId(5),
        node: NodeId(7),
        name: "trellis-0".to_owned(),
        version: "0.1.0".to_owned(),
    };
    let mut backup = Vec::new();
    let mut out = |piece: Vec<u8>| {
        backup.extend(piece);
        Ok(())
    };
    state.save(&frozen, &origin, &|| Ok(()), &mut out).unwrap();
    backup
}

fn read(backup: &[u8]) -> Result<trellis_queue::Machine, BadBackup> {
    load(&mut BackupReader::open(backup)?, |_, _| Ok(()), |_| ())
}

fn new_node() -> NewNode {
    NewNode {
        name: "trellis-9".to_owned(),
        address: "there:1".to_owned(),
    }
}

pub(super) fn restored(folder: &Folder, backup: &[u8]) -> Result<crate::Restored, RestoreError> {
    let mut reader = BackupReader::open(backup)?;
    let options = folder.options.clone();
    restore(&folder.path(), &mut reader, &new_node(), options, |_| ())
}

#[test]
fn a_restored_backup_is_the_state_that_was_saved_in_a_cluster_of_its_own() {
    let (here, there) = (Folder::new(), Folder::new());
    let mut node = busy(&here);
    let backup = saved(&node);
    let machine = node.machine.clone();
    // What comes later is not in it.
    node.put("too late");
    assert_eq!(read(&backup).unwrap().digest(), machine.digest());

    let made = restored(&there, &backup).unwrap();
    assert_eq!(made.jobs, 40);
    let copy = Replica::load(there.open());
    let others = |machine: &trellis_queue::Machine| -> Vec<Row> {
        machine
            .rows()
            .filter(|row| !matches!(row, Row::Meta(_)))
            .collect()
    };
    assert_eq!(others(&copy.machine), others(&machine));
    for job in machine.rows().filter_map(|row| match row {
        Row::Job(job) => Some(job),
        _ => None,
    }) {
        let body = copy.opened.state.body_on_disk(job.id).unwrap_or_default();
        assert_eq!(body.len(), job.body_bytes as usize);
        assert_eq!(crc32c::crc32c(&body), job.body_crc);
    }

    // Nobody mistakes a new job for an old one.
    let next = |machine: &trellis_queue::Machine| {
        machine.rows().find_map(|row| match row {
            Row::Meta(meta) => Some(meta.next_job),
            _ => None,
        })
    };
    assert!(next(&copy.machine) >= next(&machine).map(|next| next + 1_000_000_000));

    // A node of its own, alone for now.
    let identity = &copy.opened.identity;
    assert_eq!(identity.cluster, Some(made.cluster));
    assert_eq!(identity.node, made.node);
    assert_ne!(identity.node, NodeId(7));
    let membership = copy.opened.state.load().unwrap().membership;
    assert_eq!(membership.all_voters(), [made.node].into());
    let member = Member {
        id: made.node,
        name: "trellis-9".to_owned(),
        address: "there:1".to_owned(),
    };
    assert_eq!(membership.members[&made.node], member);
    assert_eq!(copy.opened.log.purged_index(), Some(machine_index(&backup)));
}

fn machine_index(backup: &[u8]) -> u64 {
    let reader = BackupReader::open(backup).unwrap();
    reader.head().position.unwrap().index
}

/// Each byte, each length: it is never taken for a backup, and says where it is wrong.
#[test]
fn a_damaged_or_cut_backup_is_refused_wherever_that_is() {
    let folder = Folder::new();
    let mut node = Replica::new(&folder);
    node.put("a body");
    node.put("");
    let backup = saved(&node);
    read(&backup).unwrap();
    assert!(end_of_backup(&backup).is_some());

    for bit in 0..backup.len() * 8 {
        let mut flipped = backup.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let error = read(&flipped).expect_err("a flipped bit").to_string();
        let says_where = error.contains("the header") || error.contains("block") || bit < 32;
        assert!(says_where, "bit {bit}: {error}");
    }
    for length in 0..backup.len() {
        let error = read(&backup[..length]).expect_err("a cut backup");
        assert!(matches!(error, BadBackup::Cut { .. }), "{length}: {error}");
        assert!(end_of_backup(&backup[..length]).is_none(), "{length}");
    }
    let longer = [&backup[..], b"x"].concat();
    assert!(read(&longer).is_err());
    for other in [&b"beanstalkd's"[..], b"\x28\xb5\x2f\xfd\x00\x00\x00\x00"] {
        assert!(matches!(read(other), Err(BadBackup::NotOurs)));
    }
}

#[test]
fn a_restore_that_fails_leaves_the_folder_as_it_was() {
    let (here, there) = (Folder::new(), Folder::new());
    let backup = saved(&busy(&here));
    for length in [backup.len() - 1, backup.len() / 2] {
        let error = restored(&there, &backup[..length]).unwrap_err();
        assert!(matches!(error, RestoreError::Backup(_)), "{error}");
        assert!(!holds_node(&there.path()));
        let left = listing(&there.path());
        assert!(
            left.iter().all(|(path, _)| path.ends_with("LOCK")),
            "{left:?}"
        );
    }
    restored(&there, &backup).unwrap();
    let error = restored(&there, &backup).unwrap_err().to_string();
    assert!(error.contains("already contains a node"), "{error}");
}

/// A newer version's jobs must not become an empty cluster of this one's.
#[test]
fn half_a_restore_is_no_node_and_the_next_one_takes_its_place() {
    let (here, there) = (Folder::new(), Folder::new());
    let backup = saved(&busy(&here));
    // As a kill leaves it: the state is there, and nothing says that it is whole.
    restored(&there, &backup).unwrap();
    std::fs::write(there.path().join("restoring"), "").unwrap();
    std::fs::remove_file(there.path().join("FORMAT")).unwrap();
    let refused = crate::Store::open(&there.path(), there.options.clone());
    let why = refused.err().unwrap().to_string();
    assert!(why.contains("run `trellis restore` again"), "{why}");
    assert!(!holds_node(&there.path()));
    restored(&there, &backup).unwrap();
    assert_eq!(Replica::load(there.open()).machine.server().buried, 1);
}

/// As later feature levels have them, in the family that every state has.
#[test]
fn rows_of_kinds_that_nobody_knows_yet_come_along() {
    let folder = Folder::new();
    let node = busy(&folder);
    node.settle();
    // Field 99 of a row.
    let unknown = [0x9a, 0x06, 0x03, b'n', b'e', b'w'];
    let generation = node.opened.state.generation_for_stories();
    generation.put_in_default(b"\x01", &unknown);
    let backup = saved(&node);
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
