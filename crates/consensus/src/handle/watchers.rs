//! The background tasks that run for as long as Raft does.

use std::sync::Arc;

use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal,
    metrics::RaftServerMetrics,
};

use super::Consensus;
use crate::{
    Role, StateStore, fail_stop,
    raft::{StateMachine, TypeConfig},
};

/// Publishes this node's role and keeps the address book up to date until Raft stops. If Raft
/// stopped because of a storage error or a panic, this ends the process.
pub(super) async fn watch_role(consensus: Consensus) {
    let mut server = consensus.0.raft.server_metrics();
    loop {
        let role = {
            let server = server.borrow_watched();
            consensus
                .0
                .addresses
                .set_membership(&server.membership_config);
            role_from_metrics(&server)
        };
        consensus
            .0
            .role
            .send_if_modified(|current| std::mem::replace(current, role) != role);
        if server.changed().await.is_err() {
            break;
        }
    }
    consensus.0.inbound.set_running(false);
    consensus.0.role.send_replace(Role::Stopped);
    let final_state = consensus
        .0
        .raft
        .metrics()
        .borrow_watched()
        .running_state
        .clone();
    match final_state {
        Err(Fatal::StorageError(error)) => fail_stop(error),
        Err(Fatal::Panicked) => fail_stop("raft has panicked"),
        Err(Fatal::Stopped) | Ok(()) => {}
    }
}

/// Reports to the state store how far the log is synced (design 10.2).
pub(super) async fn watch_log(raft: Raft<TypeConfig, StateMachine>, store: Arc<dyn StateStore>) {
    let mut progress = raft.watch_log_progress();
    while let Ok(point) = progress.next().await {
        if let Some(last) = point.and_then(|point| point.last_log_id) {
            store.log_flushed(last.index);
        }
    }
}

fn role_from_metrics(metrics: &RaftServerMetrics<TypeConfig>) -> Role {
    let (term, leader) = (metrics.vote.leader_id.term, metrics.current_leader);
    match metrics.state {
        ServerState::Leader => Role::Leader { term },
        ServerState::Follower => Role::Follower { term, leader },
        ServerState::Candidate => Role::Candidate { term },
        ServerState::Learner => Role::Learner { term, leader },
        ServerState::Shutdown => Role::Stopped,
    }
}
