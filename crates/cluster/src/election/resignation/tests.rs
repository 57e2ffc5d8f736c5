use super::*;
use crate::slow::observation::{Pattern, from_patterns};

struct Fixture {
    membership: Membership,
    resignation: Resignation,
    now: Instant,
}

impl Fixture {
    /// Node 1 leads `voters` nodes, after `resignations` earlier leaders have resigned in vain.
    fn new(voters: u64, resignations: usize) -> Self {
        let now = Instant::now();
        let predecessors = (1..=voters).map(NodeId).cycle().take(resignations);
        Self {
            membership: Membership {
                voters: vec![(1..=voters).map(NodeId).collect()],
                ..Membership::default()
            },
            resignation: Resignation::new(NodeId(1), predecessors.collect(), now),
            now,
        }
    }

    /// Returns the milliseconds until the leader resigns, or `None` after `seconds`.
    fn resigns_within(&mut self, seconds: usize, patterns: &[Pattern]) -> Option<usize> {
        (100..=seconds * 1_000).step_by(100).find(|ms| {
            self.now += Duration::from_millis(100);
            let followers = from_patterns((2..).map(NodeId), patterns, *ms);
            let state = self
                .resignation
                .check(&followers, &self.membership, self.now);
            state.has_resigned()
        })
    }
}

/// Calls `check` with every combination of follower behaviors and number of earlier resignations.
fn for_every_cluster(check: impl Fn(Fixture, &[Pattern])) {
    const BEHAVIORS: [Pattern; 5] = [".", "L", "B", "c", "x"];
    for voters in [3, 5] {
        let followers = voters as u32 - 1;
        for number in 0..BEHAVIORS.len().pow(followers) {
            let digit = |place| number / BEHAVIORS.len().pow(place) % BEHAVIORS.len();
            let patterns: Vec<_> = (0..followers)
                .map(|place| BEHAVIORS[digit(place)])
                .collect();
            for resignations in 0..=voters as usize / 2 + BACKOFF_SECONDS.len() {
                check(Fixture::new(voters, resignations), &patterns);
            }
        }
    }
}

fn count(patterns: &[Pattern], behaviors: &str) -> usize {
    patterns
        .iter()
        .filter(|pattern| behaviors.contains(**pattern))
        .count()
}

#[test]
fn a_leader_that_blocks_a_majority_resigns_whatever_happened_before() {
    for_every_cluster(|mut fixture, patterns| {
        if count(patterns, "B") > patterns.len() / 2 {
            let after = fixture.resigns_within(5, patterns);
            assert!(
                after.is_some_and(|ms| ms <= 3_500),
                "{patterns:?}: {:?}",
                fixture.resignation
            );
        }
    });
}

#[test]
fn a_leader_stays_while_a_majority_is_prompt_or_catching_up() {
    for_every_cluster(|mut fixture, patterns| {
        if count(patterns, ".c") >= patterns.len() / 2 {
            assert_eq!(fixture.resigns_within(5, patterns), None, "{patterns:?}");
            assert_eq!(fixture.resignation.state(), State::Leading, "{patterns:?}");
        }
    });
}

#[test]
fn a_leader_stays_while_its_followers_cannot_replace_it() {
    let mut fixture = Fixture::new(3, 0);
    assert_eq!(fixture.resigns_within(60, &["B", "x"]), None);
    assert_eq!(fixture.resignation.state(), State::NoSuccessor);
    assert_eq!(fixture.resigns_within(60, &["B", "c"]), None);
    assert_eq!(
        fixture.resigns_within(1, &["L", "L"]),
        None,
        "catching up has left no debt"
    );
}

#[test]
fn a_follower_that_is_catching_up_can_vote_for_a_successor() {
    for patterns in [&["L", "L", "c"][..], &["B", "B", "c", "x"]] {
        let mut fixture = Fixture::new(patterns.len() as u64 + 1, 0);
        assert!(
            fixture.resigns_within(3, patterns).is_some(),
            "{patterns:?}"
        );
    }
}

#[test]
fn spikes_and_one_long_pause_of_the_leader_are_no_reason_to_resign() {
    let spike: Pattern = ("L".repeat(20) + &".".repeat(80)).leak();
    let rare: Pattern = ("L".to_owned() + &".".repeat(24)).leak();
    let mut fixture = Fixture::new(3, 0);
    assert_eq!(fixture.resigns_within(120, &[spike, spike]), None);
    fixture.now += Duration::from_secs(60);
    assert_eq!(fixture.resigns_within(120, &[rare, rare]), None);
}

#[test]
fn shared_slowness_makes_resignations_ever_rarer() {
    let waits = |voters, patterns: &[Pattern]| {
        [0, 1, 2, 3].map(|earlier| Fixture::new(voters, earlier).resigns_within(100, patterns))
    };
    assert_eq!(
        waits(3, &["L"; 2]),
        [2_400, 4_000, 16_000, 60_000].map(Some)
    );
    assert_eq!(waits(5, &["L"; 4]), [2_400, 1_100, 4_000, 16_000].map(Some));
}

#[test]
fn a_resignation_that_has_restored_service_is_forgotten() {
    let mut fixture = Fixture::new(3, 6);
    assert_eq!(fixture.resigns_within(3, &["L", "."]), None);
    assert!(fixture.resigns_within(3, &["L", "L"]).is_some());
    assert_eq!(
        fixture.resignation.resigned_leaders(&fixture.membership),
        [NodeId(1)]
    );
}

#[test]
fn a_follower_that_recovers_during_the_backoff_causes_no_resignation() {
    let mut fixture = Fixture::new(3, 1);
    assert_eq!(fixture.resigns_within(3, &["L", "L"]), None);
    assert_eq!(fixture.resigns_within(10, &["L", "."]), None);
}
