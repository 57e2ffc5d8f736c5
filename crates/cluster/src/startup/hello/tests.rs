//! Tests of the hello handshake's decision.

use trellis_consensus::{Member, Position};

use super::*;

const OURS: ClusterId = ClusterId(7);

fn membership(index: u64, ids: &[u64]) -> Membership {
    let ids: BTreeSet<NodeId> = ids.iter().copied().map(NodeId).collect();
    Membership {
        position: Some(Position {
            term: 1,
            leader: NodeId(1),
            index,
        }),
        voters: vec![ids.clone()],
        members: ids
            .into_iter()
            .map(|id| {
                let name = format!("n{}", id.0);
                (
                    id,
                    Member {
                        id,
                        address: format!("{name}:1"),
                        name,
                    },
                )
            })
            .collect(),
    }
}

/// Returns node 1 of three, restarted with epoch 4, term 3 and log index 90.
fn restarted() -> LocalProgress {
    LocalProgress {
        id: NodeId(1),
        name: "n1".into(),
        epoch: Epoch(4),
        term: 3,
        flushed: 90,
        membership: membership(0, &[1, 2, 3]),
        cluster: OURS,
        initial_voters: BTreeSet::new(),
    }
}

fn response(from: u64) -> HelloResponse {
    HelloResponse {
        from: NodeId(from),
        name: format!("n{from}"),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: Some(OURS),
        has_log: true,
        is_leader: false,
        leader: None,
        membership: membership(0, &[1, 2, 3]),
        caller_progress: DurableProgress {
            epoch: Epoch(4),
            term: 3,
            flushed: 90,
        },
        removed: false,
        duplicate: None,
        awaited_members: Vec::new(),
        founding_obstacle: None,
    }
}

fn decide(
    local: &LocalProgress,
    responses: impl IntoIterator<Item = HelloResponse>,
) -> HelloDecision {
    decide_hello(
        local,
        &responses
            .into_iter()
            .map(|response| (response.from, response))
            .collect(),
    )
}

fn assert_waits_for(decision: &HelloDecision, needle: &str) {
    match decision {
        HelloDecision::Wait(reason) => {
            assert!(reason.contains(needle), "{reason:?} lacks {needle:?}")
        }
        other => panic!("expected to wait for {needle}, got {other:?}"),
    }
}

