//! Tests of the leader's membership decisions.

use trellis_consensus::Position;

use super::*;

fn member(id: u64, name: &str) -> Member {
    Member {
        id: NodeId(id),
        name: name.into(),
        address: format!("{name}:1"),
    }
}

/// Returns three live, caught-up voters named n1, n2 and n3. Node 1 is the leader.
fn three_voters() -> ClusterView {
    let members: BTreeMap<NodeId, Member> = [1, 2, 3]
        .map(|id| (NodeId(id), member(id, &format!("n{id}"))))
        .into();
    let member_view = MemberView {
        serves: true,
        stores: true,
        reports: true,
        runs: false,
        answers_hello: false,
        acknowledges: true,
        has_open_incarnation: true,
        lag: Some(0),
        sync_delay: Some(Duration::ZERO),
        level: Some(1),
        address: None,
        quarantined: false,
        unfit: false,
        draining: false,
        counts: true,
    };
    ClusterView {
        leader: NodeId(1),
        member_views: members
            .keys()
            .map(|id| (*id, member_view.clone()))
            .collect(),
        unretired: members.keys().copied().collect(),
        level: 1,
        target_level: 0,
        membership: Membership {
            position: Some(Position {
                term: 1,
                leader: NodeId(1),
                index: 1,
            }),
            voters: vec![members.keys().copied().collect()],
            members,
        },
    }
}

impl ClusterView {
    fn with_learner(mut self, id: u64, name: &str) -> Self {
        self.membership.members.insert(NodeId(id), member(id, name));
        let template = self
            .member_views
            .get(&NodeId(1))
            .cloned()
            .unwrap_or_default();
        self.member_views.insert(NodeId(id), template);
        self
    }

    fn with_view(mut self, id: u64, change: impl FnOnce(&mut MemberView)) -> Self {
        change(self.member_views.entry(NodeId(id)).or_default());
        self
    }

    fn with_dead(self, id: u64) -> Self {
        self.with_view(id, |member_view| {
            fall_silent(member_view);
            member_view.acknowledges = false;
            member_view.has_open_incarnation = false;
        })
    }
}

fn fall_silent(member_view: &mut MemberView) {
    member_view.serves = false;
    member_view.stores = false;
    member_view.reports = false;
}

fn drain(member_view: &mut MemberView) {
    member_view.serves = false;
    member_view.answers_hello = true;
}

fn assert_idle(cluster_view: &ClusterView, needle: &str) {
    match next_step(cluster_view) {
        MembershipStep::Idle(reason) => {
            assert!(reason.join(";").contains(needle), "{reason:?} / {needle}")
        }
        other => panic!("expected Idle with {needle:?}, got {other:?}"),
    }
}

fn fall_behind(member_view: &mut MemberView) {
    member_view.lag = Some(10_000);
    member_view.sync_delay = Some(Duration::from_secs(3));
}

#[test]
fn a_stable_membership_needs_no_step() {
    assert_eq!(next_step(&three_voters()), MembershipStep::Idle(Vec::new()));
    // A voter is not removed merely because it is unreachable.
    assert_eq!(
        next_step(&three_voters().with_dead(3)),
        MembershipStep::Idle(Vec::new())
    );
}

#[test]
fn a_leader_that_finds_a_joint_membership_completes_it() {
    let mut cluster_view = three_voters().with_learner(4, "n4");
    cluster_view
        .membership
        .voters
        .push([NodeId(1), NodeId(2), NodeId(4)].into());
    assert_eq!(next_step(&cluster_view), MembershipStep::FinishJoint);
}

#[test]
fn a_learner_replaces_the_dead_voter_with_its_name() {
    let cluster_view = three_voters().with_dead(3).with_learner(9, "n3");
    assert_eq!(
        next_step(&cluster_view),
        MembershipStep::Replace {
            dead: NodeId(3),
            new: NodeId(9)
        }
    );
}

#[test]
fn a_voter_is_replaced_only_after_its_incarnation_has_ended() {
    let cluster_view = three_voters()
        .with_view(3, fall_silent)
        .with_learner(9, "n3");
    assert_idle(&cluster_view, "sessions of node 0000000000000003 to expire");
}

#[test]
fn a_voter_is_replaced_only_while_the_other_voters_are_live() {
    let cluster_view = three_voters()
        .with_dead(3)
        .with_view(2, fall_silent)
        .with_learner(9, "n3");
    assert_idle(&cluster_view, "waiting for n2");
}

