use super::*;

const STEP: Duration = Duration::from_millis(100);

/// How a follower behaves: one character per check, repeated. It is late at `L`, prompt at `.`,
/// unreachable at `x`, late without clients at `c`, and waiting for a snapshot at `s`.
type Pattern = &'static str;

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
        let judge = Judge::new(NodeId(1), 1, &verdicts, &membership, now);
        Self {
            membership,
            judge,
            verdicts,
            now,
        }
    }

    fn elect(&mut self, leader: u64) {
        let term = self.judge.term + 1;
        self.judge = Judge::new(
            NodeId(leader),
            term,
            &self.verdicts,
            &self.membership,
            self.now,
        );
        self.verdicts.resigning_term = None;
    }

    /// Runs the followers' `patterns`, in the order of their IDs, until the slow nodes change or
    /// the leader resigns. Returns the milliseconds until then, or `None` after two minutes.
    fn until_change(&mut self, patterns: &[Pattern]) -> Option<usize> {
        let mut followers = self.membership.all_voters();
        followers.remove(&self.judge.leader);
        let slow = self.slow();
        (1..=1_200).map(|check| check * 100).find(|ms| {
            let observations = followers
                .iter()
                .zip(patterns)
                .filter_map(|(node, pattern)| {
                    let state = pattern.as_bytes()[(ms / 100 - 1) % pattern.len()];
                    let observation = Observation {
                        late: (state != b'.').then(Evidence::default),
                        is_serving: b"L.".contains(&state),
                        needs_snapshot: state == b's',
                    };
                    (state != b'x').then_some((*node, observation))
                });
            self.now += STEP;
            self.verdicts = self
                .judge
                .check(&observations.collect(), &self.membership, self.now);
            self.slow() != slow || self.resigns()
        })
    }

    fn slow(&self) -> Vec<u64> {
        self.verdicts.slow.keys().map(|node| node.0).collect()
    }

    fn resigns(&self) -> bool {
        self.verdicts.resigning_term.is_some()
    }
}

#[test]
fn a_follower_that_is_later_than_its_peers_is_slow_until_it_has_recovered() {
    let mut fixture = Fixture::new(3);
    assert_eq!(fixture.until_change(&["L", "."]), Some(5_000));
    assert_eq!((fixture.slow(), fixture.resigns()), (vec![2], false));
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
fn spikes_outages_and_catching_up_demote_nobody() {
    let spike: Pattern = ("L".repeat(20) + &".".repeat(80)).leak();
    let rare: Pattern = ("L".to_owned() + &".".repeat(24)).leak();
    for patterns in [
        [spike, spike],
        [rare, rare],
        ["x", "."],
        ["c", "."],
        ["x", "L"],
        ["s", "L"],
    ] {
        assert_eq!(
            Fixture::new(3).until_change(&patterns),
            None,
            "{patterns:?}"
        );
    }
}

#[test]
fn a_leader_with_a_late_majority_resigns_and_is_then_an_ordinary_slow_follower() {
    let mut fixture = Fixture::new(3);
    assert_eq!(fixture.until_change(&["L", "c"]), Some(2_300));
    assert!(fixture.resigns() && fixture.slow().is_empty());
    assert!(fixture.verdicts.suspects(NodeId(1), 1));

    fixture.elect(2);
    assert_eq!(fixture.until_change(&["L", "."]), Some(2_800));
    assert_eq!(fixture.slow(), [1]);
    assert_eq!(fixture.until_change(&["L", "."]), None);
    assert_eq!(fixture.verdicts.resigned, [], "the change has helped");
}

#[test]
fn one_long_pause_of_the_leader_is_no_reason_to_resign() {
    let mut fixture = Fixture::new(3);
    fixture.now += Duration::from_secs(60);
    let once: Pattern = ("L".to_owned() + &".".repeat(1_200)).leak();
    assert_eq!(fixture.until_change(&[once, once]), None);
}

#[test]
fn shared_slowness_makes_nobody_slow_and_resignations_ever_rarer() {
    let mut fixture = Fixture::new(3);
    let waits = [2, 3, 1, 2].map(|next| {
        let wait = fixture.until_change(&["L", "L"]);
        assert_eq!(fixture.slow(), [0; 0]);
        fixture.elect(next);
        wait
    });
    assert_eq!(
        waits,
        [Some(2_300), Some(30_000), Some(60_000), Some(120_000)]
    );
}

#[test]
fn a_leader_that_is_elected_again_resigns_once_more_without_waiting() {
    let mut fixture = Fixture::new(3);
    let waits = [1, 1, 1].map(|next| {
        let wait = fixture.until_change(&["L", "L"]);
        fixture.elect(next);
        wait
    });
    assert_eq!(waits, [Some(2_300), Some(1_000), Some(60_000)]);
}

#[test]
fn five_nodes_replace_two_slow_leaders_in_a_row() {
    let mut fixture = Fixture::new(5);
    assert_eq!(fixture.until_change(&["L"; 4]), Some(2_300));
    fixture.elect(2);
    assert_eq!(fixture.until_change(&["L"; 4]), Some(1_000));
    assert!(fixture.verdicts.suspects(NodeId(1), 2) && fixture.verdicts.suspects(NodeId(2), 2));
    fixture.elect(3);
    fixture.until_change(&["L", "L", ".", "."]);
    fixture.until_change(&["L", "L", ".", "."]);
    assert_eq!((fixture.slow(), fixture.resigns()), (vec![1, 2], false));
}

#[test]
fn slow_and_unreachable_nodes_are_at_most_a_minority() {
    let mut fixture = Fixture::new(3);
    fixture.until_change(&["L", "."]);
    assert_eq!(fixture.until_change(&["L", "x"]), Some(100));
    assert_eq!(fixture.slow(), [0; 0]);
    assert_eq!(fixture.until_change(&["L", "."]), Some(100));
    assert_eq!(fixture.slow(), [2]);
    // The node that is late now takes the place of the one that is recovering.
    assert_eq!(fixture.until_change(&[".", "L"]), Some(5_000));
    assert_eq!(fixture.slow(), [3]);
}

#[test]
fn a_verdict_survives_a_change_of_leader() {
    let mut fixture = Fixture::new(3);
    fixture.until_change(&["L", "."]);
    fixture.elect(3);
    assert_eq!(fixture.until_change(&[".", "L"]), None);
    assert_eq!(fixture.slow(), [2]);
}
