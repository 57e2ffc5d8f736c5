//! When this node leads, and for how long.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};
use trellis_consensus::{Consensus, Role};
use trellis_types::Timestamp;

use super::{
    LeaderHandle,
    handle::{EVENTS_MAX, Shared},
    task::LeaderTask,
};
use crate::{clock::Start, core::Inner};

/// Leads whenever this node is elected, until the process ends.
pub(crate) async fn watch_role(core: Arc<Inner>, consensus: Consensus) {
    let mut role = consensus.role();
    loop {
        let leads = role.borrow_and_update().leads();
        if let Some(term) = leads {
            lead(&core, &consensus, term).await;
            continue_if_over(&mut role, term).await;
        } else if role.changed().await.is_err() {
            return;
        }
    }
}

/// After a term: nothing more is done in it.
async fn continue_if_over(role: &mut watch::Receiver<Role>, term: u64) {
    while role.borrow_and_update().leads() == Some(term) {
        if role.changed().await.is_err() {
            return;
        }
    }
}

async fn lead(core: &Arc<Inner>, consensus: &Consensus, term: u64) {
    let mut role = consensus.role();
    // The first entry of the term is applied when a read index is: now all of the log is known.
    loop {
        if role.borrow_and_update().leads() != Some(term) {
            return;
        }
        if let Ok(index) = consensus.read_index().await
            && consensus
                .wait_applied(index, Duration::from_secs(1))
                .await
                .is_ok()
        {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    if role.borrow_and_update().leads() != Some(term) {
        return;
    }
    for told in consensus.clocks_of_voters(term) {
        core.clocks
            .heard_at(told.node, told.clock.into(), told.heard);
    }
    let members = consensus.membership().members;
    core.clocks.retain(|node| members.contains_key(&node));
    let last = consensus.with_machine(|machine| machine.now());
    let now = crate::now();
    let (clock, start) = core
        .clocks
        .begin_to_lead(last, core.settings.max_downtime, now);
    match start {
        Start::Warm => info!(term, at = clock.now(now).0, "leading"),
        // The log says no time yet: nothing is set that stood differently.
        Start::Cold { .. } if last == Timestamp::default() => {
            info!(term, "became leader of a new cluster");
        }
        Start::Cold { step_ms } => warn!(
            term,
            at = clock.now(now).0,
            step_ms,
            "became leader after a cold start; cluster time was set from wall clocks"
        ),
    }
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let shared = Arc::new(Shared {
        clock,
        silent: Mutex::new(false),
        present: Mutex::default(),
    });
    *core.leading.lock() = Some(LeaderHandle {
        term,
        events: sender,
        shared: shared.clone(),
    });
    core.forward_wake.notify_one();
    LeaderTask::new(core.clone(), consensus.clone(), term, shared, last, now)
        .serve(events, role)
        .await;
    *core.leading.lock() = None;
    info!(term, "no longer the leader");
}
