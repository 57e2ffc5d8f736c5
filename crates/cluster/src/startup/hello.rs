//! Decides, from the responses to its hellos, whether a starting node may participate in Raft. This
//! module does no I/O.
//!
//! Raft assumes that a node never forgets a vote or an acknowledged entry. A node that starts from
//! an old copy of its data directory breaks that assumption, and could lose committed jobs. Its
//! peers therefore remember its [`DurableProgress`], and return it in their hello responses. The
//! node stops if any response is ahead of its own disk, says that it was removed, or names another
//! running process with its ID.
//!
//! Otherwise the node may proceed once the leader has responded, because the leader has the latest
//! information. If there is no leader, it needs a majority of voters that have no leader either,
//! and counts itself if it is a voter.
//!
//! Peers keep the term and index only in memory, so after a restart of all nodes only the epoch,
//! which is in the log, can reveal a stale copy. See design 12.5.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use trellis_consensus::Membership;
use trellis_rpc::ClusterId;
use trellis_types::{Epoch, NodeId, manual_link};

/// The major and minor version of the oldest release beside which this one works: the previous one
/// (design 13.6).
const OLDEST_PEER: (u32, u32) = (0, 9);

/// What this node's disk and configuration say about it, for comparison with the hello responses.
#[derive(Clone, Debug)]
pub(crate) struct LocalProgress {
    pub id: NodeId,
    pub name: String,
    /// The last epoch that the node used. It has not been incremented for this start yet.
    pub epoch: Epoch,
    /// The highest term that the node has acknowledged.
    pub term: u64,
    /// The last index in the node's log.
    pub flushed: u64,
    /// The latest membership in the node's log. It is empty if the log is.
    pub membership: Membership,
    /// The cluster that the node is bound to.
    pub cluster: ClusterId,
    /// The names of the initial members, which count toward the majority while no node has a
    /// membership.
    pub initial_voters: BTreeSet<String>,
}

/// The progress that a node's peers have observed. Its disk must hold at least this much.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableProgress {
    /// The node's highest epoch.
    pub epoch: Epoch,
    /// The highest term that the node has acknowledged.
    pub term: u64,
    /// The highest committed index that the node has synced to its disk.
    pub flushed: u64,
}

/// A peer's response to a hello. A peer can respond without a leader or quorum.
#[derive(Clone, Debug)]
pub(crate) struct HelloResponse {
    /// The responder's ID.
    pub from: NodeId,
    /// The responder's name.
    pub name: String,
    /// The version of the responder's binary, such as `0.10.0`.
    pub version: String,
    /// The cluster that the responder is bound to, if any.
    pub cluster: Option<ClusterId>,
    /// Whether the responder has a log entry, which means that its cluster exists.
    pub has_log: bool,
    /// Whether the responder is the leader, and a majority has recently acknowledged it.
    pub is_leader: bool,
    /// The leader that the responder is in contact with, which may be the responder itself.
    pub leader: Option<NodeId>,
    /// The latest membership in the responder's log.
    pub membership: Membership,
    /// What the responder knows of the caller's progress.
    pub caller_progress: DurableProgress,
    /// Whether the caller's ID has been permanently removed from the cluster.
    pub removed: bool,
    /// Set if the responder accepts another process under the caller's node ID.
    pub duplicate: Option<DuplicateNode>,
    /// The names of the initial members that a restored cluster is still waiting for. They may join
    /// without an invitation.
    pub awaited_members: Vec<String>,
    /// Why the responder must not be a founder of a new cluster now (`missing`).
    pub founding_obstacle: Option<String>,
}

/// Another process that uses the same node ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DuplicateNode {
    /// The peer address of that process.
    pub address: String,
    /// The process did not respond to a probe but may still be running, so the caller must wait.
    pub unresponsive: bool,
}

/// The outcome of one round of hellos.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum HelloDecision {
    /// Repeat the round. The message says what the node is waiting for.
    Wait(String),
    /// Start Raft.
    Participate(ParticipateReason),
    /// The node must not participate with this data directory.
    Stop(HelloError),
}

/// Why a node may participate in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipateReason {
    /// The leader responded, and lists this node as a member.
    LeaderResponded(NodeId),
    /// A majority of voters responded, and none of that majority has a leader.
    LeaderlessMajority,
}

impl fmt::Display for ParticipateReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeaderResponded(leader) => write!(f, "the leader, {leader}, responded"),
            Self::LeaderlessMajority => {
                f.write_str("a majority responded, and none of those nodes has a leader")
            }
        }
    }
}

