//! Tracks the current address of each member.
//!
//! openraft passes a member's address only when it creates a client, and a leader can keep that
//! client for its whole term. A member can restart at another address, so clients look up the
//! address here for each call.
//!
//! An address normally comes from the latest membership in the log. A member that has moved can
//! also announce its new address directly (design 12.6). This is necessary because, if a majority
//! has moved, no leader could be elected to record the new addresses.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use trellis_types::NodeId;

use super::{LogId, MemberInfo, StoredMembership};
use crate::Member;

/// The recorded and announced addresses of the members. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct AddressBook(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    /// The log entry of the membership from which `recorded` was taken.
    position: Option<LogId>,
    recorded: BTreeMap<NodeId, MemberInfo>,
    /// The addresses that members have announced. They override those in `recorded`.
    announced: BTreeMap<NodeId, String>,
}

impl AddressBook {
    /// Adopts `membership`. It may be older than the previous one if the log was truncated.
    pub(crate) fn set_membership(&self, membership: &StoredMembership) {
        let mut inner = self.0.lock();
        let inner = &mut *inner;
        if inner.position == *membership.log_id() {
            return;
        }
        inner.position = *membership.log_id();
        let recorded: BTreeMap<_, _> = membership
            .nodes()
            .map(|(id, info)| (*id, info.clone()))
            .collect();
        // If a member's record has changed, it is newer than that member's announcement.
        inner
            .announced
            .retain(|id, _| recorded.get(id) == inner.recorded.get(id));
        inner.recorded = recorded;
    }

    /// Records that the member `id` has announced `address`, and returns whether its address has
    /// changed.
    ///
    /// The announcement is ignored if `id` is not a member, or if the address is empty.
    pub(crate) fn on_announced(&self, id: NodeId, address: &str) -> bool {
        let mut inner = self.0.lock();
        let Some(recorded) = inner.recorded.get(&id) else {
            return false;
        };
        if recorded.address == address {
            return inner.announced.remove(&id).is_some();
        }
        let already_announced = inner
            .announced
            .get(&id)
            .is_some_and(|already_announced| already_announced == address);
        if address.is_empty() || already_announced {
            return false;
        }
        inner.announced.insert(id, address.to_owned());
        true
    }

    /// Returns the current address of `id`, or `None` if it is not a member.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<String> {
        let inner = self.0.lock();
        let recorded = inner.recorded.get(&id)?;
        Some(
            inner
                .announced
                .get(&id)
                .unwrap_or(&recorded.address)
                .clone(),
        )
    }

    /// Returns the member `id` with its current address. Uses `fallback` if the membership does not
    /// include it, or not yet.
    pub(crate) fn member(&self, id: NodeId, fallback: &MemberInfo) -> Member {
        let inner = self.0.lock();
        let mut member = inner.recorded.get(&id).unwrap_or(fallback).to_member(id);
        if let Some(address) = inner.announced.get(&id) {
            member.address.clone_from(address);
        }
        member
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::raft::LeaderId;

    fn member_info(address: &str) -> MemberInfo {
        MemberInfo {
            name: "b".into(),
            address: address.into(),
        }
    }

    fn membership(index: u64, address: &str) -> StoredMembership {
        let two = NodeId(2);
        let nodes = BTreeMap::from([(two, member_info(address))]);
        let membership = openraft::Membership::new(vec![BTreeSet::from([two])], nodes);
        let leader = LeaderId {
            term: 1,
            node_id: NodeId(1),
        };
        StoredMembership::new(
            Some(LogId::new(leader, index)),
            membership.expect("the membership is valid"),
        )
    }

    #[test]
    fn addresses_follow_the_current_membership() {
        let addresses = AddressBook::default();
        let address = |id| addresses.member(NodeId(id), &member_info("b:1")).address;
        assert_eq!(address(2), "b:1", "no membership is known yet");
        addresses.set_membership(&membership(5, "b:2"));
        assert_eq!(address(2), "b:2");
        assert_eq!(address(3), "b:1", "node 3 is not a member");
        addresses.set_membership(&membership(9, "b:3"));
        assert_eq!(address(2), "b:3");
        addresses.set_membership(&membership(5, "b:2"));
        assert_eq!(address(2), "b:2", "entry 9 was truncated");
    }

    #[test]
    fn an_announced_address_is_used_until_the_membership_records_a_new_one() {
        let addresses = AddressBook::default();
        let address = || addresses.member(NodeId(2), &member_info("b:1")).address;
        assert!(
            !addresses.on_announced(NodeId(2), "b:2"),
            "there are no members yet"
        );
        addresses.set_membership(&membership(5, "b:1"));
        assert!(addresses.on_announced(NodeId(2), "b:2"));
        assert!(
            !addresses.on_announced(NodeId(2), "b:2"),
            "the address is unchanged"
        );
        assert_eq!(address(), "b:2");
        addresses.set_membership(&membership(6, "b:1"));
        assert_eq!(
            address(),
            "b:2",
            "the new membership does not change this member"
        );
        assert_eq!(addresses.address_of(NodeId(2)).as_deref(), Some("b:2"));
        assert_eq!(addresses.address_of(NodeId(3)), None);
        addresses.set_membership(&membership(7, "b:3"));
        assert_eq!(address(), "b:3");
        assert!(addresses.on_announced(NodeId(2), "b:4"));
        assert!(
            addresses.on_announced(NodeId(2), "b:3"),
            "it returned to its recorded address"
        );
        assert_eq!(address(), "b:3");
    }

    #[test]
    fn a_member_can_announce_the_address_of_another() {
        let addresses = AddressBook::default();
        let mut both = membership(5, "b:1");
        let mut nodes: BTreeMap<_, _> =
            both.nodes().map(|(id, info)| (*id, info.clone())).collect();
        nodes.insert(NodeId(3), member_info("c:1"));
        let voters = vec![BTreeSet::from([NodeId(2), NodeId(3)])];
        let log_id = *both.log_id();
        both = StoredMembership::new(
            log_id,
            openraft::Membership::new(voters, nodes).expect("the membership is valid"),
        );
        addresses.set_membership(&both);
        assert!(addresses.on_announced(NodeId(2), "c:1"));
        assert!(
            !addresses.on_announced(NodeId(2), ""),
            "an empty address is ignored"
        );
        assert_eq!(
            addresses.member(NodeId(2), &member_info("b:0")).address,
            "c:1"
        );
    }
}
