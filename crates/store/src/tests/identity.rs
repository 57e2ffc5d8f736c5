//! Tests of the node's identity, the directory lock and the `FORMAT` file.

use trellis_rpc::ClusterId;
use trellis_types::Epoch;

use super::*;
use crate::IdentityError;

#[test]
fn a_node_id_is_unique_and_survives_a_restart() {
    let dir = TestDir::new();
    let first = dir.open().identity;
    assert_ne!(first.node, NodeId(0));
    assert_eq!(dir.open().identity, first);
    assert_ne!(TestDir::new().open().identity.node, first.node);
}

#[test]
fn the_original_cluster_is_kept_until_the_node_runs() {
    let dir = TestDir::new();
    dir.open().identity_store.bind(ClusterId(1)).unwrap();
    for cluster in [ClusterId(2), ClusterId(3)] {
        dir.open().identity_store.rebind(cluster).unwrap();
        assert_eq!(dir.open().identity.original_cluster(), Some(ClusterId(1)));
    }
    dir.open().identity_store.next_epoch().unwrap();
    assert_eq!(dir.open().identity.original_cluster(), Some(ClusterId(3)));
}

#[test]
fn epochs_keep_increasing_after_a_crash() {
    let dir = TestDir::new();
    let store = dir.open();
    assert_eq!(store.identity_store.next_epoch().unwrap(), Epoch(1));
    assert_eq!(store.identity_store.next_epoch().unwrap(), Epoch(2));
    assert_eq!(
        dir.crash_image()
            .open()
            .identity_store
            .next_epoch()
            .unwrap(),
        Epoch(3)
    );
}

#[tokio::test]
async fn a_node_binds_once_and_may_be_unbound_while_its_log_is_empty() {
    let dir = TestDir::new();
    let mut store = dir.open();
    let (ours, theirs) = (ClusterId(1), ClusterId(2));
    store.identity_store.bind(ours).unwrap();
    store.identity_store.bind(ours).unwrap();
    match store.identity_store.bind(theirs) {
        Err(IdentityError::OtherCluster { bound, requested }) => {
            assert_eq!((bound, requested), (ours, theirs));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(dir.crash_image().open().identity.cluster, Some(ours));

    store.identity_store.unbind().unwrap();
    store.identity_store.bind(theirs).unwrap();
    append(&mut store.log, entries(0..1)).await.unwrap();
    assert!(matches!(
        store.identity_store.unbind(),
        Err(IdentityError::HasLog)
    ));
    store.identity_store.set_name("trellis-0").unwrap();
    assert_eq!(dir.crash_image().open().identity.name, "trellis-0");
}

#[test]
fn a_locked_directory_is_rejected_with_the_process_id() {
    let dir = TestDir::new();
    let store = dir.open();
    std::fs::write(dir.path().join("pid"), "4711\n").unwrap();
    let message = dir.try_open().err().unwrap().to_string();
    assert!(message.contains("in use by process 4711"), "{message}");
    assert!(message.contains("stop that process"), "{message}");
    drop(store);
    dir.open();
}

#[test]
fn a_newer_format_is_rejected_with_advice() {
    let dir = TestDir::new();
    dir.open();
    let newer = trellis_queue::FEATURE_LEVEL + 2;
    std::fs::write(dir.path().join("FORMAT"), format!("trellis {newer}\n")).unwrap();
    let message = dir.try_open().err().unwrap().to_string();
    assert!(
        message.contains(&format!("format {newer}")) && message.contains("use the newer version"),
        "{message}"
    );
}

#[test]
fn an_older_format_is_rejected_with_advice() {
    let dir = TestDir::new();
    dir.open();
    std::fs::write(dir.path().join("FORMAT"), "trellis 1\n").unwrap();
    let message = dir.try_open().err().unwrap().to_string();
    assert!(
        message.contains("format 1") && message.contains("give this node an empty directory"),
        "{message}"
    );
}

#[test]
fn a_directory_without_a_valid_format_file_is_rejected() {
    let dir = TestDir::new();
    dir.open();
    for text in ["", "postgres 2\n"] {
        std::fs::write(dir.path().join("FORMAT"), text).unwrap();
        assert!(matches!(dir.try_open(), Err(OpenError::NoFormat { .. })));
    }
    std::fs::remove_file(dir.path().join("FORMAT")).unwrap();
    assert!(matches!(dir.try_open(), Err(OpenError::NoFormat { .. })));
}
