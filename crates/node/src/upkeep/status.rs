use std::sync::atomic::Ordering;

use serde::Serialize;
use trellis_consensus::Role;
use trellis_queue::{FEATURE_LEVEL, ServerView};

use super::{CapacityLimits, DiskSpace, UpgradeStatus, checks::health, tls, upgrade};
use crate::membership::{
    ClusterContext, Stage,
    probe::{STATUS_REPORT_AGE_MAX, is_live},
    replacement,
};

/// How a node and its cluster are, as this node knows it. For people and programs; fields may be
/// added.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// This node's id, sixteen hexadecimal digits.
    pub node: String,
    /// Its stable name.
    pub name: String,
    /// The version of its binary.
    pub version: String,
    /// The cluster that it is bound to.
    pub cluster: Option<String>,
    /// `forming`, `hello`, `running` or `stopped`.
    pub stage: &'static str,
    /// Who is waited for and why, or why it stopped.
    pub waits_for: Option<String>,
    /// Whether clients should be sent here, as `/readyz` says.
    pub ready: bool,
    /// Why not: what was found by each check that failed.
    pub not_ready: Vec<String>,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: &'static str,
    /// Whether it leads and a majority acknowledges it.
    pub leads: bool,
    /// The leader's name, if one is heard.
    pub leader: Option<String>,
    /// The newest term known.
    pub term: u64,
    /// The last index in the log, committed or not.
    pub last_log: u64,
    /// The last committed index known.
    pub committed: u64,
    /// The last applied index.
    pub applied: u64,
    /// The last index that is synced to the own disk.
    pub flushed: u64,
    /// The last index in the newest durable snapshot.
    pub snapshot: Option<u64>,
    /// The last index that is gone from the log.
    pub purged: Option<u64>,
    /// The state's digest and the applied index that it belongs to.
    pub digest: Option<Digest>,
    /// Differences found between replicas since the start.
    pub digest_mismatches: u64,
    /// Why this node's state is not relied upon: it is out until it is rebuilt.
    pub quarantined: Option<String>,
    /// From whose state this node's differs while no majority tells which is right.
    pub in_doubt: Option<String>,
    /// Another cluster serves that this one has taken the place of, or the other way round.
    pub forked: Option<String>,
    /// The open origin, `node/run`: client listeners are open.
    pub origin: Option<String>,
    /// Whether client listeners are open.
    pub doors_open: bool,
    /// Whether the node is on its way out.
    pub draining: bool,
    /// How far a drain is that waits, in words: `drained` at its end.
    pub drain: Option<String>,
    /// The replicated feature level.
    pub feature_level: u32,
    /// The highest that this binary understands.
    pub feature_level_max: u32,
    /// What is left to do until the cluster is at the level of its newest member; `None` if it is.
    pub upgrade: Option<UpgradeStatus>,
    /// Jobs in the cluster.
    pub jobs: u64,
    /// Tubes in the cluster.
    pub tubes: u64,
    /// Body bytes in the cluster.
    pub job_bytes: u64,
    /// Cluster time, in milliseconds, of the last applied entry.
    pub time_ms: u64,
    /// Whether puts of this node's own clients are refused (SIGUSR1).
    pub puts_refused_here: bool,
    /// Whether puts are refused on all nodes, for want of disk or of memory.
    pub puts_refused: bool,
    /// Why.
    pub puts_refused_for: Option<String>,
    /// The most jobs that there may be: as many as the smallest member's memory holds.
    pub jobs_max: u64,
    /// The most bytes of bodies: as many as the disks of a majority hold.
    pub job_bytes_max: u64,
    /// Whether the cluster goes on without this node, whose disk is short.
    pub left_out: bool,
    /// Whose disks are below the mark, as this node sees it.
    pub short_of_disk: Vec<String>,
    /// What learners wait for, as the leader sees it.
    pub changes: Vec<String>,
    /// Room on the own volume; `None` while it is not known, as of a node that takes no part yet.
    pub disk: Option<DiskSpace>,
    /// Whether this node speaks TLS with the others: `off`, `both` or `required`.
    pub peer_tls: &'static str,
    /// What is to do next on the way to `required`, or what is in it; `None` if nothing is.
    pub peer_tls_next: Option<String>,
    /// Every member.
    pub members: Vec<MemberStatus>,
}

