//! The only definition of which voters count, how many can fail, and which may stop or leave.

use std::collections::{BTreeMap, BTreeSet};

use trellis_api::{
    assessment::{Assessment, VoterVerdict},
    phrases::DRAINING,
};
use trellis_consensus::{Member, Membership};
use trellis_types::NodeId;

/// What the evidence shows about one voter by itself. Each text follows the voter's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The voter stores new entries in time.
    Healthy,
    /// The voter is healthy, but about to stop. It still votes, but no other stop may rely on it.
    Draining,
    /// The voter runs, but the cluster cannot rely on it.
    Impaired(String),
    /// The voter is down or quarantined, so stopping it takes nothing away.
    Lost(String),
    /// Evidence is missing or old.
    Unknown(String),
}

/// The evidence about one voter.
#[derive(Clone, Debug)]
pub(super) struct Evidence {
    pub(super) name: String,
    pub(super) condition: Condition,
    /// The results of its recent attempts to connect to other voters.
    pub(super) connections: BTreeMap<NodeId, Result<(), String>>,
}

type Voters = BTreeMap<NodeId, Evidence>;

/// Returns the assessment, without warnings.
pub(super) fn decide(
    evidence: &Voters,
    membership: &Membership,
    leader: Option<NodeId>,
) -> Assessment {
    let voters = discount_unconnected(evidence.clone(), leader);
    let counting = healthy(&voters);
    let verdict_on = |(node, voter): (&NodeId, &Evidence)| {
        // If only the connection between two voters fails, either of them may stop.
        let mut others = evidence.clone();
        others.remove(node);
        let others = healthy(&discount_unconnected(others, leader));
        VoterVerdict {
            node: node.to_string(),
            name: voter.name.clone(),
            counts: counting.contains(node),
            reason: match &voter.condition {
                Condition::Healthy => None,
                Condition::Draining => Some(DRAINING.to_owned()),
                Condition::Impaired(reason)
                | Condition::Lost(reason)
                | Condition::Unknown(reason) => Some(reason.clone()),
            },
            may_stop: matches!(voter.condition, Condition::Lost(_))
                || membership.is_majority(&others),
        }
    };
    let mut verdicts: Vec<_> = voters.iter().map(verdict_on).collect();
    verdicts.sort_by(|one, other| one.name.cmp(&other.name));

    // The tolerance says what a failure would do now. With three voters of which one is draining,
    // it is 1, although neither of the others may stop.
    let mut with_draining = evidence.clone();
    for voter in with_draining.values_mut() {
        if voter.condition == Condition::Draining {
            voter.condition = Condition::Healthy;
        }
    }
    let voting = healthy(&discount_unconnected(with_draining, leader));
    let tolerance = spare_voters(membership, &counting).max(spare_voters(membership, &voting));
    let unknown = names_where(&voters, |voter| {
        matches!(voter.condition, Condition::Unknown(_))
    });
    if tolerance == 0 && !unknown.is_empty() {
        return Assessment {
            note: Some(format!("evidence about {unknown} is missing")),
            voters: verdicts,
            ..Assessment::default()
        };
    }
    Assessment {
        failure_tolerance: u32::try_from(tolerance).ok(),
        note: None,
        voters: verdicts,
        warnings: Vec::new(),
    }
}

/// Returns how many of `available` are not needed for a majority. During a membership change, each
/// of the two sets of voters needs one.
fn spare_voters(membership: &Membership, available: &BTreeSet<NodeId>) -> usize {
    let spare = |set: &BTreeSet<NodeId>| {
        let count = set.intersection(available).count();
        count.saturating_sub(set.len() / 2 + 1)
    };
    membership.voters.iter().map(spare).min().unwrap_or(0)
}

