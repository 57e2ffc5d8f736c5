use std::collections::{BTreeMap, BTreeSet};

use trellis_consensus::Membership;
use trellis_types::NodeId;

use super::DigestSample;

/// Whose state is wrong, as far as digests at equal indexes tell: a value, so that it can be tried
/// out. Promise P7.
///
/// Two that differ at an index can't both be right. The one that a majority of the voters equals,
/// there or later, is: whoever was equal to it after the difference had the same history. Without
/// such a majority nobody can tell, and the leader's word stands (ADR 0005).
#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    pairs: BTreeMap<(NodeId, NodeId), PairHistory>,
    /// The newest samples of each member: they share indexes with other members', too.
    samples: BTreeMap<NodeId, Vec<DigestSample>>,
}

/// What two nodes' digests say of each other.
#[derive(Clone, Copy, Debug, Default)]
struct PairHistory {
    /// The newest index at which they were equal.
    last_match: Option<u64>,
    /// The first one at which they differed after that.
    first_mismatch: Option<u64>,
}

/// What is to be thought of one node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Nothing speaks against it.
    Consistent,
    /// It differs from another's, and no majority tells which one is right.
    Undecided {
        /// Where.
        index: u64,
        /// From whom.
        from: NodeId,
    },
    /// It differs from what a majority has.
    Diverged {
        /// Where.
        index: u64,
        /// From whom, among them.
        from: NodeId,
    },
}

/// A difference that was not known before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DigestMismatch {
    /// Where.
    pub index: u64,
    /// Between this one
    pub one: NodeId,
    /// and that one.
    pub other: NodeId,
}

impl DivergenceDetector {
    /// Takes one node's samples in. `me` is the leader, and `own` its digest at an index, if it
    /// still has it. Returns what is new.
    pub(crate) fn add_samples(
        &mut self,
        node: NodeId,
        samples: Vec<DigestSample>,
        local_id: NodeId,
        local_digest: impl Fn(u64) -> Option<u64>,
    ) -> Vec<DigestMismatch> {
        let mut mismatches = Vec::new();
        for sample in &samples {
            mismatches.extend(self.compare(node, local_id, sample, local_digest(sample.index)));
        }
        let others: Vec<(NodeId, Vec<DigestSample>)> = self
            .samples
            .iter()
            .filter(|(other, _)| **other != node && **other != local_id)
            .map(|(other, theirs)| (*other, theirs.clone()))
            .collect();
        for (other, theirs) in others {
            for sample in &samples {
                let other_digest = theirs
                    .iter()
                    .find(|other_sample| other_sample.index == sample.index);
                mismatches.extend(self.compare(
                    node,
                    other,
                    sample,
                    other_digest.map(|other_sample| other_sample.digest),
                ));
            }
        }
        self.samples.insert(node, samples);
        mismatches
    }

    fn compare(
        &mut self,
        one: NodeId,
        other: NodeId,
        sample: &DigestSample,
        other_digest: Option<u64>,
    ) -> Option<DigestMismatch> {
        let other_digest = other_digest?;
        if one == other {
            return None;
        }
        let index = sample.index;
        let pair = self.pairs.entry(ordered(one, other)).or_default();
        if other_digest == sample.digest {
            pair.last_match = pair.last_match.max(Some(index));
            // One of the two was rebuilt, or what differed is gone from both.
            pair.first_mismatch = pair
                .first_mismatch
                .filter(|first_mismatch| *first_mismatch > index);
            return None;
        }
        if pair.last_match >= Some(index) || pair.first_mismatch.is_some() {
            return None;
        }
        pair.first_mismatch = Some(index);
        Some(DigestMismatch { index, one, other })
    }