/// A digest and where it was taken.
#[derive(Clone, Debug, Serialize)]
pub struct Digest {
    /// The applied index.
    pub index: u64,
    /// Sixteen hexadecimal digits.
    pub value: String,
}

/// One member, as this node knows it: from the leader's own view there, else from its table.
#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Its peer address.
    pub address: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Heard lately: by the leader, or as the leader's table tells.
    pub present: bool,
    /// Why not, as this node found when it tried to reach it; `None` if it is present or was not tried yet.
    pub why_absent: Option<String>,
    /// Milliseconds since its last report; `None` if there was none.
    pub report_age_ms: Option<u64>,
    /// Entries that it lacks of the leader's log; only the leader knows.
    pub lag: Option<u64>,
    /// Its state is not relied upon: it serves no clients and does not lead. `None` of a member that
    /// has not been heard lately: one whose files are damaged takes part in nothing.
    pub quarantined: Option<bool>,
    /// Its last applied index.
    pub applied: Option<u64>,
    /// The version of its binary.
    pub version: Option<String>,
    /// Room on its volume; `None` if it has not told.
    pub disk: Option<DiskSpace>,
    /// Whether it speaks TLS with others: `off`, `both` or `required`; `None` if it has not told.
    pub peer_tls: Option<String>,
}

/// Why puts get `OUT_OF_MEMORY` on all nodes; `None` if they are taken.
pub(super) fn puts_refused_reason(
    context: &ClusterContext,
    server: &ServerView,
    capacity: CapacityLimits,
) -> Option<String> {
    if !server.puts_refused {
        let consensus = context.consensus.get();
        if consensus.is_some_and(|raft| raft.with_machine(trellis_queue::Machine::is_memory_full)) {
            return Some(
                "memory: jobs and managed queues have reached the capacity of the smallest member"
                    .to_owned(),
            );
        }
        // Before the start there is no bound and no job.
        return (capacity != CapacityLimits::default()).then(|| capacity.reached_limit(server))?;
    }
    let low_disk = context.low_disk_voters.lock();
    let names: Vec<&str> = low_disk.values().map(String::as_str).collect();
    Some(match names.is_empty() {
        true => "disk: a majority of nodes is about to run low on space".to_owned(),
        false => format!("disk: low on space: {}", names.join(", ")),
    })
}