#[test]
fn a_restarted_node_waits_for_a_leaderless_majority() {
    let local = restarted();
    assert_waits_for(&decide(&local, []), "n2 at n2:1");
    assert_eq!(
        decide(&local, [response(2)]),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
}

#[test]
fn a_node_waits_for_the_leader_that_a_peer_reports() {
    let local = restarted();
    let with_leader = HelloResponse {
        leader: Some(NodeId(3)),
        ..response(2)
    };
    assert_waits_for(&decide(&local, [with_leader.clone()]), "in contact with n2");
    let leader = HelloResponse {
        is_leader: true,
        leader: Some(NodeId(3)),
        ..response(3)
    };
    assert_eq!(
        decide(&local, [with_leader, leader]),
        HelloDecision::Participate(ParticipateReason::LeaderResponded(NodeId(3)))
    );
}

#[test]
fn a_leaderless_majority_suffices_even_if_one_peer_reports_a_leader() {
    let mut local = restarted();
    local.membership = membership(0, &[1, 2, 3, 4, 5]);
    let in_five_voters = |from| HelloResponse {
        membership: local.membership.clone(),
        ..response(from)
    };
    let with_leader = HelloResponse {
        leader: Some(NodeId(5)),
        ..in_five_voters(2)
    };
    assert_waits_for(
        &decide(&local, [with_leader.clone(), in_five_voters(3)]),
        "in contact with n2",
    );
    assert_eq!(
        decide(&local, [with_leader, in_five_voters(3), in_five_voters(4)]),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
}

#[test]
fn a_single_voter_needs_no_response() {
    let mut local = restarted();
    local.membership = membership(0, &[1]);
    assert_eq!(
        decide(&local, []),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
}

#[test]
fn the_majority_is_taken_from_the_newest_membership() {
    // The node's own membership lists only itself, but a peer has a later one with five voters.
    let mut local = restarted();
    local.membership = membership(0, &[1]);
    let newer = HelloResponse {
        membership: membership(50, &[1, 2, 3, 4, 5]),
        ..response(2)
    };
    assert_waits_for(&decide(&local, [newer]), "n3 at n3:1");
}

#[test]
fn both_halves_of_a_joint_membership_must_have_a_majority() {
    let mut local = restarted();
    local.membership.voters.push([1, 4, 5].map(NodeId).into());
    assert_waits_for(&decide(&local, [response(2)]), "node 0000000000000004");
    let joint = |from| HelloResponse {
        membership: local.membership.clone(),
        ..response(from)
    };
    assert_eq!(
        decide(&local, [response(2), joint(4)]),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
}

#[test]
fn a_learner_does_not_count_toward_a_majority() {
    let mut local = restarted();
    local.id = NodeId(4);
    assert_waits_for(&decide(&local, [response(2)]), "n1 at n1:1");
    assert_eq!(
        decide(&local, [response(2), response(3)]),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
}

#[test]
fn a_node_stops_if_a_peer_has_seen_a_higher_epoch_term_or_index() {
    for (counter, caller_progress) in [
        (
            "run",
            DurableProgress {
                epoch: Epoch(5),
                term: 3,
                flushed: 90,
            },
        ),
        (
            "term",
            DurableProgress {
                epoch: Epoch(4),
                term: 4,
                flushed: 90,
            },
        ),
        (
            "log index",
            DurableProgress {
                epoch: Epoch(4),
                term: 3,
                flushed: 91,
            },
        ),
    ] {
        let ahead = HelloResponse {
            caller_progress,
            ..response(2)
        };
        match decide(&restarted(), [ahead, response(3)]) {
            HelloDecision::Stop(error) => {
                let text = error.to_string();
                assert!(text.contains(counter) && text.contains("n2"), "{text}");
                assert!(
                    text.contains("empty data directory"),
                    "the message says what to do: {text}"
                );
            }
            other => panic!("{counter}: {other:?}"),
        }
    }
}

#[test]
fn a_node_stops_if_one_peer_reports_its_removal() {
    let reports_removal = HelloResponse {
        removed: true,
        ..response(3)
    };
    assert_eq!(
        decide(&restarted(), [response(2), reports_removal]),
        HelloDecision::Stop(HelloError::Removed {
            id: NodeId(1),
            reported_by: "n3".into()
        })
    );
}

#[test]
fn only_a_peer_before_the_previous_release_is_refused() {
    let beside = |version: &str| {
        let leader = HelloResponse {
            is_leader: true,
            ..response(2)
        };
        let follower = HelloResponse {
            version: version.to_owned(),
            ..response(3)
        };
        decide(&restarted(), [leader, follower])
    };
    for version in ["0.1.0", "0.8.0", "0.8.12"] {
        let error = HelloError::OldPeer {
            peer: "n3".to_owned(),
            version: version.to_owned(),
        };
        assert_eq!(beside(version), HelloDecision::Stop(error));
    }
    let releases = include_str!("../../../../../tests/releases.txt");
    let previous = releases
        .lines()
        .last()
        .and_then(|row| row.split(' ').next());
    for version in [
        previous.expect("a release"),
        "0.10.0",
        "0.100.0",
        "1.0.0-rc.1",
    ] {
        assert!(
            matches!(beside(version), HelloDecision::Participate(_)),
            "{version}"
        );
    }
}

#[test]
fn a_removed_node_may_run_any_release() {
    let leader = HelloResponse {
        is_leader: true,
        membership: membership(5, &[1, 2]),
        ..response(2)
    };
    let removed = HelloResponse {
        version: "0.7.0".to_owned(),
        ..response(3)
    };
    let decision = decide(&restarted(), [leader, removed]);
    assert!(
        matches!(decision, HelloDecision::Participate(_)),
        "{decision:?}"
    );
}

#[test]
fn responses_from_another_cluster_are_ignored() {
    let outsider = HelloResponse {
        version: "0.1.0".to_owned(),
        cluster: Some(ClusterId(8)),
        is_leader: true,
        removed: true,
        caller_progress: DurableProgress {
            epoch: Epoch(99),
            term: 99,
            flushed: 99,
        },
        ..response(2)
    };
    assert_waits_for(&decide(&restarted(), [outsider]), "n2 at n2:1");
}

#[test]
fn before_the_first_entry_the_majority_is_of_the_initial_members() {
    let local = LocalProgress {
        epoch: Epoch(0),
        term: 0,
        flushed: 0,
        membership: Membership::default(),
        initial_voters: ["n1", "n2", "n3"].map(String::from).into(),
        ..restarted()
    };
    let empty_node = |from| HelloResponse {
        has_log: false,
        membership: Membership::default(),
        caller_progress: DurableProgress::default(),
        ..response(from)
    };
    assert_waits_for(&decide(&local, []), "n2");
    assert_eq!(
        decide(&local, [empty_node(2)]),
        HelloDecision::Participate(ParticipateReason::LeaderlessMajority)
    );
    let outsider = HelloResponse {
        name: "n9".into(),
        ..empty_node(9)
    };
    assert_waits_for(&decide(&local, [outsider]), "n2");
}

#[test]
fn a_node_waits_while_the_leader_does_not_list_it() {
    let mut local = restarted();
    local.id = NodeId(9);
    let leader = HelloResponse {
        is_leader: true,
        leader: Some(NodeId(3)),
        ..response(3)
    };
    assert_waits_for(&decide(&local, [leader]), "does not list this node");
}