    /// What is to be thought of `node`.
    pub(crate) fn consistency(
        &self,
        node: NodeId,
        local_id: NodeId,
        membership: &Membership,
    ) -> Consistency {
        let mismatches = self.pairs.iter().filter_map(|((one, other), pair)| {
            let from = match (*one == node, *other == node) {
                (true, _) => *other,
                (_, true) => *one,
                _ => return None,
            };
            Some((from, pair.first_mismatch?))
        });
        let mut result = Consistency::Consistent;
        for (from, index) in mismatches {
            let supporters = self.matching_voters(from, node, index, membership);
            let matches_again = |other: &NodeId| self.are_equal(node, *other, index + 1);
            if membership.is_majority(&supporters) && !supporters.iter().any(matches_again) {
                return Consistency::Diverged { index, from };
            }
            let is_confirmed =
                membership.is_majority(&self.matching_voters(node, from, index, membership));
            if !is_confirmed && (from == local_id || node == local_id) {
                result = Consistency::Undecided { index, from };
            }
        }
        result
    }

    /// Who of the voters has, from `index` on, what `node` has; not asking `against`.
    fn matching_voters(
        &self,
        node: NodeId,
        excluded: NodeId,
        index: u64,
        membership: &Membership,
    ) -> BTreeSet<NodeId> {
        let matches_node = |other: &NodeId| *other == node || self.are_equal(node, *other, index);
        let voters = membership.all_voters().into_iter();
        voters
            .filter(|other| *other != excluded && matches_node(other))
            .collect()
    }

    /// Whether the two were equal at `index` or later, and did not differ since.
    fn are_equal(&self, one: NodeId, other: NodeId, index: u64) -> bool {
        let pair = self.pairs.get(&ordered(one, other));
        pair.is_some_and(|pair| pair.first_mismatch.is_none() && pair.last_match >= Some(index))
    }

    /// Forgets nodes for which `keep` is false: bounded by the membership.
    pub(crate) fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.pairs
            .retain(|(one, other), _| keep(*one) && keep(*other));
        self.samples.retain(|node, _| keep(*node));
    }
}

