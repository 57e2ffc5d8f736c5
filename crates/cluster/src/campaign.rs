//! Decides when this node campaigns (design 14.4).
//!
//! openraft's election timeout is fixed, but an election needs several syncs in sequence. With slow
//! disks, each election would be interrupted by the next. Once a term has begun without a leader,
//! this task therefore takes over the timeout, and doubles it with each further term.
//!
//! A node that is unfit to lead leaves the election to the others. It campaigns if none of them
//! wins, because its log may be the only one that a majority accepts.

use std::{sync::Arc, time::Duration};

use tracing::warn;
use trellis_consensus::{Consensus, ELECTION_BACKOFF_MAX, Role, time};

use crate::{
    ClusterContext,
    membership::{admin, view::cluster_view},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a fit node may need to win, after the leader lease and its election timeout.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// Returns when consensus stops.
pub(crate) async fn control_campaigns(context: Arc<ClusterContext>, consensus: Consensus) {
    let settings = *consensus.settings();
    let random_timeout = || rand::random_range(settings.election_min..settings.election_max);
    let (mut role, mut ticks) = (consensus.role(), time::ticker(CHECK_INTERVAL));
    let started_at = time::now();
    let (mut term, mut term_seen_at) = (consensus.metrics().term, started_at);
    // The factor of the timeout, or 0 if this node has had contact with the leader of `term`.
    let mut backoff = 0;
    let mut timeout = (started_at, random_timeout());
    let mut was_elected_draining = false;
    loop {
        tokio::select! {
            changed = role.changed() => {
                if changed.is_err() {
                    return;
                }
                timeout = (time::now(), random_timeout());
                was_elected_draining = context.is_draining();
            }
            _ = ticks.tick() => {}
        }
        let current = *role.borrow_and_update();
        let contact_age = context.leader_contact_age();
        let current_term = consensus.metrics().term;
        if std::mem::replace(&mut term, current_term) != current_term {
            term_seen_at = time::now();
            backoff = (backoff * 2).clamp(1, ELECTION_BACKOFF_MAX);
        } else if contact_age.is_some_and(|age| age < time::since(term_seen_at)) {
            backoff = 0;
        }
        let leaderless_for = contact_age.unwrap_or_else(|| time::since(started_at));
        let may_campaign =
            context.can_lead() || leaderless_for > settings.election_max * 2 + ELECTION_TIME;
        // A leader campaigns only after a failed transfer, and only openraft can make it do so.
        let is_leader = matches!(current, Role::Leader { .. });
        consensus.allow_campaign(may_campaign && (backoff == 0 || is_leader));
        if may_campaign && backoff > 0 && time::since(timeout.0) >= timeout.1 * backoff {
            timeout = (time::now(), random_timeout());
            consensus.campaign().await;
        }
        if is_leader && was_elected_draining && !context.can_lead() {
            hand_over(&context, &consensus).await;
        }
    }
}

/// Transfers the leadership of a drained node, once a fit voter can take it.
async fn hand_over(context: &ClusterContext, consensus: &Consensus) {
    if context.leader_term().is_some()
        && let Some(to) = cluster_view(context, consensus).fit_transferee()
        && let Err(error) = admin::transfer_to(context, consensus, to).await
    {
        warn!(refused = %error, "this node is draining, but cannot transfer leadership");
    }
}