#[test]
fn a_new_node_and_a_replacement_do_not_wait_for_each_other() {
    // n3 has lost its disk, so n4 cannot be promoted.
    let cluster_view = three_voters().with_learner(4, "n4").with_dead(3);
    assert_idle(&cluster_view, "waiting for n3");
    assert_eq!(
        cluster_view.check_join(&member(9, "n3"), 1, false),
        Ok(false)
    );
    assert_eq!(
        cluster_view.check_join(&member(5, "n5"), 1, false),
        Err(MembershipError::JoinInProgress("n4".into())),
        "a second new node must wait"
    );
    let all_live = three_voters().with_learner(4, "n4");
    let taken = all_live.check_join(&member(9, "n3"), 1, false);
    assert!(matches!(taken, Err(MembershipError::NameTaken { .. })));

    let both = three_voters()
        .with_learner(4, "n4")
        .with_dead(3)
        .with_learner(9, "n3");
    let (dead, new) = (NodeId(3), NodeId(9));
    assert_eq!(next_step(&both), MembershipStep::Replace { dead, new });
    let mut replaced = both;
    replaced.membership.members.remove(&dead);
    replaced.membership.voters = vec![[NodeId(1), NodeId(2), new].into()];
    replaced.unretired.remove(&dead);
    assert_eq!(next_step(&replaced), MembershipStep::Promote(NodeId(4)));
}

#[test]
fn two_dead_voters_of_five_are_replaced_one_after_the_other() {
    let mut cluster_view = three_voters().with_learner(4, "n4").with_learner(5, "n5");
    cluster_view.membership.voters = vec![(1..=5).map(NodeId).collect()];
    let cluster_view = cluster_view.with_dead(4).with_dead(5).with_learner(8, "n4");
    assert_idle(&cluster_view, "waiting for n5");
    assert_eq!(
        cluster_view.check_join(&member(9, "n5"), 1, false),
        Ok(false)
    );
    let lagging = cluster_view.with_learner(9, "n5").with_view(9, fall_behind);
    assert_idle(&lagging, "waiting for n5");
    let both = lagging.with_view(9, |member_view| {
        member_view.sync_delay = Some(Duration::ZERO)
    });
    let (dead, new) = (NodeId(4), NodeId(8));
    assert_eq!(next_step(&both), MembershipStep::Replace { dead, new });
    // An unreachable voter without a replacement blocks the replacement of other voters.
    let unreachable = both.with_view(2, fall_silent);
    assert_idle(&unreachable, "waiting for n2");
}

#[test]
fn a_learner_is_promoted_only_after_catching_up() {
    let lagging = three_voters()
        .with_learner(4, "n4")
        .with_view(4, fall_behind);
    assert_idle(&lagging, "10000 entries left");
    let distant = lagging.clone().with_view(4, |member_view| {
        member_view.sync_delay = Some(Duration::from_millis(600))
    });
    assert_eq!(
        next_step(&distant),
        MembershipStep::Promote(NodeId(4)),
        "in a busy cluster, a short delay is many entries"
    );
    let unacknowledged = three_voters()
        .with_learner(4, "n4")
        .with_view(4, |member_view| member_view.lag = None);
    assert_idle(&unacknowledged, "not acknowledged anything");
    let unreachable = three_voters()
        .with_learner(4, "n4")
        .with_view(4, fall_silent);
    assert_idle(&unreachable, "is unreachable");
    let copying = unreachable.with_view(4, |member_view| member_view.runs = true);
    assert_idle(&copying, "its copy of the state");
    assert_eq!(
        next_step(&three_voters().with_learner(4, "n4")),
        MembershipStep::Promote(NodeId(4))
    );
}

#[test]
fn a_dead_learner_is_removed_when_a_newer_one_has_its_name() {
    let cluster_view = three_voters()
        .with_dead(3)
        .with_learner(8, "n3")
        .with_dead(8)
        .with_learner(9, "n3");
    assert_eq!(
        next_step(&cluster_view),
        MembershipStep::RemoveLearner(NodeId(8))
    );
}

#[test]
fn the_id_of_a_removed_node_is_retired() {
    let mut cluster_view = three_voters();
    cluster_view.unretired.insert(NodeId(7));
    assert_eq!(next_step(&cluster_view), MembershipStep::Retire(NodeId(7)));
}

#[test]
fn a_member_that_moved_is_found_at_its_new_address() {
    let moved = three_voters().with_view(2, |member_view| {
        member_view.address = Some("elsewhere:1".into())
    });
    let updated = Member {
        address: "elsewhere:1".into(),
        ..member(2, "n2")
    };
    assert_eq!(next_step(&moved), MembershipStep::UpdateAddress(updated));
    let stayed =
        three_voters().with_view(2, |member_view| member_view.address = Some("n2:1".into()));
    assert_eq!(next_step(&stayed), MembershipStep::Idle(Vec::new()));
}

