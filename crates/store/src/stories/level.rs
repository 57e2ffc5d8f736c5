//! The format of a folder follows the feature level of its state, so that an older binary refuses what
//! it would misread, and opens what it would not.

use trellis_consensus::TooNew;
use trellis_queue::{Content, FEATURE_LEVEL, LeaderCommand, Setting};

use super::replica::*;
use super::snapshot::{install, send};
use super::*;

fn raise(level: u32) -> trellis_queue::Entry {
    trellis_queue::Entry {
        at: Timestamp(2),
        content: Content::Leader(vec![LeaderCommand::Set(Setting::FeatureLevel(level))]),
    }
}

fn format(folder: &Folder) -> String {
    std::fs::read_to_string(folder.path().join("FORMAT")).unwrap()
}

#[test]
fn the_format_rises_with_the_level_and_never_before() {
    let folder = Folder::new();
    let mut node = Replica::new(&folder);
    node.apply(&raise(1));
    node.put("an older version reads this");
    assert_eq!(format(&folder), "trellis 2\n");
    node.apply(&raise(FEATURE_LEVEL));
    assert_eq!(format(&folder), format!("trellis {}\n", FEATURE_LEVEL + 1));
    node.settle();
    let digest = node.machine.digest();
    drop(node);
    assert_eq!(Replica::load(folder.open()).machine.digest(), digest);
}

#[test]
fn an_installed_snapshot_raises_the_format_too() {
    let (here, there) = (Folder::new(), Folder::new());
    let mut node = Replica::new(&here);
    node.apply(&raise(FEATURE_LEVEL));
    let snapshot = node.snapshot();
    let other = Replica::new(&there);
    let received = send(snapshot.as_ref(), other.opened.state.as_ref(), |_, _| {}).unwrap();
    assert_eq!(format(&there), "trellis 2\n");
    install(&other, received, snapshot.position()).unwrap();
    assert_eq!(format(&there), format(&here));
}

#[test]
fn a_state_of_a_newer_level_is_refused_by_that_name_and_not_as_damage() {
    let (here, there) = (Folder::new(), Folder::new());
    let mut newer = Replica::new(&here);
    newer.apply(&raise(FEATURE_LEVEL + 1));
    let snapshot = newer.snapshot();
    let other = Replica::new(&there);
    let refused = send(snapshot.as_ref(), other.opened.state.as_ref(), |_, _| {});
    let refused = refused.err().unwrap();
    assert!(refused.get_ref().unwrap().is::<TooNew>(), "{refused}");
    assert_eq!(
        (there.failures().len(), format(&there)),
        (0, "trellis 2\n".into())
    );

    drop((snapshot, newer));
    let refused = here.try_open().err().unwrap().to_string();
    assert!(refused.contains("use the newer version"), "{refused}");
}
