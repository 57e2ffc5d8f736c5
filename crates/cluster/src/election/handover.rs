//! Hands leadership to another voter while this node has a fault.
//!
//! `Fault::successor` says which [`Fault`]s call for a transfer, and what each demands of the
//! successor. A leader with such a fault transfers leadership as soon as a voter meets that demand.
//! Until then it keeps leading.
//!
//! A leader steps down for only three other reasons:
//!
//! - An operator has asked for a transfer, or for the leader's removal (`membership::admin`).
//! - A majority of its followers is late. It then asks them to elect another
//!   ([`resignation`](super::resignation)).
//! - Raft has seen a later term.

use std::{fmt, sync::Arc, time::Duration};

use tokio::time::{sleep, sleep_until};
use tracing::{info, warn};
use trellis_consensus::{Consensus, time};

use crate::{
    AdminError, ClusterContext,
    faults::Fault,
    membership::{admin, plan::Successor, view::transfer_view},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a damaged leader waits after a failed transfer. It serves normally, and each attempt
/// pauses all writes.
const DAMAGED_RETRY_DELAY: Duration = Duration::from_secs(10);

/// How many times a leader that is about to stop tries to transfer leadership. A new leader needs a
/// moment to learn which voters are reachable.
const STOP_ATTEMPTS: usize = 10;

const STOP_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why this node still leads.
enum Obstacle {
    /// The other voters would pass leadership on.
    OthersAreDraining,
    NoSuccessor,
    TransferFailed(AdminError),
}

/// Applies the rule periodically, and at once after a stall. Never returns.
pub(crate) async fn hand_over_while_faulty(context: Arc<ClusterContext>, consensus: Consensus) {
    loop {
        tokio::select! {
            biased;
            () = context.handover.wakeup.notified() => {}
            () = sleep_until(time::next_tick(CHECK_INTERVAL)) => {}
        }
        if !can_hand_over(&context) || admin::has_transfer_just_failed(&context) {
            continue;
        }
        let Some((fault, successor)) = context.reason_to_hand_over() else {
            continue;
        };
        let failed_at = *context.handover.failed_at.lock();
        let has_failed_recently = failed_at.is_some_and(|at| time::since(at) < DAMAGED_RETRY_DELAY);
        if fault == Fault::Damaged && has_failed_recently {
            continue;
        }
        // Each fault has its own warning, so waiting for a successor is not logged.
        if let Err(Obstacle::TransferFailed(error)) =
            hand_over(&context, &consensus, fault, successor).await
        {
            warn!(?fault, refused = %error, "cannot transfer leadership");
        }
    }
}

/// Hands over for a drain, which waits for the result. The process is about to end, so an unfit
/// successor is better than the election that would follow.
pub(crate) async fn hand_over_before_stop(context: &ClusterContext, consensus: &Consensus) {
    for attempt in 1..=STOP_ATTEMPTS {
        if !can_hand_over(context) {
            return;
        }
        match hand_over(context, consensus, Fault::Draining, Successor::NotDraining).await {
            Ok(()) => {}
            Err(Obstacle::OthersAreDraining) => {
                info!("this node remains the leader, because the other voters are draining too");
                return;
            }
            Err(obstacle) => {
                if attempt == 1 {
                    warn!(refused = %obstacle, "draining, but no node can take over leadership yet; retrying for 2 s");
                }
                sleep(STOP_RETRY_DELAY).await;
            }
        }
    }
}

fn can_hand_over(context: &ClusterContext) -> bool {
    context.role().leader_term().is_some() && context.membership().all_voters().len() > 1
}

async fn hand_over(
    context: &ClusterContext,
    consensus: &Consensus,
    fault: Fault,
    successor: Successor,
) -> Result<(), Obstacle> {
    let _turn = context.handover.turn.lock().await;
    // The previous holder of the lock may have handed over.
    if !can_hand_over(context) {
        return Ok(());
    }
    let view = transfer_view(context, consensus).await;
    let Some(to) = view.successor(successor) else {
        return Err(if view.has_only_draining_candidates() {
            Obstacle::OthersAreDraining
        } else {
            Obstacle::NoSuccessor
        });
    };
    info!(?fault, to = context.name_of(to), "handing over leadership");
    let transfer = admin::transfer_to(context, consensus, to).await;
    transfer.map(drop).map_err(Obstacle::TransferFailed)
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OthersAreDraining => f.write_str("the other voters are draining too"),
            Self::NoSuccessor => f.write_str("no other voter is reachable"),
            Self::TransferFailed(error) => error.fmt(f),
        }
    }
}