/// Refuses to remove a voter unless a majority of the others counts. A voter that is known not to
/// count takes nothing away, so one other voter with an intact copy of the data is enough for it.
pub(crate) fn check_removal_leaves_majority(
    assessment: &Assessment,
    removed: &Member,
) -> Result<(), String> {
    let Member { id, name, .. } = removed;
    let mut others = assessment.clone();
    others.voters.retain(|voter| voter.node != id.to_string());
    let counting = others.voters.iter().filter(|voter| voter.counts).count();
    if counting == 0 {
        return Err(format!(
            "{name} may have the only intact copy of the data, because no other voter is known to be healthy; \
             correct what `trellis status` reports about the others, or pass `--force`"
        ));
    }
    // Just after an election, a healthy voter may not count because it has not reported yet. The
    // tolerance is then unknown.
    let is_known = assessment.failure_tolerance.is_some();
    // A voter that only drains still votes. The removal itself begins with a drain.
    let is_bad = |voter: &VoterVerdict| {
        !voter.counts && !voter.is_draining() && (is_known || voter.may_stop)
    };
    if counting > others.voters.len() / 2 || assessment.voter(*id).is_some_and(is_bad) {
        return Ok(());
    }
    Err(format!(
        "without {name}, no majority of the voters would be healthy ({}); correct that or remove those voters \
         first, or pass `--force`",
        others.problems().join("; ")
    ))
}

/// Changes the condition of voters until the remaining healthy ones can all connect to each other.
fn discount_unconnected(mut voters: Voters, leader: Option<NodeId>) -> Voters {
    while let Some((node, condition)) = least_connected(&voters, leader) {
        voters
            .entry(node)
            .and_modify(|voter| voter.condition = condition);
    }
    voters
}

fn names_where(voters: &Voters, is_wanted: impl Fn(&Evidence) -> bool) -> String {
    let wanted = voters.values().filter(|voter| is_wanted(voter));
    let mut names: Vec<&str> = wanted.map(|voter| voter.name.as_str()).collect();
    names.sort_unstable();
    names.join(", ")
}

fn healthy(voters: &Voters) -> BTreeSet<NodeId> {
    let healthy = voters
        .iter()
        .filter(|(_, voter)| voter.condition == Condition::Healthy);
    healthy.map(|(node, _)| *node).collect()
}

/// Returns the healthy voter that lacks the most connections with other healthy voters, and its
/// resulting condition. Returns `None` if all can connect to each other.
///
/// A failed connection has two ends. If A can reach neither B nor C, then A lacks two connections
/// and the others lack one each, so only A stops counting. In a tie, the leader keeps counting.
fn least_connected(voters: &Voters, leader: Option<NodeId>) -> Option<(NodeId, Condition)> {
    let candidates = healthy(voters);
    let gaps_of = |node: &NodeId| -> Vec<Condition> {
        let others = candidates.iter().filter(|other| *other != node);
        let pairs = others.flat_map(|other| [(node, other), (other, node)]);
        pairs
            .filter_map(|(from, to)| connection_gap(voters, *from, *to))
            .collect()
    };
    let (node, gaps) = candidates
        .iter()
        .map(|node| (*node, gaps_of(node)))
        .max_by_key(|(node, gaps)| (gaps.len(), Some(*node) != leader))?;
    Some((node, gaps.into_iter().next()?))
}