#[test]
fn the_level_rises_only_if_all_support_it_and_no_node_is_joining() {
    let all_support_level_2 = |cluster_view: ClusterView| {
        let cluster_view = ClusterView {
            target_level: 2,
            ..cluster_view
        };
        [1, 2, 3]
            .into_iter()
            .fold(cluster_view, |cluster_view, id| {
                cluster_view.with_view(id, |member_view| member_view.level = Some(2))
            })
    };
    assert_eq!(
        next_step(&all_support_level_2(three_voters())),
        MembershipStep::RaiseLevel(2)
    );
    let one_old =
        all_support_level_2(three_voters()).with_view(2, |member_view| member_view.level = Some(1));
    assert_eq!(next_step(&one_old), MembershipStep::Idle(Vec::new()));
    let one_unknown =
        all_support_level_2(three_voters()).with_view(2, |member_view| member_view.level = None);
    assert_eq!(next_step(&one_unknown), MembershipStep::Idle(Vec::new()));
    let joining = all_support_level_2(three_voters())
        .with_learner(4, "n4")
        .with_view(4, |member_view| {
            member_view.level = Some(2);
            fall_behind(member_view);
        });
    assert_idle(&joining, "catching up");
}

#[test]
fn an_upgraded_cluster_keeps_its_level_and_a_new_one_starts_at_the_highest() {
    let at_level = |level, target_level| {
        let cluster_view = ClusterView {
            level,
            target_level,
            ..three_voters()
        };
        let all = [1, 2, 3].into_iter();
        all.fold(cluster_view, |cluster_view, id| {
            cluster_view.with_view(id, |member_view| member_view.level = Some(3))
        })
    };
    assert_eq!(next_step(&at_level(1, 0)), MembershipStep::Idle(Vec::new()));
    assert_eq!(
        next_step(&at_level(1, 2)),
        MembershipStep::RaiseLevel(2),
        "the level rises only to the target"
    );
    assert_eq!(
        next_step(&at_level(1, 9)),
        MembershipStep::RaiseLevel(3),
        "the level rises only as far as all members support"
    );
    assert_eq!(
        next_step(&at_level(0, 0)),
        MembershipStep::RaiseLevel(3),
        "a new cluster"
    );
    let one_unknown = at_level(0, 0).with_view(2, |member_view| member_view.level = None);
    assert_eq!(
        next_step(&one_unknown),
        MembershipStep::RaiseLevel(SERVING_LEVEL),
        "a new cluster does not wait for a member that has never reported"
    );
}

#[test]
fn new_nodes_join_one_at_a_time_and_need_unique_names() {
    let cluster_view = three_voters();
    assert_eq!(
        cluster_view.check_join(&member(4, "n4"), 1, false),
        Ok(false)
    );
    assert_eq!(
        cluster_view.check_join(&member(2, "n2"), 1, false),
        Ok(true),
        "it is already a member"
    );
    let taken = cluster_view.check_join(&member(4, "n2"), 1, false);
    assert!(matches!(taken, Err(MembershipError::NameTaken { .. })));
    assert_eq!(
        cluster_view.check_join(&member(4, "n4"), 1, true),
        Err(MembershipError::Retired(NodeId(4)))
    );
    let old = ClusterView {
        level: 3,
        ..three_voters()
    }
    .check_join(&member(4, "n4"), 2, false);
    assert!(matches!(old, Err(MembershipError::TooOld { .. })));
    let busy = three_voters().with_learner(4, "n4");
    assert_eq!(
        busy.check_join(&member(5, "n5"), 1, false),
        Err(MembershipError::JoinInProgress("n4".into()))
    );
    let rejoining = three_voters().with_learner(4, "n4").with_dead(4);
    assert_eq!(
        rejoining.check_join(&member(5, "n4"), 1, false),
        Ok(false),
        "it replaces a dead learner with the same name"
    );
}

#[test]
fn a_removal_must_leave_a_reachable_majority() {
    let cluster_view = three_voters();
    let n3 = member(3, "n3");
    assert_eq!(
        cluster_view.check_remove(&n3, false),
        Err(MembershipError::NoFaultTolerance("n3".into()))
    );
    assert_eq!(cluster_view.check_remove(&n3, true), Ok(()));
    let with_dead_voter = three_voters().with_dead(3);
    assert_eq!(
        with_dead_voter.check_remove(&n3, false),
        Ok(()),
        "two voters are needed with or without the dead one"
    );
    let no_majority = three_voters().with_dead(2).check_remove(&n3, true);
    assert!(matches!(
        no_majority,
        Err(MembershipError::NoMajority {
            needed: 2,
            reachable: 1,
            ..
        })
    ));
    let mut alone = three_voters();
    alone.membership.voters = vec![[NodeId(1)].into()];
    let last = alone.check_remove(&member(1, "n1"), true);
    assert_eq!(last, Err(MembershipError::LastVoter("n1".into())));
}

