use trellis_rpc::NodeSecret;

use super::*;

const OURS: ClusterId = ClusterId(1);
const OTHER: ClusterId = ClusterId(2);

fn address(node: u8) -> String {
    format!("n{node}:1")
}

fn id(node: u8) -> NodeId {
    NodeId(node.into())
}

fn addresses(nodes: &[u8]) -> BTreeMap<NodeId, String> {
    let pairs = nodes.iter().map(|node| (id(*node), address(*node)));
    pairs.collect()
}

fn fingerprint(node: u8) -> Fingerprint {
    NodeSecret([node; 32]).fingerprint()
}

fn known(node: u8) -> KnownPeer {
    KnownPeer {
        node: id(node),
        fingerprint: Some(fingerprint(node)),
        address: address(node),
        is_named: false,
    }
}

/// The view of node 1, whose cluster has the members 1, 2 and 3.
fn view() -> LocalView {
    LocalView {
        node: id(1),
        cluster: Some(OURS),
        members: addresses(&[1, 2, 3]),
        shards: Some(BTreeMap::new()),
        ..LocalView::default()
    }
}

/// The reply of a node that knows all of its `members`.
fn reply(node: u8, cluster: ClusterId, members: &[u8]) -> Reply {
    Reply {
        node: id(node),
        cluster: Some(cluster),
        fingerprint: fingerprint(node),
        members: addresses(members),
        known: members.iter().copied().map(known).collect(),
    }
}

fn admitted(table: &mut PeerTable, view: &LocalView) -> Vec<u64> {
    table.prune(view);
    table.peers.keys().map(|node| node.0).collect()
}

#[test]
fn a_member_introduces_one_that_the_log_lacks_until_it_is_retired() {
    let mut view = view();
    let mut table = PeerTable::default();
    table.record(&address(2), &reply(2, OURS, &[1, 2, 3, 4]), &view);
    assert_eq!(admitted(&mut table, &view), [2, 3, 4]);
    assert!(table.expected(&view).contains(&address(4)));

    view.retired.insert(id(4));
    assert_eq!(admitted(&mut table, &view), [2, 3]);
    assert!(!table.expected(&view).contains(&address(4)));
}

#[test]
fn only_a_node_itself_changes_its_fingerprint() {
    let view = view();
    let mut table = PeerTable::default();
    table.record(&address(2), &reply(2, OURS, &[1, 2, 3]), &view);
    assert!(table.unresolved(&view).is_empty());
    let with_new_secret = Reply {
        fingerprint: fingerprint(9),
        ..reply(3, OURS, &[1, 2, 3])
    };
    table.record(&address(3), &with_new_secret, &view);
    table.record(&address(2), &reply(2, OURS, &[1, 2, 3]), &view);
    assert_eq!(table.peers[&id(3)].fingerprint, Some(fingerprint(9)));
}

/// The table of node 1 after a start on a directory without secrets.
fn table_without_fingerprints() -> PeerTable {
    let mut table = PeerTable::default();
    for node in [2, 3] {
        let peer = KnownPeer {
            fingerprint: None,
            ..known(node)
        };
        table.peers.insert(id(node), peer);
    }
    table
}

#[test]
fn a_missing_fingerprint_is_taken_from_any_member() {
    let view = view();
    let mut table = table_without_fingerprints();
    let both = BTreeSet::from([address(2), address(3)]);
    assert_eq!(table.unresolved(&view), both);

    table.record(&address(2), &reply(2, OURS, &[1, 2, 3]), &view);
    assert_eq!(table.peers[&id(3)], known(3));
    assert!(table.unresolved(&view).is_empty());
}

#[test]
fn a_member_without_a_fingerprint_is_admitted_only_provisionally() {
    let view = view();
    let mut table = table_without_fingerprints();
    table.record(&address(2), &reply(2, OURS, &[1, 2]), &view);
    assert_eq!(admitted(&mut table, &view), [2, 3]);

    table.end_provisional();
    assert_eq!(admitted(&mut table, &view), [2]);
    assert_eq!(table.unresolved(&view), BTreeSet::from([address(3)]));
}

#[test]
fn an_unrelated_cluster_at_a_members_address_changes_nothing() {
    let view = view();
    let mut table = PeerTable::default();
    table.record(&address(2), &reply(2, OURS, &[1, 2, 3]), &view);
    table.record(&address(3), &reply(7, OTHER, &[7, 8]), &view);
    assert_eq!(admitted(&mut table, &view), [2, 3]);
    assert!(!table.expected(&view).contains(&address(8)));
}

#[test]
fn a_named_cluster_is_admitted_across_a_restart_until_its_shard_is_removed() {
    let mut view = view();
    let mut table = PeerTable::default();
    table.name("alias:1", &reply(7, OTHER, &[7, 8]), &view);
    table.replies.clear();
    assert_eq!(admitted(&mut table, &view), [7, 8]);

    view.shards = Some(BTreeMap::from([(OTHER, vec![address(7), address(8)])]));
    assert_eq!(admitted(&mut table, &view), [7, 8]);
    for node in [7, 8] {
        table.record(&address(node), &reply(node, OTHER, &[7, 8]), &view);
    }
    view.shards = None;
    assert_eq!(admitted(&mut table, &view), [7, 8]);
    view.shards = Some(BTreeMap::new());
    assert!(admitted(&mut table, &view).is_empty());
}

#[test]
fn a_node_that_is_named_on_another_member_is_admitted_while_that_lasts() {
    let view = view();
    let mut table = PeerTable::default();
    let mut with_name = reply(2, OURS, &[1, 2, 3]);
    with_name.known.push(KnownPeer {
        is_named: true,
        ..known(7)
    });
    table.record(&address(2), &with_name, &view);
    table.record(&address(7), &reply(7, OTHER, &[7, 8]), &view);
    assert_eq!(admitted(&mut table, &view), [2, 3, 7, 8]);

    table.record(&address(2), &reply(2, OURS, &[1, 2, 3]), &view);
    assert_eq!(admitted(&mut table, &view), [2, 3]);
}

#[test]
fn a_replaced_node_of_another_shard_is_dropped() {
    let mut view = view();
    view.shards = Some(BTreeMap::from([(OTHER, vec![address(7)])]));
    let mut table = PeerTable::default();
    table.record(&address(7), &reply(7, OTHER, &[7]), &view);
    let replacement = Reply {
        members: BTreeMap::from([(id(9), address(7))]),
        ..reply(9, OTHER, &[])
    };
    table.record(&address(7), &replacement, &view);
    assert_eq!(admitted(&mut table, &view), [9]);
}

#[test]
fn without_a_leader_a_configured_address_admits_only_a_member() {
    let view = LocalView {
        fallback: vec![address(3), address(4), address(5)],
        ..view()
    };
    let mut table = PeerTable::default();
    table.record(&address(3), &reply(6, OURS, &[]), &view);
    table.record(&address(4), &reply(4, OURS, &[]), &view);
    table.record(&address(5), &reply(5, OURS, &[1, 5]), &view);
    assert_eq!(admitted(&mut table, &view), [5, 6]);
}
