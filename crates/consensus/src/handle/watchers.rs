//! The background tasks that run for as long as Raft does.

use std::{sync::Arc, time::Duration};

use openraft::{
    Raft, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal,
    metrics::RaftServerMetrics,
};

use tokio::sync::watch;

use super::Consensus;
use crate::{
    Role, StateStore, fail_stop,
    raft::{StateMachine, TypeConfig},
    time,
};

/// Publishes this node's role and keeps the address book up to date until Raft stops. If Raft stopped because of a
/// storage error or a panic, this ends the process.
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

/// Triggers a heartbeat every `period` while this node is the leader.
///
/// openraft's own heartbeats are sent on its tick, which is too coarse and is paused on a leader.
pub(super) async fn send_heartbeats(
    raft: Raft<TypeConfig, StateMachine>,
    mut role: watch::Receiver<Role>,
    period: Duration,
) {
    while role
        .wait_for(|role| role.leader_term().is_some())
        .await
        .is_ok()
    {
        let mut ticker = time::ticker(period);
        loop {
            tokio::select! {
                _ = ticker.tick() => {
                    if raft.trigger().heartbeat().await.is_err() {
                        return;
                    }
                }
                changed = role.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    if role.borrow_and_update().leader_term().is_none() {
                        break;
                    }
                }
            }
        }
    }
}

/// Pauses openraft's tick on a leader, and on a follower that receives heartbeats. The tick only starts elections, and
/// would otherwise cause most of an idle node's wakeups.
///
/// The tick runs again at most `election_min` after the last heartbeat, so it delays no election.
pub(super) async fn pause_needless_ticks(consensus: Consensus) {
    let period = consensus.0.settings.election_min / 2;
    let mut role = consensus.role();
    let mut checks = time::ticker(period);
    let mut is_ticking = true;
    loop {
        tokio::select! {
            _ = checks.tick() => {}
            changed = role.changed() => {
                if changed.is_err() || *role.borrow() == Role::Stopped {
                    return;
                }
            }
        }
        let must_tick = match *role.borrow() {
            Role::Leader { .. } => false,
            Role::Follower { .. } | Role::Learner { .. } => {
                !consensus.0.inbound.has_heartbeat_within(period)
            }
            Role::Candidate { .. } | Role::Stopped => true,
        };
        if std::mem::replace(&mut is_ticking, must_tick) != must_tick {
            consensus.0.raft.runtime_config().tick(must_tick);
        }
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
