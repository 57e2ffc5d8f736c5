//! Tests that a disk failure stops a node. The fail-stop hook can be set only once per process, so
//! no other test in this binary may set it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::timeout;
use trellis_consensus::{Role, set_fail_stop_hook};

use crate::support::{Cluster, TEST_TIMEOUT, eventually, put_batch};

#[tokio::test(start_paused = true)]
async fn a_failed_sync_or_write_stops_only_the_affected_node() {
    let reasons = Arc::new(Mutex::new(Vec::<String>::new()));
    let hook_reasons = reasons.clone();
    set_fail_stop_hook(move |reason| hook_reasons.lock().push(reason.into()));
    let stopped = |count: usize| {
        let reasons = reasons.clone();
        move || match reasons.lock().len() {
            stops if stops >= count => Ok(()),
            stops => Err(format!("{stops} stops")),
        }
    };

    let mut cluster = Cluster::with_nodes(3).await;
    cluster.open_incarnation().await;
    cluster.put(3).await;

    // The leader's log fails to sync.
    let leader = cluster.leader().await;
    cluster.node(leader).log.fail_syncs();
    let term = cluster.roles()[&leader]
        .leader_term()
        .expect("the node is the leader");
    let consensus = cluster.node(leader).consensus.clone();
    let proposal = consensus
        .propose(term, put_batch(4, 1, b""))
        .await
        .expect("raft runs");
    eventually("stop", stopped(1)).await;
    eventually("end of raft", || match cluster.roles()[&leader] {
        Role::Stopped => Ok(()),
        role => Err(format!("{role:?}")),
    })
    .await;
    // The followers may have synced the entry, so it could still be committed, but the proposal
    // must not report success.
    assert!(
        timeout(TEST_TIMEOUT, proposal)
            .await
            .expect("the proposal resolves")
            .is_err()
    );
    cluster.stop(leader).await;

    // A follower's state store fails to write.
    let before = reasons.lock().len();
    let leader = cluster.leader().await;
    let other = *cluster
        .nodes
        .keys()
        .find(|id| **id != leader)
        .expect("two are left");
    let index = cluster.propose(put_batch(4, 1, b"")).await;
    cluster.wait_for_agreement(index).await;
    cluster.node(other).state.fail_records();
    cluster.propose(put_batch(5, 1, b"")).await;
    eventually("another stop", stopped(before + 1)).await;
    assert!(
        reasons
            .lock()
            .iter()
            .any(|reason| reason.contains("recording an entry"))
    );
    cluster.shutdown().await;
}