/// Why a node must not participate in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The node has been removed from the cluster.
    #[error(
        "node {id} was removed from the cluster (reported by {reported_by}) and its ID cannot be reused; to join as a new \
         node, start with an empty data directory ({})",
        manual_link("docs/operations/troubleshooting.md#the-node-was-removed")
    )]
    Removed {
        /// This node's ID.
        id: NodeId,
        /// The name or address of the peer that reported the removal.
        reported_by: String,
    },
    /// The data directory is behind what a peer has observed of this node.
    #[error(
        "this data directory is an outdated copy: it has {counter} {local}, but {reported_by} has seen {observed} from node {id}; \
         using it could lose acknowledged jobs; start with an empty data directory to join as a new node ({})",
        manual_link("docs/operations/troubleshooting.md#the-data-directory-is-outdated")
    )]
    Stale {
        /// This node's ID.
        id: NodeId,
        /// The counter that is behind: the epoch (called "run" in the message), the term or the log
        /// index.
        counter: &'static str,
        /// The counter's value in the data directory.
        local: u64,
        /// The value that the peer has observed.
        observed: u64,
        /// The name of that peer.
        reported_by: String,
    },
    /// A restored or recovered cluster has replaced this node's cluster.
    #[error(
        "cluster {old} has been replaced: {reported_by} now serves cluster {new}, which was restored from a backup or \
         recovered from one node; to join it, start this node with an empty data directory; to recover the jobs in \
         this directory, see {}",
        manual_link("docs/operations/troubleshooting.md#two-clusters-after-a-restore-or-recovery")
    )]
    ClusterReplaced {
        /// This node's cluster.
        old: ClusterId,
        /// The cluster that replaced it.
        new: ClusterId,
        /// The name and address of the new cluster's node that responded.
        reported_by: String,
    },
    /// This node was just restored or recovered, but another cluster has data of the same origin.
    #[error(
        "another cluster already has these jobs: {reported_by} belongs to cluster {cluster}, which was restored or \
         recovered from the same cluster as this node; only one machine needs a restore or recovery; {}; to give up \
         this node's data and join that cluster, run `trellis rebuild --force --data-dir DIR` on this machine, and \
         start this node again ({})",
        compare_with_sibling(*.may_be_newer),
        manual_link("docs/operations/troubleshooting.md#two-clusters-after-a-restore-or-recovery")
    )]
    Sibling {
        /// The other cluster.
        cluster: ClusterId,
        /// The name and address of its node.
        reported_by: String,
        /// Whether this node may have changes that the other cluster lacks.
        may_be_newer: bool,
    },
    /// A peer runs a release beside which this one does not work.
    #[error(
        "{peer} runs Trellis {version}, but this version works only beside {oldest} or later; either upgrade the \
         cluster to {oldest} first, or stop all nodes, install this version on each, and start them all ({link})",
        oldest = format_args!("{}.{}.0", OLDEST_PEER.0, OLDEST_PEER.1),
        link = manual_link("docs/operations/troubleshooting.md#a-peer-is-too-old")
    )]
    OldPeer {
        /// The peer's name.
        peer: String,
        /// The version of its binary.
        version: String,
    },
    /// Another process is running with this node's ID.
    #[error(
        "node {id} is already running at {address}, and this data directory is a copy of its directory; stop this \
         process and give it an empty data directory, or create a separate cluster from the copies with `trellis \
         member unbind --new-cluster` ({})",
        manual_link("docs/operations/troubleshooting.md#the-data-directory-is-a-copy")
    )]
    Duplicate {
        /// This node's ID.
        id: NodeId,
        /// The peer address of the other process.
        address: String,
    },
}

fn compare_with_sibling(may_be_newer: bool) -> &'static str {
    if may_be_newer {
        "unless both were restored from the same backup, this node may have newer jobs that the other cluster lacks; \
         to keep them, save a backup of that cluster, stop its nodes, rebuild them with --force, and start this node \
         before them"
    } else {
        "that cluster has newer data than this node"
    }
}

/// Fails if the responder runs a release before [`OLDEST_PEER`].
pub(crate) fn check_version(response: &HelloResponse) -> Result<(), HelloError> {
    let mut numbers = response.version.split('.').map(str::parse::<u32>);
    if let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next())
        && (major, minor) < OLDEST_PEER
    {
        return Err(HelloError::OldPeer {
            peer: response.name.clone(),
            version: response.version.clone(),
        });
    }
    Ok(())
}