/// Returns the condition that results if `from` is not known to be able to connect to `to`.
fn connection_gap(voters: &Voters, from: NodeId, to: NodeId) -> Option<Condition> {
    let source = voters.get(&from)?;
    let target = &voters.get(&to)?.name;
    match source.connections.get(&to) {
        Some(Ok(())) => None,
        Some(Err(error)) => Some(Condition::Impaired(format!(
            "lacks a connection ({} cannot connect to {target}: {error})",
            source.name
        ))),
        None => Some(Condition::Unknown(format!(
            "has an untested connection (from {} to {target})",
            source.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tolerance and the names of the voters that may stop. Voter 1 leads.
    fn outcome(count: u64, change: impl Fn(u64, &mut Evidence)) -> (Option<u32>, String) {
        let assessment = assess(count, change);
        let stoppable = assessment.voters.into_iter().filter(|voter| voter.may_stop);
        (
            assessment.failure_tolerance,
            stoppable.map(|voter| voter.name).collect(),
        )
    }

    fn assess(count: u64, change: impl Fn(u64, &mut Evidence)) -> Assessment {
        let ids = || (1..=count).map(NodeId);
        let voters = ids().map(|node| {
            let mut evidence = Evidence {
                name: node.0.to_string(),
                condition: Condition::Healthy,
                connections: ids().map(|other| (other, Ok(()))).collect(),
            };
            change(node.0, &mut evidence);
            (node, evidence)
        });
        let membership = Membership {
            voters: vec![ids().collect()],
            ..Membership::default()
        };
        decide(&voters.collect(), &membership, Some(NodeId(1)))
    }

    #[test]
    fn a_removal_needs_a_majority_that_counts_unless_the_voter_is_bad() {
        // One letter for each voter, of which the last is removed.
        for (conditions, is_allowed) in [
            ("HHHHH", true),
            ("HHHIH", true),
            ("HHIIH", false),
            ("HHDLH", false),
            ("HHHII", true),
            ("HHIIL", true),
            ("HHIUL", true),
            ("HHIIU", false),
            ("HHIID", false),
            ("HHHID", true),
            ("HH", true),
            ("IH", false),
            ("IL", false),
        ] {
            let count = conditions.len() as u64;
            let assessment = assess(count, |node, evidence| {
                evidence.condition = match conditions.as_bytes()[node as usize - 1] {
                    b'H' => Condition::Healthy,
                    b'D' => Condition::Draining,
                    b'I' => Condition::Impaired(String::new()),
                    b'L' => Condition::Lost(String::new()),
                    _ => Condition::Unknown(String::new()),
                };
            });
            let removed = Member {
                id: NodeId(count),
                name: count.to_string(),
                address: String::new(),
            };
            let result = check_removal_leaves_majority(&assessment, &removed);
            assert_eq!(result.is_ok(), is_allowed, "{conditions}: {result:?}");
        }
    }

    #[test]
    fn a_draining_voter_adds_to_the_tolerance_only_if_it_can_connect() {
        let isolated = outcome(3, |node, evidence| {
            if node == 3 {
                evidence.condition = Condition::Draining;
                evidence.connections = [(NodeId(2), Err(String::new()))].into();
            }
        });
        assert_eq!(isolated, (Some(0), "3".to_owned()));
    }

    #[test]
    fn a_node_may_stop_only_beside_a_majority_that_counts() {
        for (count, last, tolerance, stoppable) in [
            (1, Condition::Healthy, Some(0), ""),
            (2, Condition::Healthy, Some(0), ""),
            (2, Condition::Lost(String::new()), Some(0), "2"),
            (3, Condition::Healthy, Some(1), "123"),
            (3, Condition::Draining, Some(1), "3"),
            (3, Condition::Impaired(String::new()), Some(0), "3"),
            (3, Condition::Unknown(String::new()), None, "3"),
            (5, Condition::Unknown(String::new()), Some(1), "12345"),
        ] {
            let found = outcome(count, |node, evidence| {
                if node == count {
                    evidence.condition = last.clone();
                }
            });
            assert_eq!(
                found,
                (tolerance, stoppable.to_owned()),
                "{count}, {last:?}"
            );
        }
    }

    #[test]
    fn the_remaining_majority_must_connect_among_itself() {
        let with_failures = |failures: &[(u64, u64)]| {
            outcome(3, |node, evidence| {
                let own = failures.iter().filter(|(from, _)| *from == node);
                let results = own.map(|(_, to)| (NodeId(*to), Err(String::new())));
                evidence.connections.extend(results);
            })
        };
        assert_eq!(with_failures(&[(2, 3)]), (Some(0), "23".to_owned()));
        assert_eq!(with_failures(&[(2, 1), (3, 1)]), (Some(0), "1".to_owned()));
        assert_eq!(
            with_failures(&[(1, 2), (2, 3), (3, 1)]),
            (Some(0), String::new())
        );
    }

    #[test]
    fn untested_connections_are_unknown() {
        let untested = outcome(3, |_, evidence| evidence.connections.clear());
        assert_eq!(untested, (None, String::new()));
    }
}
