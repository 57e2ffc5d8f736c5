use std::collections::BTreeSet;

use super::*;

/// Every fitness. A voter's past slowness and resignations affect elections only through its
/// fitness, so tests need not simulate them.
const FITNESSES: [Fitness; 6] = [
    Fitness::Quarantined,
    Fitness::Resigned,
    Fitness::DiskFault,
    Fitness::Slow,
    Fitness::Draining,
    Fitness::Fit,
];

/// The connected voters of a cluster, with IDs from 1. The other voters do not answer.
#[derive(Debug)]
struct Poll {
    membership: Membership,
    settings: ConsensusSettings,
    answers: BTreeMap<NodeId, Answer>,
}

impl Poll {
    fn new(voters: u64, fitness_and_log: &[(Fitness, u64)]) -> Self {
        let answers = fitness_and_log.iter().map(|&(fitness, index)| Answer {
            leader: LeaderOpinion::Left,
            fitness,
            last_log: Some(Position {
                index,
                ..Position::default()
            }),
        });
        Self {
            membership: Membership {
                voters: vec![(1..=voters).map(NodeId).collect()],
                ..Membership::default()
            },
            settings: ConsensusSettings::default(),
            answers: (1..).map(NodeId).zip(answers).collect(),
        }
    }

    /// Returns the voter `id` after `ms` milliseconds in `state`.
    fn voter(&self, id: u64, state: State, ms: u64) -> Voter<'_> {
        Voter {
            id: NodeId(id),
            fitness: self.answers[&NodeId(id)].fitness,
            membership: &self.membership,
            settings: &self.settings,
            knows_leader: state != State::Leaderless,
            has_leader_left: state == State::LeaderLeft,
            silence: Duration::from_millis(ms),
            election_age: Duration::from_millis(ms),
        }
    }

    fn decide(&self, id: u64, state: State, ms: u64) -> Decision {
        self.voter(id, state, ms).decide(&self.answers)
    }
}

/// Returns every sequence of length `len` whose elements come from `values`.
fn sequences<T: Copy>(values: &[T], len: usize) -> Vec<Vec<T>> {
    (0..len).fold(vec![Vec::new()], |prefixes, _| {
        let extend = |prefix: Vec<T>| {
            values
                .iter()
                .map(move |value| [&prefix[..], &[*value]].concat())
        };
        prefixes.into_iter().flat_map(extend).collect()
    })
}

/// Returns the last log indexes of `len` voters, in every ascending arrangement with or without
/// ties: `[0, 0]` and `[0, 1]` for two voters. Other orders add no case, because a voter's ID only
/// breaks ties.
fn log_orders(len: usize) -> BTreeSet<Vec<u64>> {
    let running_sum = |steps: Vec<u64>| (0..len).map(|n| steps[..n].iter().sum()).collect();
    sequences(&[0, 1], len)
        .into_iter()
        .map(running_sum)
        .collect()
}

/// Checks that one voter campaigns if any can win, and that it is the fittest of those.
fn check_election(voters: u64, connected: &[(Fitness, u64)], state: State, ms: u64) {
    let votes_for = |log| connected.iter().filter(|(_, other)| *other <= log).count() as u64;
    let can_win = |&(fitness, log): &(Fitness, u64)| {
        fitness != Fitness::Quarantined && votes_for(log) > voters / 2
    };
    let expected = connected.iter().copied().filter(can_win).max();

    let poll = Poll::new(voters, connected);
    let campaigns = |id| {
        matches!(
            poll.decide(id, state, ms),
            Decision::Replace | Decision::Depose | Decision::Campaign
        )
    };
    let candidates: Vec<_> = (1..)
        .zip(connected)
        .filter_map(|(id, voter)| campaigns(id).then_some(*voter))
        .collect();
    assert_eq!(
        candidates,
        Vec::from_iter(expected),
        "{connected:?} of {voters} voters, {state:?}"
    );
}

#[test]
fn the_fittest_voter_that_can_win_campaigns_in_every_cluster_of_three_or_five() {
    for voters in [3, 5] {
        for count in 1..=voters as usize {
            let orders = log_orders(count);
            for fitnesses in sequences(&FITNESSES, count) {
                for logs in &orders {
                    let connected: Vec<_> = fitnesses.iter().copied().zip(logs.clone()).collect();
                    check_election(voters, &connected, State::Leaderless, 1_800);
                    if count < voters as usize {
                        check_election(voters, &connected, State::LeaderLeft, 0);
                    }
                }
            }
        }
    }
}

#[test]
fn a_leader_that_has_resigned_waits_longer_than_every_other_voter() {
    let waits = |fitness| {
        let poll = Poll::new(3, &[(fitness, 9), (Fitness::Fit, 1)]);
        let times = || (0..10_000).step_by(100);
        (
            times().find(|ms| poll.decide(1, State::Leaderless, *ms) == Decision::Campaign),
            times().find(|ms| {
                poll.voter(1, State::Leaderless, *ms)
                    .may_campaign_on_timeout()
            }),
        )
    };
    let unfit = (Some(900), Some(2_400));
    assert_eq!(
        FITNESSES.map(waits),
        [
            (None, None),
            (Some(1_800), Some(5_200)),
            unfit,
            unfit,
            unfit,
            (Some(900), Some(0))
        ]
    );
}

#[test]
fn a_silent_leader_has_its_lease_and_an_election_timeout() {
    let poll = Poll::new(3, &[(Fitness::Slow, 9), (Fitness::Fit, 1)]);
    assert_eq!(poll.decide(1, State::Led, 1_399), Decision::Follow);
    assert_eq!(poll.decide(1, State::Led, 1_400), Decision::Campaign);
    let long_after_the_election = Voter {
        election_age: Duration::from_secs(60),
        ..poll.voter(1, State::Led, 1_400)
    };
    let decide = |opinion| {
        let mut answers = poll.answers.clone();
        answers.get_mut(&NodeId(2)).unwrap().leader = opinion;
        long_after_the_election.decide(&answers)
    };
    assert_eq!(decide(LeaderOpinion::Silent), Decision::Replace);
    assert_eq!(decide(LeaderOpinion::Left), Decision::Campaign);
    assert_eq!(decide(LeaderOpinion::Present), Decision::Campaign);
}

#[test]
fn a_minority_cannot_override_the_leaders_lease() {
    let mut poll = Poll::new(5, &[(Fitness::Fit, 1); 4]);
    for answer in poll.answers.values_mut().take(2) {
        answer.leader = LeaderOpinion::Present;
    }
    assert_eq!(
        poll.decide(4, State::LeaderLeft, 0),
        Decision::WaitForMajority
    );
}

#[test]
fn only_voters_campaign() {
    let mut connected = [(Fitness::Fit, 1); 4];
    connected[3].1 = 9;
    let poll = Poll::new(3, &connected);
    assert_eq!(
        poll.decide(4, State::LeaderLeft, 0),
        Decision::WaitForCandidate(NodeId(3))
    );
}

#[test]
fn nobody_waits_for_a_voter_that_has_not_heard_of_the_resignation() {
    let decide = |log| {
        let mut poll = Poll::new(3, &[(Fitness::Slow, 5), (Fitness::Fit, log)]);
        poll.answers
            .entry(NodeId(2))
            .and_modify(|answer| answer.leader = LeaderOpinion::Silent);
        poll.decide(1, State::LeaderLeft, 0)
    };
    assert_eq!([5, 6].map(decide), [Decision::Replace, Decision::Depose]);
}
