//! Starts the leader task when this node wins an election, and ends it with the term.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Role, time};
use trellis_types::manual_link;

use super::task::LeaderTask;
use crate::{
    clock::ClockStart,
    context::NodeContext,
    leader::{
        LeaderHandle,
        handle::{EVENTS_MAX, LeaderState},
    },
    tasks::clock::update_peers,
};

/// Runs the leader task in every term that this node leads. Returns when consensus stops.
pub(crate) async fn watch_role(context: Arc<NodeContext>, consensus: Consensus) {
    let mut role = consensus.role();
    loop {
        let leader_term = role.borrow_and_update().leader_term();
        if let Some(term) = leader_term {
            run_term(&context, &consensus, term).await;
            wait_for_term_end(&mut role, term).await;
        } else if role.changed().await.is_err() {
            return;
        }
    }
}

async fn wait_for_term_end(role: &mut watch::Receiver<Role>, term: u64) {
    while role.borrow_and_update().leader_term() == Some(term) {
        if role.changed().await.is_err() {
            return;
        }
    }
}

async fn run_term(context: &Arc<NodeContext>, consensus: &Consensus, term: u64) {
    let mut role = consensus.role();
    // Applying a read index applies the term's first entry, and with it the whole inherited log.
    loop {
        if role.borrow_and_update().leader_term() != Some(term) {
            return;
        }
        if let Ok(index) = consensus.read_index(None).await
            && consensus
                .wait_applied(index, Duration::from_secs(1))
                .await
                .is_ok()
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if role.borrow_and_update().leader_term() != Some(term) {
        return;
    }
    for report in consensus.voter_clocks(term) {
        context
            .clock
            .record_reading_at(report.node, report.clock.into(), report.received_at);
    }
    update_peers(context, consensus);
    let majority = consensus.membership().all_voters().len() / 2 + 1;
    let last_timestamp = consensus.with_machine(|machine| machine.now());
    let now = time::now();
    let (clock, start) = context.clock.start_leader_clock(
        last_timestamp,
        majority,
        context.settings.max_downtime,
        now,
    );
    match start {
        ClockStart::Warm => info!(term, at = clock.now(now).0, "leading"),
        ClockStart::New => info!(term, "became leader of a new cluster"),
        ClockStart::Cold {
            downtime_ms: Some(step_ms),
        } => info!(
            term,
            at = clock.now(now).0,
            step_ms,
            "became leader after a cold start; timers have advanced by the downtime"
        ),
        ClockStart::Cold { downtime_ms: None } => warn!(
            term,
            at = clock.now(now).0,
            "became leader after a cold start of unknown length; timers continue where they stopped ({})",
            manual_link("docs/operations/maintenance.md#clocks")
        ),
    }
    let leaderless = context.clock.time_since_last_ping(clock.now(now), now);
    let follows_outage = leaderless.is_none_or(|time| time > context.settings.outage_min());
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let state = Arc::new(LeaderState {
        clock,
        quorum_lost: Mutex::new(false),
        live: Mutex::default(),
        delays: Mutex::default(),
        padded_nodes: Mutex::default(),
    });
    *context.leader.lock() = Some(LeaderHandle {
        term,
        events: sender,
        state: state.clone(),
    });
    context.forwarder_wakeup.notify_one();
    LeaderTask::new(
        context.clone(),
        consensus.clone(),
        term,
        state,
        last_timestamp,
        now,
    )
    .run(events, role, follows_outage)
    .await;
    *context.leader.lock() = None;
    info!(term, "no longer the leader");
}