/// Decides whether a starting node may participate in Raft.
///
/// It may once the leader has responded, or a majority of voters without a leader, counting this
/// node. Leaders distribute each member's progress to all nodes, so those peers can detect a stale
/// copy too. Learners do not count toward the majority, and responses from another cluster are
/// ignored. See design 12.5.
pub(crate) fn decide_hello(
    local: &LocalProgress,
    responses: &BTreeMap<NodeId, HelloResponse>,
) -> HelloDecision {
    let same_cluster = || {
        responses
            .values()
            .filter(|response| response.cluster == Some(local.cluster))
    };
    if let Some(error) = same_cluster().find_map(|response| stop_reason(local, response)) {
        return HelloDecision::Stop(error);
    }
    let newest = same_cluster()
        .map(|response| &response.membership)
        .chain([&local.membership])
        .max_by_key(|membership| membership.position)
        .filter(|membership| !membership.voters.is_empty());
    // A removed node may still respond at a configured address, but takes no part in the cluster.
    let mut members = same_cluster().filter(|response| {
        newest.is_none_or(|membership| membership.members.contains_key(&response.from))
    });
    if let Err(error) = members.try_for_each(check_version) {
        return HelloDecision::Stop(error);
    }
    let mut duplicates =
        same_cluster().filter_map(|response| Some((response, response.duplicate.as_ref()?)));
    if let Some((response, duplicate)) = duplicates.next() {
        return HelloDecision::Wait(format!(
            "{} still identifies another process as this node, and it is unknown whether that process is running at {}",
            response.name, duplicate.address
        ));
    }
    if let Some(leader) = same_cluster().find(|response| response.is_leader) {
        return if leader.membership.members.contains_key(&local.id) {
            HelloDecision::Participate(ParticipateReason::LeaderResponded(leader.from))
        } else {
            HelloDecision::Wait(format!(
                "the leader {} does not list this node as a member",
                leader.name
            ))
        };
    }

    let leaderless: BTreeSet<NodeId> = same_cluster()
        .filter(|response| response.leader.is_none())
        .map(|response| response.from)
        .collect();
    let missing = match newest {
        Some(membership) => missing_voters(local, membership, &leaderless),
        None => missing_initial_voters(local, &leaderless, responses),
    };
    let Some(missing) = missing else {
        return HelloDecision::Participate(ParticipateReason::LeaderlessMajority);
    };

    let with_leader: Vec<&str> = same_cluster()
        .filter(|response| response.leader.is_some())
        .map(|response| response.name.as_str())
        .collect();
    HelloDecision::Wait(if with_leader.is_empty() {
        format!(
            "no majority has responded: waiting for {}; if one runs at a new address, run `trellis member trust \
             HOST:PORT` on this node",
            missing.join(", ")
        )
    } else {
        format!(
            "waiting for a response from the leader, which is in contact with {}",
            with_leader.join(", ")
        )
    })
}

/// Returns the error if `response` shows that this node was removed, is a duplicate, or has a stale
/// data directory.
pub(crate) fn stop_reason(local: &LocalProgress, response: &HelloResponse) -> Option<HelloError> {
    let reported_by = response.name.clone();
    if response.removed {
        return Some(HelloError::Removed {
            id: local.id,
            reported_by,
        });
    }
    if let Some(duplicate) = response
        .duplicate
        .as_ref()
        .filter(|duplicate| !duplicate.unresponsive)
    {
        let address = duplicate.address.clone();
        return Some(HelloError::Duplicate {
            id: local.id,
            address,
        });
    }
    let stale = |counter, local_value, observed| {
        Some(HelloError::Stale {
            id: local.id,
            counter,
            local: local_value,
            observed,
            reported_by: reported_by.clone(),
        })
    };
    let caller_progress = response.caller_progress;
    if caller_progress.epoch > local.epoch {
        return stale("run", local.epoch.0, caller_progress.epoch.0);
    }
    if caller_progress.term > local.term {
        return stale("term", local.term, caller_progress.term);
    }
    if caller_progress.flushed > local.flushed {
        return stale("log index", local.flushed, caller_progress.flushed);
    }
    None
}

/// Returns `None` if this node and the `leaderless` peers are a majority of every voter set.
/// Otherwise lists the voters that are missing.
fn missing_voters(
    local: &LocalProgress,
    membership: &Membership,
    leaderless: &BTreeSet<NodeId>,
) -> Option<Vec<String>> {
    let mut missing = BTreeSet::new();
    let mut lacks_majority = false;
    for voters in &membership.voters {
        let (responded, absent): (Vec<NodeId>, Vec<NodeId>) = voters
            .iter()
            .partition(|id| **id == local.id || leaderless.contains(id));
        if responded.len() <= voters.len() / 2 {
            lacks_majority = true;
            missing.extend(absent);
        }
    }
    lacks_majority.then(|| {
        let name = |id: NodeId| match membership.members.get(&id) {
            Some(member) => format!("{} at {}", member.name, member.address),
            None => format!("node {id}"),
        };
        missing.into_iter().map(name).collect()
    })
}

/// Like [`missing_voters`], but counts the names of the initial members, because no membership
/// exists yet.
fn missing_initial_voters(
    local: &LocalProgress,
    leaderless: &BTreeSet<NodeId>,
    responses: &BTreeMap<NodeId, HelloResponse>,
) -> Option<Vec<String>> {
    let responded: BTreeSet<&str> = leaderless
        .iter()
        .filter_map(|id| responses.get(id))
        .map(|response| response.name.as_str())
        .collect();
    // This node counts too, if it is an initial member.
    let has_responded = |name: &&String| responded.contains(name.as_str()) || **name == local.name;
    let count = local.initial_voters.iter().filter(has_responded).count();
    (count <= local.initial_voters.len() / 2).then(|| {
        local
            .initial_voters
            .iter()
            .filter(|name| !has_responded(name))
            .cloned()
            .collect()
    })
}

#[cfg(test)]
mod tests;