pub(crate) fn status(context: &ClusterContext) -> Status {
    let (stage, waits_for) = match &*context.stage.borrow() {
        Stage::Bootstrapping(reason) => ("forming", Some(reason.clone())),
        Stage::Hello(reason) => ("hello", Some(reason.clone())),
        Stage::Running => ("running", context.expected_elsewhere.get().cloned()),
        Stage::Stopped(reason) => ("stopped", Some(reason.to_string())),
    };
    let consensus = context.consensus.get();
    let metrics = consensus.map(|consensus| consensus.metrics());
    let membership = context.membership();
    let leader = context.active_leader();
    let name_of = |id| {
        membership
            .members
            .get(&id)
            .map(|member| member.name.clone())
    };
    // Of one moment: whoever compares nodes relies on it.
    let (server, capacity, time, applied) = consensus
        .map(|consensus| {
            consensus.with_machine_and_index(|machine, applied| {
                (
                    machine.server(),
                    CapacityLimits::from_machine(machine),
                    machine.now(),
                    applied,
                )
            })
        })
        .unwrap_or_default();
    let puts_refused_for = puts_refused_reason(context, &server, capacity);
    let last_log = metrics
        .as_ref()
        .and_then(|metrics| metrics.last_log)
        .unwrap_or_default();
    let leads = context.leader_term().is_some();
    let own_id = context.id();

    let probes = context.member_probes.lock().clone();
    let members = membership.members.values().map(|member| {
        let row = context.member_table.get(member.id);
        let progress = metrics
            .iter()
            .flat_map(|metrics| &metrics.peers)
            .find(|peer| peer.node == member.id);
        let report_age_ms = row
            .as_ref()
            .map(|(_, age)| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        let applied = row.as_ref().map(|(report, _)| report.applied);
        let matched = match progress {
            Some(peer) => peer.matched,
            None if member.id == own_id => Some(last_log),
            None => None,
        };
        let is_fresh = row
            .as_ref()
            .is_some_and(|(_, age)| *age <= STATUS_REPORT_AGE_MAX);
        let live = is_live(context, member.id);
        MemberStatus {
            node: member.id.to_string(),
            name: member.name.clone(),
            address: member.address.clone(),
            voter: membership.is_voter(member.id),
            leader: leader == Some(member.id),
            present: live,
            why_absent: probes
                .get(&member.id)
                .filter(|_| !live)
                .map(|probe| probe.reason.clone()),
            report_age_ms,
            lag: matched
                .filter(|_| leads)
                .map(|index| last_log.saturating_sub(index)),
            quarantined: match &row {
                _ if member.id == own_id => Some(context.quarantine_reason.get().is_some()),
                Some((report, _)) => {
                    Some(report.quarantined).filter(|quarantined| *quarantined || is_fresh)
                }
                None => None,
            },
            applied,
            version: match &row {
                _ if member.id == own_id => Some(context.version.clone()),
                Some((report, _)) => {
                    Some(report.version.clone()).filter(|version| !version.is_empty())
                }
                None => None,
            },
            disk: row.as_ref().and_then(|(report, _)| report.disk.if_known()),
            peer_tls: row
                .map(|(report, _)| report.peer_tls)
                .filter(|mode| !mode.is_empty()),
        }
    });
    let data_plane = context.data_plane.get();
    let incarnation = data_plane.and_then(|data_plane| data_plane.incarnation());
    let health = health(context);
    Status {
        node: own_id.to_string(),
        name: context.name().to_owned(),
        version: context.version.clone(),
        cluster: context.cluster().map(|cluster| cluster.to_string()),
        stage,
        waits_for,
        ready: health.ready,
        not_ready: health.reasons().map(str::to_owned).collect(),
        role: match context.role() {
            Role::Leader { .. } => "leader",
            Role::Follower { .. } => "follower",
            Role::Candidate { .. } => "candidate",
            Role::Learner { .. } => "learner",
            Role::Stopped => "stopped",
        },
        leads,
        leader: leader.and_then(name_of),
        term: metrics.as_ref().map_or(0, |metrics| metrics.term),
        last_log,
        committed: consensus.map_or(0, |consensus| consensus.committed()),
        applied,
        flushed: consensus
            .and_then(|consensus| consensus.flushed())
            .map_or(0, |position| position.index),
        snapshot: metrics
            .as_ref()
            .and_then(|metrics| metrics.snapshot)
            .map(|position| position.index),
        purged: metrics.as_ref().and_then(|metrics| metrics.purged),
        digest: context
            .applied_info
            .digests
            .newest(1)
            .pop()
            .map(|sample| Digest {
                index: sample.index,
                value: format!("{:016x}", sample.digest),
            }),
        digest_mismatches: context.digest_mismatches.load(Ordering::Relaxed),
        quarantined: context.quarantine_reason.get().cloned(),
        in_doubt: context
            .unresolved_divergence
            .lock()
            .clone()
            .map(|(_, reason)| reason),
        forked: replacement::fork_warning(context),
        origin: incarnation.map(|incarnation| incarnation.to_string()),
        doors_open: incarnation.is_some(),
        draining: *context.draining.borrow(),
        drain: context.drain_progress.lock().step.clone(),
        feature_level: server.feature_level,
        feature_level_max: FEATURE_LEVEL,
        upgrade: upgrade::status(context),
        jobs: server.ready + server.reserved + server.delayed + server.buried,
        tubes: server.tubes,
        job_bytes: server.job_bytes,
        time_ms: time.0,
        puts_refused_here: data_plane.is_some_and(|data_plane| data_plane.refuses_puts()),
        puts_refused: puts_refused_for.is_some(),
        puts_refused_for,
        jobs_max: capacity.jobs,
        job_bytes_max: capacity.job_bytes,
        left_out: context.excluded.load(Ordering::Relaxed),
        short_of_disk: context.low_disk_voters.lock().values().cloned().collect(),
        changes: context.waiting_learners.lock().clone(),
        disk: context
            .member_table
            .get(own_id)
            .and_then(|(report, _)| report.disk.if_known()),
        peer_tls: context.peers.tls_status().mode.as_str(),
        peer_tls_next: tls::next_step(context),
        members: members.collect(),
    }
}
