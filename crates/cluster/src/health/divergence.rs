//! Decides which replica is wrong when the digests of two differ at the same index (P7).
//!
//! A mismatch shows that one of two nodes has diverged, but not which. A node is confirmed as
//! correct if a majority of voters matches it at that index or later, because a match after the
//! mismatch implies the same history. The other node has then *diverged*, and quarantines itself.
//! Without such a majority the result is *undecided*, and after a short time the follower stops
//! serving clients in favor of the leader.
//!
//! The leader receives the samples of all members, compares every pair, and returns each member's
//! result in the response to its report. This module does no I/O. See ADR 0005.

use std::collections::{BTreeMap, BTreeSet};

use trellis_consensus::Membership;
use trellis_types::NodeId;

use super::digests::DigestSample;

/// The results of comparing digests, for each pair of nodes.
#[derive(Debug, Default)]
pub(crate) struct DivergenceDetector {
    pairs: BTreeMap<(NodeId, NodeId), PairHistory>,
    /// The latest samples from each member, for comparison with later samples from the others.
    samples: BTreeMap<NodeId, Vec<DigestSample>>,
}

/// The results of comparing the digests of two nodes.
#[derive(Clone, Copy, Debug, Default)]
struct PairHistory {
    /// The highest index at which their digests matched.
    last_match: Option<u64>,
    /// The index of the first mismatch after that. A later match clears it.
    first_mismatch: Option<u64>,
}

/// The conclusion about one node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// There is no mismatch, or none that counts against this node.
    Consistent,
    /// The state differs from another node's, and no majority shows which is correct. One of the
    /// two nodes is the leader.
    Undecided {
        /// The index of the mismatch.
        index: u64,
        /// The other node.
        from: NodeId,
    },
    /// The state differs from one that a majority of voters confirms.
    Diverged {
        /// The index of the mismatch.
        index: u64,
        /// A node that has the confirmed state.
        from: NodeId,
    },
}

/// A newly found mismatch between the digests of two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DigestMismatch {
    /// The applied index at which the digests differ.
    pub index: u64,
    pub one: NodeId,
    pub other: NodeId,
}

impl DivergenceDetector {
    /// Compares the samples of `node` with this node's digests and with the latest samples of the
    /// other members. Returns the new mismatches.
    ///
    /// `local_digest` returns this node's digest at an index, if it is still kept.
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
            // A match at or after the mismatch clears it: one node was rebuilt, or the differing
            // data is gone from both.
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

    /// Returns the conclusion about `node`. The leader calls this, so `local_id` is the leader's
    /// ID.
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

    /// Returns the voters, other than `excluded`, whose state matches that of `node` at `index` or
    /// later. This includes `node` itself if it is a voter.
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

    /// Whether the two nodes matched at `index` or later, and have had no mismatch since.
    fn are_equal(&self, one: NodeId, other: NodeId, index: u64) -> bool {
        let pair = self.pairs.get(&ordered(one, other));
        pair.is_some_and(|pair| pair.first_mismatch.is_none() && pair.last_match >= Some(index))
    }

    /// Returns the highest index at which `node` matched a node from which it has not differed
    /// since.
    pub(crate) fn last_match(&self, node: NodeId) -> Option<u64> {
        self.pairs
            .iter()
            .filter(|((one, other), pair)| {
                (*one == node || *other == node) && pair.first_mismatch.is_none()
            })
            .filter_map(|(_, pair)| pair.last_match)
            .max()
    }

    /// Drops the nodes for which `keep` returns false, so that memory is bounded by the membership.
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

    /// A detector and a membership. Node 1 is the leader, and its digest at index `i` is `10 * i`.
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
    fn a_match_is_reported_only_after_a_comparison_and_until_a_mismatch() {
        let mut fixture = Fixture::new(3);
        assert_eq!(fixture.0.last_match(LEADER), None);
        fixture.add_samples(2, &[(5, 50)]);
        assert_eq!(fixture.0.last_match(LEADER), Some(5));
        assert_eq!(fixture.0.last_match(NodeId(3)), None);
        fixture.add_samples(2, &[(7, 71)]);
        assert_eq!(fixture.0.last_match(LEADER), None);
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

    /// The third node matched the leader only before the mismatch, so it cannot confirm either
    /// side.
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
