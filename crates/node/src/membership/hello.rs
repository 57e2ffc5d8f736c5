use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use trellis_consensus::Membership;
use trellis_rpc::ClusterId;
use trellis_types::{
    Epoch, NodeId,
    seeded::{Bug, planted},
};

/// What a node's own disk says of it, before it takes part in anything.
#[derive(Clone, Debug)]
pub(crate) struct LocalProgress {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The last run it used, not raised for this start.
    pub epoch: Epoch,
    /// The highest term that it has acknowledged.
    pub term: u64,
    /// The last index in its log.
    pub flushed: u64,
    /// The newest membership in its log; empty if it has no log entry.
    pub membership: Membership,
    /// The cluster that it is bound to.
    pub cluster: ClusterId,
    /// Who forms the cluster, while no membership is known to anybody.
    pub initial_voters: BTreeSet<String>,
}

/// What others know of a node: what its disk must hold at least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableProgress {
    /// Its highest run.
    pub epoch: Epoch,
    /// The highest term that it acknowledged.
    pub term: u64,
    /// The last committed index that it acknowledged in that term.
    pub flushed: u64,
}

/// One node's answer to a hello. It comes from disk and table and needs no vote.
#[derive(Clone, Debug)]
pub(crate) struct HelloResponse {
    /// Who answered.
    pub from: NodeId,
    /// Its name.
    pub name: String,
    /// The cluster that it is bound to, if any.
    pub cluster: Option<ClusterId>,
    /// Whether it has a log entry, and so is part of a cluster that exists.
    pub has_log: bool,
    /// Whether it leads and a majority acknowledges it.
    pub is_leader: bool,
    /// The leader that it hears, itself included; `None` if it hears none.
    pub leader: Option<NodeId>,
    /// Its newest membership.
    pub membership: Membership,
    /// What it knows of the asker.
    pub caller_progress: DurableProgress,
    /// Whether the asker's id was removed from the cluster for ever.
    pub removed: bool,
    /// Another process counts as the asker's node.
    pub duplicate: Option<DuplicateNode>,
    /// Whom it takes in without being told to, by name.
    pub awaited_members: Vec<String>,
}

/// Another process of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DuplicateNode {
    /// Where it is.
    pub address: String,
    /// Nobody can tell whether it is still there.
    pub unresponsive: bool,
}

/// What a started node may do.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum HelloDecision {
    /// Ask again; the text says who is waited for and why.
    Wait(String),
    /// Take part in Raft.
    Participate(ParticipateReason),
    /// Never take part with this folder.
    Stop(HelloError),
}

/// Why a node may take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParticipateReason {
    /// The leader answered.
    LeaderResponded(NodeId),
    /// A majority answered, and none of it hears a leader.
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

/// Why a node must not take part.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The id is out of the cluster.
    #[error(
        "node {id} was removed from the cluster (reported by {reported_by}) and its ID cannot be reused; to join as a new \
         node, start with an empty data directory (docs/errors/removed-node.md)"
    )]
    Removed {
        /// This node.
        id: NodeId,
        /// Who says so.
        reported_by: String,
    },
    /// The folder is older than what others have seen of this node.
    #[error(
        "this data directory is an outdated copy: it has {counter} {local}, but {reported_by} has seen {observed} from node {id}; \
         using it could lose acknowledged jobs; start with an empty data directory to join as a new node \
         (docs/errors/stale-folder.md)"
    )]
    Stale {
        /// This node.
        id: NodeId,
        /// Which figure gives it away.
        counter: &'static str,
        /// What the folder holds.
        local: u64,
        /// What others have seen.
        observed: u64,
        /// Who has seen it.
        reported_by: String,
    },
    /// The cluster is over.
    #[error(
        "cluster {old} has been replaced: {reported_by} now serves cluster {new}, which was restored from a backup or \
         recovered from one node; to join it, start this node with an empty data directory; to recover the jobs in \
         this directory, see docs/errors/succeeded.md"
    )]
    ClusterReplaced {
        /// Which.
        old: ClusterId,
        /// What took its place.
        new: ClusterId,
        /// Who says so.
        reported_by: String,
    },
    /// Another process is this node.
    #[error(
        "node {id} is already running at {address}, and this data directory is a copy of its directory; stop this \
         process and give it an empty data directory, or create a separate cluster from the copies with `trellis \
         member unbind --new-cluster` (docs/errors/copied-folder.md)"
    )]
    Duplicate {
        /// Which.
        id: NodeId,
        /// Where it runs.
        address: String,
    },
}

/// Whether a started node may take part in Raft.
///
/// It may once the leader has answered, or a majority including itself of whom none hears a
/// leader: among them is whoever has seen the newest of this node. A learner counts for no
/// majority. Answers of another cluster count for nothing.
///
/// Source: design 12.5.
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
    let mut duplicates =
        same_cluster().filter_map(|response| Some((response, response.duplicate.as_ref()?)));
    if let Some((response, duplicate)) = duplicates.next() {
        return HelloDecision::Wait(format!(
            "{} still identifies another process as this node, and it is unknown whether that process is running at {}",
            response.name, duplicate.address
        ));
    }
    if let Some(leader) = same_cluster().find(|response| response.is_leader) {
        return match leader.membership.members.contains_key(&local.id) {
            true => HelloDecision::Participate(ParticipateReason::LeaderResponded(leader.from)),
            false => HelloDecision::Wait(format!(
                "the leader {} does not list this node as a member",
                leader.name
            )),
        };
    }

    let newest = same_cluster()
        .map(|response| &response.membership)
        .chain([&local.membership])
        .max_by_key(|membership| membership.position)
        .filter(|membership| !membership.voters.is_empty());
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
            "no majority has responded: waiting for {}",
            missing.join(", ")
        )
    } else {
        format!(
            "waiting for a response from the leader, which is in contact with {}",
            with_leader.join(", ")
        )
    })
}

/// Why this node must not take part, as one answer says.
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
    if planted(Bug::StaleDiskVotes) {
        return None;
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

/// The names that are missing to a majority of every voter set; `None` if there is one.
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

/// The same over the initial members' names, while the cluster has no membership yet.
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
    // Its own voice counts, if it is one of them.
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
