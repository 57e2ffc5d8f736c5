//! Tests of the bootstrap decisions.

use trellis_consensus::{Member, Membership, Position};

use super::*;
use crate::startup::hello::DurableProgress;

const X: ClusterId = ClusterId(1);
const Y: ClusterId = ClusterId(2);

fn seed(name: &str) -> Seed {
    Seed {
        name: name.into(),
        address: format!("{name}:1"),
    }
}

fn config(name: &str) -> BootstrapConfig {
    let id = NodeId(name.bytes().last().map_or(0, u64::from));
    let initial_members = ["n0", "n1", "n2"].map(seed).into();
    BootstrapConfig {
        id,
        name: name.into(),
        initial_members,
        join: Vec::new(),
    }
}

fn empty_node(name: &str, cluster: Option<ClusterId>) -> HelloResponse {
    HelloResponse {
        from: config(name).id,
        name: name.into(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster,
        has_log: false,
        is_leader: false,
        leader: None,
        membership: Membership::default(),
        caller_progress: DurableProgress::default(),
        removed: false,
        duplicate: None,
        awaited_members: Vec::new(),
        founding_obstacle: None,
    }
}

fn member_response(name: &str, members: &[&str]) -> HelloResponse {
    let members: BTreeMap<NodeId, Member> = members
        .iter()
        .map(|name| {
            let Seed { name, address } = seed(name);
            let id = config(&name).id;
            (id, Member { id, name, address })
        })
        .collect();
    let membership = Membership {
        position: Some(Position {
            term: 1,
            leader: NodeId(1),
            index: 1,
        }),
        voters: vec![members.keys().copied().collect()],
        members,
    };
    HelloResponse {
        has_log: true,
        membership,
        ..empty_node(name, Some(X))
    }
}

fn round(bound_cluster: Option<ClusterId>, received: Vec<HelloResponse>) -> DiscoveryRound {
    let mut responses: BTreeMap<String, Result<HelloResponse, String>> = ["n0", "n1", "n2"]
        .into_iter()
        .map(|name| (seed(name).address, Err("connection refused".to_owned())))
        .collect();
    for response in received {
        responses.insert(seed(&response.name).address, Ok(response));
    }
    DiscoveryRound {
        bound_cluster,
        responses,
        founding_obstacle: None,
    }
}

fn wait_reason(step: BootstrapStep) -> String {
    match step {
        BootstrapStep::Wait(reason) => reason,
        other => panic!("expected to wait, got {other:?}"),
    }
}

#[test]
fn a_node_without_initial_members_bootstraps_alone() {
    let alone = BootstrapConfig {
        initial_members: Vec::new(),
        ..config("n0")
    };
    assert_eq!(
        alone.next_step(&DiscoveryRound::default()),
        BootstrapStep::Initialize(None)
    );
    let bound = DiscoveryRound {
        bound_cluster: Some(X),
        ..DiscoveryRound::default()
    };
    assert_eq!(
        alone.next_step(&bound),
        BootstrapStep::Initialize(Some(X)),
        "the node restarted after binding itself"
    );
}

#[test]
fn the_initializer_waits_for_all_initial_members() {
    let initializer = config("n0");
    let reason = wait_reason(initializer.next_step(&round(None, vec![empty_node("n1", None)])));
    assert!(
        reason.contains("n2:1: connection refused"),
        "the message names the missing node: {reason}"
    );
    let all = vec![empty_node("n1", None), empty_node("n2", None)];
    assert_eq!(
        initializer.next_step(&round(None, all)),
        BootstrapStep::Initialize(None)
    );
}

#[test]
fn a_restarted_initializer_reuses_its_cluster_id() {
    let all = vec![empty_node("n1", Some(X)), empty_node("n2", None)];
    assert_eq!(
        config("n0").next_step(&round(Some(X), all)),
        BootstrapStep::Initialize(Some(X))
    );
}

#[test]
fn the_initializer_waits_if_a_peer_is_bound_elsewhere() {
    let all = vec![empty_node("n1", Some(X)), empty_node("n2", None)];
    let reason = wait_reason(config("n0").next_step(&round(None, all.clone())));
    assert!(
        reason.contains("n1 is bound") && reason.contains("`trellis member unbind`"),
        "{reason}"
    );
    wait_reason(config("n0").next_step(&round(Some(Y), all)));
}

#[test]
fn only_the_node_with_the_smallest_name_initializes() {
    let all = vec![empty_node("n0", None), empty_node("n2", None)];
    let reason = wait_reason(config("n1").next_step(&round(None, all.clone())));
    assert!(reason.contains("waiting for n0"), "{reason}");
    assert_eq!(
        config("n1").next_step(&round(Some(X), all)),
        BootstrapStep::AwaitFirstEntry(X)
    );
}

#[test]
fn a_waiting_node_reports_a_peer_bound_to_a_cluster_that_is_not_running() {
    let reason = wait_reason(config("n1").next_step(&round(None, vec![empty_node("n2", Some(X))])));
    assert!(
        reason.contains("n2 is bound to cluster") && reason.contains("is not running"),
        "{reason}"
    );
}

#[test]
fn an_empty_node_never_initializes_if_a_cluster_exists() {
    let existing = member_response("n1", &["n0", "n1", "n2"]);
    // The membership lists its ID: it was bound during the bootstrap, and has not received the
    // first entry yet.
    assert_eq!(
        config("n2").next_step(&round(Some(X), vec![existing.clone()])),
        BootstrapStep::AlreadyMember(X)
    );
    // A node with a known name and a new ID has lost its disk.
    let replacement = BootstrapConfig {
        id: NodeId(77),
        ..config("n0")
    };
    assert_eq!(
        replacement.next_step(&round(None, vec![existing])),
        BootstrapStep::Join {
            cluster: X,
            via: vec!["n1:1".into()]
        }
    );
}

#[test]
fn an_unknown_node_joins_only_if_configured_to() {
    let existing = member_response("n1", &["n0", "n1"]);
    let reason = wait_reason(config("n2").next_step(&round(None, vec![existing.clone()])));
    assert!(reason.contains("`trellis member add`"), "{reason}");
    let joining = BootstrapConfig {
        initial_members: Vec::new(),
        join: vec!["n1:1".into()],
        ..config("n2")
    };
    assert_eq!(
        joining.next_step(&round(None, vec![existing])),
        BootstrapStep::Join {
            cluster: X,
            via: vec!["n1:1".into()]
        }
    );
}

#[test]
fn a_joining_node_never_initializes() {
    let joining = BootstrapConfig {
        join: vec!["n1:1".into()],
        ..config("n0")
    };
    let all = vec![empty_node("n1", None), empty_node("n2", None)];
    assert!(
        wait_reason(joining.next_step(&round(None, all)))
            .contains("no node of an existing cluster")
    );
    let join_only = BootstrapConfig {
        initial_members: Vec::new(),
        ..joining
    };
    wait_reason(join_only.next_step(&DiscoveryRound::default()));
}

#[test]
fn a_bound_node_does_not_join_another_cluster() {
    let existing = member_response("n1", &["n0", "n1", "n2"]);
    let reason = wait_reason(config("n2").next_step(&round(Some(Y), vec![existing])));
    assert!(
        reason.contains(&X.to_string()) && reason.contains(&Y.to_string()),
        "{reason}"
    );
}

#[test]
fn a_node_binds_to_only_one_cluster() {
    let request = |cluster| BindRequest {
        cluster,
        from: "n0".into(),
        initial_members: config("n0").initial_members,
    };
    let peer = config("n1");
    assert_eq!(peer.check_bind(false, None, &request(X)), Ok(()));
    assert_eq!(
        peer.check_bind(false, Some(X), &request(X)),
        Ok(()),
        "a repeated request succeeds"
    );
    let error = peer
        .check_bind(false, Some(Y), &request(X))
        .map_err(|error| error.to_string());
    assert!(error.is_err_and(|text| text.contains("unbind")));
    let existing = peer.check_bind(true, Some(X), &request(X));
    assert!(matches!(
        existing,
        Err(BindClusterError::AlreadyMember { .. })
    ));
}

#[test]
fn a_bind_request_with_other_initial_members_is_refused() {
    let mut request = BindRequest {
        cluster: X,
        from: "n0".into(),
        initial_members: config("n0").initial_members,
    };
    request.initial_members.reverse();
    assert_eq!(
        config("n1").check_bind(false, None, &request),
        Ok(()),
        "the order of the list does not matter"
    );
    request.initial_members.pop();
    let error = config("n1").check_bind(false, None, &request);
    assert!(matches!(
        error,
        Err(BindClusterError::ConfigMismatch { .. })
    ));
    let from_non_initializer = BindRequest {
        from: "n2".into(),
        initial_members: config("n0").initial_members,
        ..request
    };
    assert!(
        config("n1")
            .check_bind(false, None, &from_non_initializer)
            .is_err(),
        "the sender is not the initializer"
    );
}

/// A restored cluster's membership has one node. The others are known only from that node's
/// `initial_members`.
#[test]
fn a_node_that_a_restored_cluster_awaits_joins_automatically() {
    let restored = HelloResponse {
        awaited_members: vec!["n1".to_owned(), "n2".to_owned()],
        ..member_response("n0", &["n0"])
    };
    let via = vec![seed("n0").address];
    let join = BootstrapStep::Join { cluster: X, via };
    assert_eq!(
        config("n1").next_step(&round(None, vec![restored.clone()])),
        join
    );
    let unlisted = BootstrapConfig {
        name: "n7".to_owned(),
        ..config("n1")
    };
    let step = unlisted.next_step(&round(None, vec![restored]));
    assert!(matches!(step, BootstrapStep::Wait(_)), "{step:?}");
}

#[test]
fn a_survivor_prevents_founding_but_no_replacement() {
    let sought = |received| DiscoveryRound {
        founding_obstacle: Some("n3 runs".to_owned()),
        ..round(None, received)
    };
    let empty = || vec![empty_node("n1", None), empty_node("n2", None)];
    for name in ["n0", "n1"] {
        let step = config(name).next_step(&sought(empty()));
        assert_eq!(wait_reason(step), "n3 runs");
    }

    // The survivor reaches only n2.
    let mut received = empty();
    received[1].founding_obstacle = Some("n3 runs".to_owned());
    let step = config("n0").next_step(&round(None, received));
    assert_eq!(wait_reason(step), "n3 runs");

    let replacement = BootstrapConfig {
        id: NodeId(999),
        ..config("n0")
    };
    let member = member_response("n1", &["n0", "n1", "n2"]);
    let step = replacement.next_step(&sought(vec![member]));
    assert!(matches!(step, BootstrapStep::Join { .. }), "{step:?}");
}