#[test]
fn a_drained_voter_still_votes_unless_it_is_quarantined_or_behind() {
    let n3 = member(3, "n3");
    let drained = || three_voters().with_view(3, drain);
    let refusal = Err(MembershipError::NoFaultTolerance("n3".into()));
    assert_eq!(drained().check_remove(&n3, false), refusal);
    let after_an_election = drained().with_view(3, |member_view| {
        member_view.lag = None;
        member_view.sync_delay = None;
    });
    assert_eq!(after_an_election.check_remove(&n3, false), refusal);
    let quarantined = drained().with_view(3, |member_view| member_view.quarantined = true);
    assert_eq!(quarantined.check_remove(&n3, false), Ok(()));
    let behind = drained().with_view(3, fall_behind);
    assert_eq!(behind.check_remove(&n3, false), Ok(()));

    let beside_a_dead_voter = drained().with_dead(2);
    assert_eq!(
        beside_a_dead_voter.check_remove(&member(2, "n2"), false),
        Ok(())
    );
    let joining = drained().with_learner(4, "n4");
    assert_eq!(next_step(&joining), MembershipStep::Promote(NodeId(4)));
    let just_crashed = joining.with_view(3, |member_view| member_view.answers_hello = false);
    assert_idle(&just_crashed, "n3");
}

#[test]
fn a_lookup_by_name_prefers_the_voter() {
    let cluster_view = three_voters().with_dead(3).with_learner(9, "n3");
    assert_eq!(
        cluster_view.find_member("n3").map(|found| found.id),
        Ok(NodeId(3))
    );
    assert_eq!(
        cluster_view
            .find_member("0000000000000009")
            .map(|found| found.id),
        Ok(NodeId(9))
    );
    assert!(cluster_view.find_member("n7").is_err());
}

#[test]
fn leadership_goes_to_the_reachable_voter_with_the_least_lag() {
    let cluster_view = three_voters().with_view(2, |member_view| member_view.lag = Some(5));
    assert_eq!(cluster_view.transferee(None), Some(NodeId(3)));
    assert_eq!(cluster_view.transferee(Some(NodeId(2))), Some(NodeId(2)));
    let cluster_view = cluster_view.with_view(3, |member_view| member_view.unfit = true);
    assert_eq!(cluster_view.successor(Successor::Fit), Some(NodeId(2)));
    let cluster_view = cluster_view.with_dead(2);
    assert_eq!(cluster_view.transferee(None), Some(NodeId(3)));
    assert_eq!(cluster_view.successor(Successor::Fit), None);
    assert_eq!(
        three_voters().with_dead(3).transferee(Some(NodeId(3))),
        None
    );
    assert_eq!(
        three_voters().with_dead(2).with_dead(3).transferee(None),
        None
    );
}

#[test]
fn leadership_goes_to_an_unfit_voter_rather_than_to_one_that_is_seconds_behind() {
    let cluster_view = three_voters()
        .with_view(2, fall_behind)
        .with_view(3, |member_view| member_view.unfit = true);
    assert_eq!(cluster_view.transferee(None), Some(NodeId(3)));
    assert_eq!(cluster_view.successor(Successor::Fit), None);
}

#[test]
fn a_dead_voter_is_no_alternative_to_a_draining_one() {
    let one_draining = three_voters().with_view(2, |member_view| member_view.draining = true);
    assert!(!one_draining.has_only_draining_candidates());
    let other_dead = one_draining.with_dead(3);
    assert!(other_dead.has_only_draining_candidates());
    assert!(!other_dead.with_dead(2).has_only_draining_candidates());
}

#[test]
fn each_demand_accepts_fewer_successors() {
    let demands = [
        Successor::Any,
        Successor::NotDraining,
        Successor::Fit,
        Successor::Counting,
    ];
    let met = |change: fn(&mut MemberView)| {
        let view = three_voters().with_dead(3).with_view(2, change);
        demands.map(|demand| view.successor(demand).is_some())
    };
    assert_eq!(met(|_| {}), [true; 4]);
    assert_eq!(
        met(|member| member.counts = false),
        [true, true, true, false]
    );
    assert_eq!(
        met(|member| member.unfit = true),
        [true, true, false, false]
    );
    let drain = |member: &mut MemberView| {
        member.unfit = true;
        member.draining = true;
    };
    assert_eq!(met(drain), [true, false, false, false]);
    assert_eq!(met(|member| member.quarantined = true), [false; 4]);
}