fn ordered(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
    (one.min(other), one.max(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(1);

    /// A cluster of so many voters; node 1 leads, and its digest at index i is 10 i.
    struct Fixture(DivergenceDetector, Membership);

    impl Fixture {
        fn new(voters: u64) -> Self {
            let voters = (1..=voters).map(NodeId).collect();
            let membership = Membership {
                voters: vec![voters],
                ..Membership::default()
            };
            Self(DivergenceDetector::default(), membership)
        }

        fn add_samples(&mut self, node: u64, samples: &[(u64, u64)]) -> usize {
            let samples = samples
                .iter()
                .map(|(index, digest)| DigestSample {
                    index: *index,
                    digest: *digest,
                })
                .collect();
            self.0
                .add_samples(NodeId(node), samples, LEADER, |index| Some(index * 10))
                .len()
        }

        fn consistency(&self, node: u64) -> Consistency {
            self.0.consistency(NodeId(node), LEADER, &self.1)
        }
    }

    fn diverged(index: u64, from: u64) -> Consistency {
        let from = NodeId(from);
        Consistency::Diverged { index, from }
    }

    #[test]
    fn a_node_that_differs_from_a_majority_has_diverged() {
        let mut fixture = Fixture::new(3);
        assert_eq!(fixture.add_samples(2, &[(5, 50), (7, 70)]), 0);
        assert_eq!(
            fixture.add_samples(3, &[(5, 50), (7, 71)]),
            2,
            "one mismatch with each other node"
        );
        assert_eq!(fixture.consistency(3), diverged(7, 1));
        assert_eq!(fixture.consistency(1), Consistency::Consistent);
        assert_eq!(fixture.consistency(2), Consistency::Consistent);
        assert_eq!(fixture.add_samples(3, &[(9, 91)]), 0, "counted once");
    }

    #[test]
    fn the_leader_has_diverged_if_its_followers_match() {
        let mut fixture = Fixture::new(3);
        fixture.add_samples(2, &[(7, 71)]);
        assert!(matches!(
            fixture.consistency(1),
            Consistency::Undecided { .. }
        ));
        fixture.add_samples(3, &[(7, 71)]);
        assert_eq!(fixture.consistency(1), diverged(7, 2));
        assert_eq!(fixture.consistency(2), Consistency::Consistent);
        assert_eq!(fixture.consistency(3), Consistency::Consistent);
    }

    /// The third has agreed, but before the two parted: it knows nothing of their quarrel.
    #[test]
    fn an_earlier_match_does_not_decide_a_later_mismatch() {
        let mut fixture = Fixture::new(3);
        fixture.add_samples(3, &[(5, 50)]);
        fixture.add_samples(2, &[(5, 50), (8, 81)]);
        let index = 8;
        let undecided = |from| Consistency::Undecided { index, from };
        assert_eq!(fixture.consistency(2), undecided(LEADER));
        assert_eq!(fixture.consistency(1), undecided(NodeId(2)));
        assert_eq!(fixture.consistency(3), Consistency::Consistent);
        fixture.add_samples(3, &[(9, 90)]);
        assert_eq!(fixture.consistency(2), diverged(8, 1));
    }

    #[test]
    fn a_mismatch_between_two_voters_is_undecided() {
        let mut fixture = Fixture::new(2);
        fixture.add_samples(2, &[(7, 71)]);
        assert!(matches!(
            fixture.consistency(1),
            Consistency::Undecided { .. }
        ));
        assert!(matches!(
            fixture.consistency(2),
            Consistency::Undecided { .. }
        ));
    }

    #[test]
    fn three_different_states_are_all_undecided() {
        let mut fixture = Fixture::new(3);
        fixture.add_samples(2, &[(7, 71)]);
        fixture.add_samples(3, &[(7, 72)]);
        for node in 1..=3 {
            let consistency = fixture.consistency(node);
            assert!(
                matches!(consistency, Consistency::Undecided { index: 7, .. }),
                "{node}: {consistency:?}"
            );
        }
    }

    #[test]
    fn two_diverged_nodes_of_five_are_found_even_if_they_match() {
        let mut fixture = Fixture::new(5);
        for node in [2, 3] {
            fixture.add_samples(node, &[(7, 70)]);
        }
        for node in [4, 5] {
            fixture.add_samples(node, &[(7, 71)]);
        }
        assert_eq!(fixture.consistency(4), diverged(7, 1));
        assert_eq!(fixture.consistency(5), diverged(7, 1));
        for node in 1..=3 {
            assert_eq!(fixture.consistency(node), Consistency::Consistent);
        }
    }

    #[test]
    fn a_later_match_or_a_removal_clears_a_mismatch() {
        let mut fixture = Fixture::new(3);
        fixture.add_samples(2, &[(7, 70)]);
        fixture.add_samples(3, &[(7, 71)]);
        fixture.add_samples(3, &[(20, 200)]);
        assert_eq!(fixture.consistency(3), Consistency::Consistent);
        assert_eq!(
            fixture.add_samples(3, &[(7, 71)]),
            0,
            "a sample from before the match is ignored"
        );
        assert_eq!(fixture.add_samples(3, &[(30, 301)]), 1);
        fixture.0.retain(|node| node != NodeId(3));
        assert_eq!(fixture.consistency(3), Consistency::Consistent);
    }

    #[test]
    fn a_learner_does_not_count_toward_a_majority() {
        let mut fixture = Fixture::new(2);
        fixture.add_samples(9, &[(7, 71)]);
        fixture.add_samples(2, &[(7, 71)]);
        assert!(matches!(
            fixture.consistency(1),
            Consistency::Undecided { .. }
        ));
        fixture.add_samples(2, &[(8, 80)]);
        assert_eq!(fixture.consistency(1), Consistency::Consistent);
        assert!(matches!(
            fixture.consistency(9),
            Consistency::Diverged { .. }
        ));
    }
}
