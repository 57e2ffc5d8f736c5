//! Admits the nodes that run 0.8.0, which have no secret.
//!
//! Such a node is *old*: it is known without a fingerprint, and its ID alone is accepted. Anyone
//! can read that ID, so the peer port is closed to strangers only once no node is old.
//!
//! When `OLDEST_PEER` rises above 0.8, delete this module and make the fingerprint mandatory.

use std::collections::BTreeMap;

use trellis_consensus::Membership;
use trellis_rpc::KnownPeer;
use trellis_types::NodeId;

/// Whether `peer` is admitted without a secret. It is also dialed every second, to notice its
/// upgrade.
pub(super) fn is_old(peer: &KnownPeer) -> bool {
    peer.fingerprint.is_none()
}

/// Returns the members as old nodes. This applies to a membership that comes from 0.8.0, in a data
/// directory or in a reply, because that release does not say which members have a secret. They
/// must be admitted even if they have moved and cannot be dialed.
pub(super) fn assume_old(membership: &Membership) -> Vec<KnownPeer> {
    let members = membership.members.values();
    members
        .map(|member| KnownPeer {
            node: member.id,
            fingerprint: None,
            address: member.address.clone(),
            is_named: false,
        })
        .collect()
}

/// Returns the names of the old members, and the addresses of the other old nodes.
pub(crate) fn names(known: &BTreeMap<NodeId, KnownPeer>, membership: &Membership) -> Vec<String> {
    let old = known.values().filter(|peer| is_old(peer));
    old.map(|peer| match membership.members.get(&peer.node) {
        Some(member) => member.name.clone(),
        None => peer.address.clone(),
    })
    .collect()
}
