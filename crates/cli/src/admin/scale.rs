//! `trellis scale`: changes the number of voters, one member at a time.
//!
//! Member names must end in a number, as the pods of a StatefulSet do. The command polls the
//! members and derives the next step from them each time, so it can be interrupted and repeated.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_api::{
    admin::{MemberStatus, Members},
    assessment::Assessment,
};

use super::status::{assess, counts, has_quorum};
use crate::{
    args::AdminArgs,
    client::{AdminResponse, Client},
    exit::{Exit, Failure},
    output::{notice, print},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time limit of one step, which includes the time that a new node takes to copy the whole
/// state.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// How long to wait for a quorum, without which no membership change is possible. It outlasts an
/// election or a restart.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);

/// The wait between two removals. A Laravel worker reconnects 4 s after its node has closed the
/// connection, and would otherwise meet the next member's drain.
const REMOVAL_GAP: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
struct NumberedNode {
    name: String,
    address: String,
    /// Whether it has joined as a voter and, before a removal, counts in the assessment.
    is_ready: bool,
}

/// Changes the members until there are `to` voters. It keeps the members whose names end in the
/// lowest numbers.
pub fn run(admin: &AdminArgs, to: &str) -> Result<(), Failure> {
    // clap has validated the value.
    let to: usize = to.parse().unwrap_or(3);
    let cluster = admin.connect()?;
    let mut last_error = String::new();
    let mut deadline = Instant::now() + STEP_TIMEOUT;
    let mut previous = Step::Done;
    loop {
        let members = members_with_quorum(&cluster)?;
        // Only a removal needs the verdict. After the last one, the node that responds may be the
        // removed one, which gets no more assessments.
        let assessment = (members.len() > to).then(|| assess(&cluster)).transpose()?;
        let nodes = members_by_ordinal(&members, assessment.as_ref())?;
        let step = next_step(&nodes, to);
        if step != previous {
            deadline = Instant::now() + STEP_TIMEOUT;
            last_error.clear();
        }
        match &step {
            // A node that is still bootstrapping its cluster lists no members.
            _ if nodes.is_empty() => {
                let reason = "this node is not a member of a cluster yet";
                if last_error != reason {
                    notice(&format!("waiting: {reason}"));
                    last_error = reason.to_owned();
                }
            }
            Step::Done => {
                let voters = if to == 1 { "voter" } else { "voters" };
                print(&format!("{to} {voters}, all reachable\n"));
                return Ok(());
            }
            Step::Remove(name) => {
                if step != previous {
                    notice(&format!(
                        "removing {name} when its workers have finished their jobs"
                    ));
                }
                // The cluster refuses to shrink to two voters without `force`, but reaching one
                // requires that step.
                let path = format!("/v1/members/{name}?force={}", to == 1);
                if is_accepted(cluster.delete(&path)?, &mut last_error)? {
                    print(&format!("removed {name}\n"));
                    if nodes.len() > to + 1 {
                        thread::sleep(REMOVAL_GAP);
                    }
                }
            }
            // The node may join by itself, wait for this request, or not be running yet.
            Step::Invite(name, address) => {
                if step != previous {
                    print(&format!("waiting for {name} at {address}\n"));
                }
                let response = cluster.post("/v1/members", &json!({ "address": address }))?;
                is_accepted(response, &mut last_error)?;
            }
            Step::Wait(name) => {
                if step != previous {
                    print(&format!(
                        "waiting for {name} to become an available voter\n"
                    ));
                }
                last_error = match &assessment {
                    Some(assessment) => assessment.problems().join("; "),
                    None => "it has not joined, is unreachable or is drained".to_owned(),
                };
            }
        }
        if Instant::now() >= deadline {
            let reason = format!(
                "{step}: timed out after {} s; {last_error}",
                STEP_TIMEOUT.as_secs()
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        previous = step;
        thread::sleep(POLL_INTERVAL);
    }
}

/// Reads the members, and waits up to [`QUORUM_TIMEOUT`] until a majority of the voters is
/// reachable.
fn members_with_quorum(cluster: &Client) -> Result<Vec<MemberStatus>, Failure> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    let mut is_announced = false;
    loop {
        let Members { members } = cluster.get("/v1/members")?.parse()?;
        let Some(absent) = missing_for_quorum(&members) else {
            return Ok(members);
        };
        if Instant::now() >= deadline {
            let reason = format!(
                "cannot change members without a quorum: start {absent}, or use `trellis recover` if their data is lost"
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        if !std::mem::replace(&mut is_announced, true) {
            let seconds = QUORUM_TIMEOUT.as_secs();
            notice(&format!(
                "no quorum: waiting up to {seconds} s for {absent}"
            ));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The names of the unreachable voters, if the others are not a majority.
fn missing_for_quorum(members: &[MemberStatus]) -> Option<String> {
    if has_quorum(members) {
        return None;
    }
    let absent = members
        .iter()
        .filter(|member| member.voter && !member.present);
    let mut names: Vec<&str> = absent.map(|voter| voter.name.as_str()).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| names.join(", "))
}

/// Returns whether the change was accepted, and prints a refusal unless it repeats the last one.
/// Fails on 401 and 403, which a retry cannot fix.
fn is_accepted(response: AdminResponse, last_error: &mut String) -> Result<bool, Failure> {
    let is_denied = matches!(response.status, 401 | 403);
    match response.into_result() {
        Ok(_) => Ok(true),
        Err(failure) if is_denied => Err(failure),
        Err(failure) => {
            if failure.message != *last_error {
                notice(&format!("retrying: {}", failure.message));
                *last_error = failure.message;
            }
            Ok(false)
        }
    }
}

/// The next membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Remove(String),
    /// Add the member with this name and expected peer address.
    Invite(String, String),
    Wait(String),
    Done,
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Remove(name) => write!(f, "removing {name}"),
            Self::Invite(name, address) => write!(f, "inviting {name} at {address}"),
            Self::Wait(name) => write!(f, "waiting for {name}"),
            Self::Done => write!(f, "done"),
        }
    }
}

/// Chooses the next step. It keeps the lowest numbers and removes the highest first. No node is
/// removed while a remaining one does not count, because that would use up the fault tolerance.
fn next_step(nodes: &BTreeMap<u64, NumberedNode>, voter_count: usize) -> Step {
    let mut remaining = nodes.values().take(voter_count);
    if let Some(node) = remaining.find(|node| !node.is_ready) {
        return Step::Wait(node.name.clone());
    }
    if let Some(last) = nodes.values().skip(voter_count).next_back() {
        return Step::Remove(last.name.clone());
    }
    if nodes.len() == voter_count {
        return Step::Done;
    }
    let lowest = nodes.keys().next().copied().unwrap_or_default();
    let missing = (lowest..).find(|number| !nodes.contains_key(number));
    match (missing, nodes.iter().next()) {
        (Some(number), Some((lowest_number, node))) => {
            let name = renumbered(&node.name, *lowest_number, number);
            // If the address cannot be derived from the name, the node must join by itself.
            if node.address.contains(&node.name) {
                Step::Invite(name.clone(), node.address.replace(&node.name, &name))
            } else {
                Step::Wait(name)
            }
        }
        _ => Step::Done,
    }
}

/// Replaces the number at the end of a name: `queue-0` with `to` 3 becomes `queue-3`.
fn renumbered(name: &str, from: u64, to: u64) -> String {
    let stem = name.strip_suffix(&from.to_string()).unwrap_or(name);
    format!("{stem}{to}")
}

/// The number at the end of a node's name.
pub(super) fn ordinal(name: &str) -> Result<u64, Failure> {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    name[stem.len()..].parse().map_err(|_| {
        let reason = format!(
            "the name {name:?} does not end in a number, so it cannot be scaled by count; \
             use `trellis member add` and `trellis member remove`"
        );
        Failure::new(Exit::Failed, reason)
    })
}

/// Indexes the members by the numeric suffix of their names.
fn members_by_ordinal(
    members: &[MemberStatus],
    assessment: Option<&Assessment>,
) -> Result<BTreeMap<u64, NumberedNode>, Failure> {
    let mut nodes = BTreeMap::new();
    for member in members {
        let number = ordinal(&member.name)?;
        // Two members with one number mean that a member is being replaced.
        let is_being_replaced = nodes.contains_key(&number);
        let is_ready = match assessment {
            Some(assessment) => counts(assessment, member),
            None => member.voter && member.present,
        };
        let node = NumberedNode {
            name: member.name.clone(),
            address: member.address.clone(),
            is_ready: is_ready && !is_being_replaced,
        };
        nodes.insert(number, node);
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(numbers: &[u64]) -> BTreeMap<u64, NumberedNode> {
        let node = |number: &u64| NumberedNode {
            name: format!("q-{number}"),
            address: format!("q-{number}.peers:11301"),
            is_ready: true,
        };
        numbers.iter().map(|n| (*n, node(n))).collect()
    }

    #[test]
    fn removes_the_highest_number_only_if_all_remaining_nodes_count() {
        let mut five = cluster(&[0, 1, 2, 3, 4]);
        assert_eq!(next_step(&five, 3), Step::Remove("q-4".into()));
        assert_eq!(next_step(&five, 5), Step::Done);
        five.get_mut(&4).expect("a node").is_ready = false;
        assert_eq!(
            next_step(&five, 3),
            Step::Remove("q-4".into()),
            "an unreachable node is removed too"
        );
        five.get_mut(&1).expect("a node").is_ready = false;
        assert_eq!(next_step(&five, 3), Step::Wait("q-1".into()));
    }

    #[test]
    fn derives_the_address_of_a_missing_node_from_its_number() {
        let three = cluster(&[0, 1, 2]);
        let invited = Step::Invite("q-3".into(), "q-3.peers:11301".into());
        assert_eq!(next_step(&three, 5), invited);
        assert_eq!(next_step(&three, 3), Step::Done);

        let mut by_address = three;
        for node in by_address.values_mut() {
            node.address = "10.0.0.1:11301".into();
        }
        assert_eq!(next_step(&by_address, 5), Step::Wait("q-3".into()));
    }

    #[test]
    fn reaches_the_requested_size_with_any_numbering() {
        for numbers in [[0, 1, 2, 3, 4], [1, 2, 3, 4, 5], [3, 7, 12, 101, 102]] {
            for to in [1, 3, 5] {
                let mut nodes = cluster(&numbers);
                while let Step::Remove(name) = next_step(&nodes, to) {
                    nodes.retain(|_, node| node.name != name);
                }
                assert_eq!(next_step(&nodes, to), Step::Done);
                assert!(nodes.keys().eq(&numbers[..to]), "{to} of {numbers:?}");
            }
        }
        let invited = Step::Invite("q-4".into(), "q-4.peers:11301".into());
        assert_eq!(next_step(&cluster(&[1, 2, 3]), 5), invited);
        let between = Step::Invite("q-1".into(), "q-1.peers:11301".into());
        assert_eq!(next_step(&cluster(&[0, 2]), 3), between);
    }

    #[test]
    fn a_quorum_is_more_than_half_of_the_voters() {
        let missing = |present: &[bool]| {
            let member = |(number, present): (usize, &bool)| MemberStatus {
                name: format!("q-{number}"),
                voter: number < 4,
                present: *present,
                ..MemberStatus::default()
            };
            let members: Vec<_> = present.iter().enumerate().map(member).collect();
            missing_for_quorum(&members)
        };
        assert_eq!(missing(&[]), None);
        assert_eq!(missing(&[true, true, false]), None);
        let tie = [true, true, false, false, true];
        assert_eq!(missing(&tie).as_deref(), Some("q-2, q-3"));
    }

    #[test]
    fn a_leader_has_a_quorum_although_drained_voters_are_absent() {
        let voter = |leader| MemberStatus {
            voter: true,
            leader,
            present: leader,
            ..MemberStatus::default()
        };
        assert_eq!(missing_for_quorum(&[true, false, false].map(voter)), None);
    }

    #[test]
    fn a_missing_permission_is_not_retried() {
        let accepted = |status| {
            let body = json!({ "error": "refused" });
            is_accepted(AdminResponse { status, body }, &mut String::new()).ok()
        };
        let found = [200, 409, 401, 403].map(accepted);
        assert_eq!(found, [Some(true), Some(false), None, None]);
    }

    #[test]
    fn names_without_a_number_are_refused() {
        let members = [MemberStatus {
            name: "berlin".to_owned(),
            ..MemberStatus::default()
        }];
        let reason = members_by_ordinal(&members, None)
            .expect_err("an unnumbered name")
            .message;
        assert!(
            reason.contains("\"berlin\" does not end in a number"),
            "{reason}"
        );
    }
}
