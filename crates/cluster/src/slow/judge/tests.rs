use super::*;
use crate::slow::observation::{Pattern, from_patterns};

const STEP: Duration = Duration::from_millis(100);

struct Fixture {
    membership: Membership,
    judge: Judge,
    verdicts: Verdicts,
    now: Instant,
}

impl Fixture {
    /// Node 1 leads `voters` nodes.
    fn new(voters: u64) -> Self {
        let membership = Membership {
            voters: vec![(1..=voters).map(NodeId).collect()],
            ..Membership::default()
        };
        let (now, verdicts) = (Instant::now(), Verdicts::default());
        let mut judge = Judge::new(NodeId(1), &verdicts, now);
        judge.check(&Observations::new(), &membership, now);
        Self {
            membership,
            judge,
            verdicts,
            now,
        }
    }

    fn elect(&mut self, leader: u64) {
        self.judge = Judge::new(NodeId(leader), &self.verdicts, self.now);
    }

    /// Runs the followers' `patterns`, in the order of their IDs, until the slow nodes change.
    /// Returns the milliseconds until then, or `None` after two minutes.
    fn until_change(&mut self, patterns: &[Pattern]) -> Option<usize> {
        let mut followers = self.membership.all_voters();
        followers.remove(&self.judge.leader);
        let slow = self.slow();
        (1..=1_200).map(|check| check * 100).find(|ms| {
            let observations = from_patterns(followers.clone(), patterns, *ms);
            self.now += STEP;
            self.verdicts.slow = self.judge.check(&observations, &self.membership, self.now);
            self.slow() != slow
        })
    }

    fn slow(&self) -> Vec<u64> {
        self.verdicts.slow.keys().map(|node| node.0).collect()
    }
}

#[test]
fn a_follower_that_is_later_than_its_peers_is_slow_until_it_has_recovered() {
    let mut fixture = Fixture::new(3);
    assert_eq!(fixture.until_change(&["L", "."]), Some(5_000));
    assert_eq!(fixture.slow(), [2]);
    assert_eq!(fixture.until_change(&["L........", "."]), None);
    assert!(matches!(
        fixture.until_change(&[".", "."]),
        Some(15_000..=15_500)
    ));

    assert_eq!(fixture.until_change(&["L", "."]), Some(5_000));
    assert_eq!(
        fixture.until_change(&[".", "."]),
        Some(30_100),
        "it has relapsed"
    );
}

#[test]
fn a_follower_that_loses_packets_or_keeps_pausing_is_slow() {
    for pattern in [
        "L.......",
        "..LLLLLLL.",
        "LLLLLLLLLLLLLLLxxxxxxxxxxxxxxx.....",
    ] {
        let mut fixture = Fixture::new(3);
        assert!(
            fixture
                .until_change(&[".", pattern])
                .is_some_and(|ms| ms < 15_000)
        );
        assert_eq!(fixture.slow(), [3], "{pattern}");
    }
}

#[test]
fn spikes_outages_overloads_and_catching_up_demote_nobody() {
    let spike: Pattern = ("L".repeat(20) + &".".repeat(80)).leak();
    let rare: Pattern = ("L".to_owned() + &".".repeat(24)).leak();
    for patterns in [
        [spike, spike],
        [rare, rare],
        ["x", "."],
        ["c", "."],
        ["x", "L"],
        ["c", "L"],
        ["L", "L"],
        ["q", "R"],
    ] {
        assert_eq!(
            Fixture::new(3).until_change(&patterns),
            None,
            "{patterns:?}"
        );
    }
}

#[test]
fn a_leader_that_has_resigned_is_found_slow_sooner() {
    let mut fixture = Fixture::new(3);
    fixture.verdicts.resigned = vec![NodeId(1)];
    fixture.elect(2);
    assert_eq!(fixture.until_change(&["L", "."]), Some(2_800));
    assert_eq!(fixture.slow(), [1]);
}

#[test]
fn two_of_five_nodes_can_be_slow() {
    let mut fixture = Fixture::new(5);
    fixture.until_change(&["L", "L", ".", "."]);
    assert_eq!(fixture.slow(), [2, 3]);
}

#[test]
fn slow_nodes_and_those_without_clients_are_at_most_a_minority() {
    for unavailable in ["x", "c"] {
        let mut fixture = Fixture::new(3);
        fixture.until_change(&["L", "."]);
        assert_eq!(fixture.until_change(&["L", unavailable]), Some(100));
        assert_eq!(fixture.slow(), [0; 0]);
        assert_eq!(fixture.until_change(&["L", "."]), Some(100));
        assert_eq!(fixture.slow(), [2]);
    }
}

#[test]
fn a_verdict_moves_only_after_seconds_and_ends_if_no_majority_is_prompt() {
    let mut fixture = Fixture::new(3);
    fixture.until_change(&["L", "."]);
    for (patterns, slow) in [
        ([".", "L"], &[3][..]),
        (["L", "."], &[2]),
        (["L.", ".L"], &[]),
    ] {
        let after = fixture.until_change(&patterns);
        assert!(
            matches!(after, Some(4_000..=7_000)),
            "{patterns:?}: {after:?}"
        );
        assert_eq!(fixture.slow(), slow);
    }
    assert_eq!(fixture.until_change(&["L.", ".L"]), None);
}

#[test]
fn a_verdict_survives_a_change_of_leader() {
    let mut fixture = Fixture::new(3);
    fixture.until_change(&["L", "."]);
    fixture.elect(3);
    assert_eq!(fixture.until_change(&[".", "L"]), None);
    assert_eq!(fixture.slow(), [2]);
}

#[test]
fn only_a_saturated_leader_excuses_a_follower_and_only_for_late_entries() {
    for patterns in [[".", "R"], ["q", "L"]] {
        assert_eq!(Fixture::new(3).until_change(&patterns), Some(5_000));
    }
}

#[test]
fn a_new_leader_continues_with_the_remaining_debt() {
    let mut fixture = Fixture::new(3);
    fixture.until_change(&["L", "."]);
    for verdict in fixture.verdicts.slow.values_mut() {
        assert_eq!(verdict.debt, SLOW_DEBT);
        verdict.debt = SLOW_DEBT / 5;
    }
    fixture.elect(3);
    assert_eq!(fixture.until_change(&[".", "."]), Some(3_100));
}
