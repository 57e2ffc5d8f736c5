//! Members that are not heard are asked for where they should be. Whoever has forgotten that it is one
//! of them, because its disk was lost and its configuration names nobody, hears of it that way.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::sleep;
use tracing::error;
use trellis_consensus::Member;
use trellis_rpc::ClusterId;

use super::{ClusterContext, duplicate};

/// How often a member that is not heard is asked for.
const HELLO_INTERVAL: Duration = Duration::from_millis(200);

/// A member whose newest report is older is asked for: two reports are missing.
const MISSING_REPORT_AGE: Duration = Duration::from_secs(1);

/// How long a node without data that knows nobody listens whether somebody takes it for a member,
/// before it forms a cluster of its own: some heartbeats.
const LISTEN_TIME: Duration = Duration::from_millis(400);

/// How long it goes on listening for which one, if somebody does.
const EXTENDED_LISTEN_TIME: Duration = Duration::from_secs(4);

/// Waits for as long as a cluster may still ask for this node.
pub(crate) async fn listen_for_cluster(context: &ClusterContext) {
    let start = crate::now();
    while context.expected_elsewhere.get().is_none() {
        let was_contacted = context.peer_identity().saw_foreign_request();
        if crate::since(start)
            > if was_contacted {
                EXTENDED_LISTEN_TIME
            } else {
                LISTEN_TIME
            }
        {
            return;
        }
        sleep(LISTEN_TIME / 8).await;
    }
}

/// While the node takes part: asks for members that are not heard. Never returns.
pub(crate) async fn contact_missing_members(context: Arc<ClusterContext>) {
    loop {
        sleep(HELLO_INTERVAL).await;
        let members = context.membership().members.into_values();
        let is_missing = |member: &Member| {
            let report = context.member_table.get(member.id);
            member.id != context.id() && report.is_none_or(|(_, age)| age > MISSING_REPORT_AGE)
        };
        let missing: Vec<Member> = members.filter(is_missing).collect();
        // What is found says nothing here: that the question was heard is enough.
        let calls = missing
            .iter()
            .map(|member| duplicate::probe_address(&context, member.id, &member.address));
        join_all(calls).await;
    }
}

/// A node of `cluster`, found at `by`, asks here for a member of its cluster.
pub(crate) fn on_hello_for_member(
    context: &ClusterContext,
    cluster: ClusterId,
    member: &Member,
    caller_address: &str,
) {
    let has_log = context.has_log();
    let alone = match has_log {
        true => context.membership().members.len() == 1,
        false => context.bootstrap.is_alone(),
    };
    if !alone || member.name != context.name() {
        return;
    }
    let advice = match has_log {
        true => {
            "this node has formed a separate cluster: stop it, move its data directory aside (it has the only copy \
             of any jobs put since then), and start it"
        }
        false => "this node is not configured with any of its members: start it",
    };
    let reason = format!(
        "cluster {cluster} has a member {:?} at this address, but {advice} with `join = [{caller_address:?}]`; if that member is \
         obsolete, run `trellis member remove {}` on that cluster and restart this node (docs/errors/forming.md)",
        member.name, member.id,
    );
    if context.expected_elsewhere.set(reason.clone()).is_ok() && has_log {
        error!(why = reason, "refusing all clients");
    }
    context.close_if_expected_elsewhere();
}
