//! Members that are not heard are asked for where they should be. Whoever has forgotten that it is one
//! of them, because its disk was lost and its configuration names nobody, hears of it that way.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::error;
use trellis_consensus::Member;
use trellis_rpc::ClusterId;

use super::{SharedState, copies};

/// How often a member that is not heard is asked for.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// A member whose newest report is older is asked for: two reports are missing.
const MISSING_AFTER: Duration = Duration::from_secs(1);

/// How long a node without data that knows nobody listens whether somebody takes it for a member,
/// before it forms a cluster of its own: some heartbeats.
const LISTEN: Duration = Duration::from_millis(400);

/// How long it goes on listening for which one, if somebody does.
const LISTEN_ON: Duration = Duration::from_secs(4);

/// Waits for as long as a cluster may still ask for this node.
pub(crate) async fn listen(state: &SharedState) {
    let begun = crate::now();
    while state.missed.get().is_none() {
        let mistaken = state.shared().is_mistaken();
        if crate::since(begun) > if mistaken { LISTEN_ON } else { LISTEN } {
            return;
        }
        sleep(LISTEN / 8).await;
    }
}

/// While the node takes part: asks for members that are not heard. Never returns.
pub(crate) async fn ask_for_missing(state: Arc<SharedState>) {
    loop {
        sleep(ASK_AGAIN).await;
        let members = state.membership().members.into_values();
        let is_missing = |member: &Member| {
            let report = state.table.get(member.id);
            member.id != state.id() && report.is_none_or(|(_, age)| age > MISSING_AFTER)
        };
        let missing: Vec<Member> = members.filter(is_missing).collect();
        // What is found says nothing here: that the question was heard is enough.
        let asked = missing
            .iter()
            .map(|member| copies::look(&state, member.id, &member.address));
        join_all(asked).await;
    }
}

/// A node of `cluster`, found at `by`, asks here for a member of its cluster.
pub(crate) fn asked_for(state: &SharedState, cluster: ClusterId, member: &Member, by: &str) {
    let formed = state.formed();
    let alone = match formed {
        true => state.membership().members.len() == 1,
        false => state.forming.is_alone(),
    };
    if !alone || member.name != state.name() {
        return;
    }
    let what = match formed {
        true => {
            "this node has formed a separate cluster: stop it, move its data directory aside (it has the only copy \
             of any jobs put since then), and start it"
        }
        false => "this node is not configured with any of its members: start it",
    };
    let why = format!(
        "cluster {cluster} has a member {:?} at this address, but {what} with `join = [{by:?}]`; if that member is \
         obsolete, run `trellis member remove {}` on that cluster and restart this node (docs/errors/forming.md)",
        member.name, member.id,
    );
    if state.missed.set(why.clone()).is_ok() && formed {
        error!(why, "refusing all clients");
    }
    state.close_if_missed();
}
