//! Follows members to new addresses before the membership records them. See design 12.6.

use std::{collections::BTreeMap, sync::Arc};

use tracing::info;
use trellis_consensus::Member;
use trellis_types::NodeId;

use crate::{ClusterContext, peer_client::anonymous_hello};

/// Returns the members, each with the address that it has announced last.
pub(crate) fn current_members(context: &ClusterContext) -> BTreeMap<NodeId, Member> {
    let consensus = context.consensus.get();
    let mut members = context.membership().members;
    for member in members.values_mut() {
        if let Some(address) = consensus.and_then(|consensus| consensus.address_of(member.id)) {
            member.address = address;
        }
    }
    members
}

/// Uses `address` for `node`, if that is a member. The address of another member may come from a
/// copied configuration, so `node` must first answer there.
pub(crate) fn on_announced(context: &Arc<ClusterContext>, node: NodeId, address: &str) {
    let members = current_members(context);
    let has_moved = (members.get(&node)).is_some_and(|member| member.address != address);
    if !has_moved {
        return;
    }
    if members.values().all(|member| member.address != address) {
        return adopt(context, node, address);
    }
    // The caller must not wait for an address that drops packets.
    let (context, address) = (context.clone(), address.to_owned());
    tokio::spawn(async move {
        if (anonymous_hello(&context, &address).await).is_ok_and(|reply| reply.from == node.0) {
            adopt(&context, node, &address);
        }
    });
}

fn adopt(context: &ClusterContext, node: NodeId, address: &str) {
    let consensus = context.consensus.get();
    if consensus.is_some_and(|consensus| consensus.on_address_announced(node, address)) {
        let name = context.name_of(node);
        info!(%node, name, address, "a member reported a new address");
    }
}
