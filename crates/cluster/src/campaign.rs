//! Decides whether this node may campaign (design 14.4).
//!
//! A node that is unfit to lead leaves the election to the others. It campaigns if none of them
//! wins, because its log may be the only one that a majority accepts.

use std::{sync::Arc, time::Duration};

use tracing::warn;
use trellis_consensus::{Consensus, time};

use crate::{
    ClusterContext,
    membership::{admin, view::cluster_view},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a fit node may need to win, after the leader lease and its election timeout.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// Never returns.
pub(crate) async fn control_campaigns(context: Arc<ClusterContext>, consensus: Consensus) {
    let turn = consensus.settings().election_max * 2 + ELECTION_TIME;
    let (mut ticks, started_at) = (time::ticker(CHECK_INTERVAL), time::now());
    let mut has_followed_while_draining = false;
    loop {
        ticks.tick().await;
        let leaderless_for = context.leader_contact_age();
        let leaderless_for = leaderless_for.unwrap_or_else(|| time::since(started_at));
        // A leader that has resigned has the longest log, so it must wait for a drained node too.
        let wait = if context.is_suspect() { turn * 2 } else { turn };
        consensus.allow_campaign(context.can_lead() || leaderless_for > wait);

        // The drain itself transfers the leadership that the node had when it began.
        if context.role().leader_term().is_none() {
            has_followed_while_draining = context.is_draining();
        } else if has_followed_while_draining
            && !context.can_lead()
            && let Some(to) = cluster_view(&context, &consensus).fit_transferee()
            && let Err(error) = admin::transfer_to(&context, &consensus, to).await
        {
            warn!(refused = %error, "this node is draining, but cannot transfer leadership");
        }
    }
}
