//! Tests that a directory's format follows the feature level of its state, so that an older binary
//! rejects exactly the directories that it would misread.

use trellis_consensus::UnsupportedLevelError;
use trellis_queue::{EntryContent, FEATURE_LEVEL, LeaderCommand, Setting};

use super::replica::*;
use super::snapshot::{install, send};
use super::*;

fn set_level_entry(level: u32) -> trellis_queue::Entry {
    trellis_queue::Entry {
        timestamp: Timestamp(2),
        content: EntryContent::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(level))]),
    }
}

fn read_format(dir: &TestDir) -> String {
    std::fs::read_to_string(dir.path().join("FORMAT")).unwrap()
}

#[test]
fn the_format_rises_with_the_level_and_never_before() {
    let dir = TestDir::new();
    let mut node = Replica::new(&dir);
    node.apply(&set_level_entry(1));
    node.put("an older version reads this");
    assert_eq!(read_format(&dir), "trellis 2\n");
    node.apply(&set_level_entry(FEATURE_LEVEL));
    assert_eq!(
        read_format(&dir),
        format!("trellis {}\n", FEATURE_LEVEL + 1)
    );
    node.write_all();
    let digest = node.machine.digest();
    drop(node);
    assert_eq!(Replica::load(dir.open()).machine.digest(), digest);
}

#[test]
fn an_installed_snapshot_raises_the_format_too() {
    let (source, target) = (TestDir::new(), TestDir::new());
    let mut node = Replica::new(&source);
    node.apply(&set_level_entry(FEATURE_LEVEL));
    let snapshot = node.snapshot();
    let other = Replica::new(&target);
    let received = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {}).unwrap();
    assert_eq!(read_format(&target), "trellis 2\n");
    install(&other, received, snapshot.position()).unwrap();
    assert_eq!(read_format(&target), read_format(&source));
}

#[test]
fn a_state_of_a_newer_level_is_rejected_as_too_new_and_not_as_damaged() {
    let (source, target) = (TestDir::new(), TestDir::new());
    let mut newer = Replica::new(&source);
    newer.apply(&set_level_entry(FEATURE_LEVEL + 1));
    let snapshot = newer.snapshot();
    let other = Replica::new(&target);
    let rejection = send(snapshot.as_ref(), other.store.state.as_ref(), |_, _| {});
    let rejection = rejection.err().unwrap();
    assert!(
        rejection.get_ref().unwrap().is::<UnsupportedLevelError>(),
        "{rejection}"
    );
    assert_eq!(
        (target.failures().len(), read_format(&target)),
        (0, "trellis 2\n".into())
    );

    drop((snapshot, newer));
    let rejection = source.try_open().err().unwrap().to_string();
    assert!(rejection.contains("use the newer version"), "{rejection}");
}
