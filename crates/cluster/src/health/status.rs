//! Builds the report that `trellis status` shows.

use std::sync::atomic::Ordering;

use serde::Serialize;
use trellis_api::{
    admin::{MemberStatus, UpgradeStatus},
    assessment::Assessment,
    cluster::Disk,
};
use trellis_consensus::{Role, time};
use trellis_queue::FEATURE_LEVEL;

use super::{
    checks::{health, puts_refused_reason},
    contact::Contacts,
    tls,
};
use crate::{
    ClusterContext, DiskSpace, assessment::current, bootstrap::replacement, lifecycle::Stage,
    maintenance::capacity::CapacityLimits, membership::activity, startup::missing,
    timeouts::STATUS_REPORT_AGE_MAX, upgrade::progress::upgrade_status,
};

/// The status of a node and its view of the cluster. Both people and programs read it, and later
/// versions may add fields.
#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// This node's ID, in sixteen hexadecimal digits.
    pub node: String,
    /// This node's stable name.
    pub name: String,
    /// The version of this node's binary.
    pub version: String,
    /// The ID of the cluster that this node is bound to.
    pub cluster: Option<String>,
    /// The startup stage: `forming` (bootstrapping), `hello`, `running` or `stopped`.
    pub stage: &'static str,
    /// What the node is waiting for, or why it has stopped.
    pub waits_for: Option<String>,
    /// Whether clients should be sent to this node, as `/readyz` reports.
    pub ready: bool,
    /// The descriptions of the health checks that failed.
    pub not_ready: Vec<String>,
    /// The Raft role: `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: &'static str,
    /// Whether this node is the leader, and a majority has recently acknowledged it.
    pub leads: bool,
    /// The leader's name, if this node is in contact with one.
    pub leader: Option<String>,
    /// The latest term that this node knows.
    pub term: u64,
    /// The last index in the log, committed or not.
    pub last_log: u64,
    /// The last index that this node knows to be committed.
    pub committed: u64,
    /// How long the oldest uncommitted entry in the log has waited, in milliseconds.
    pub commit_wait_ms: u64,
    /// The last applied index.
    pub applied: u64,
    /// The last index that is synced to this node's disk.
    pub flushed: u64,
    /// The last index in the newest durable snapshot.
    pub snapshot: Option<u64>,
    /// The last index that has been purged from the log.
    pub purged: Option<u64>,
    /// The latest digest of this node's state.
    pub digest: Option<Digest>,
    /// The number of digest mismatches between replicas that this process has found.
    pub digest_mismatches: u64,
    /// Why this node is quarantined. It serves no clients until it is rebuilt.
    pub quarantined: Option<String>,
    /// Describes a divergence from another node while no majority shows which state is correct.
    pub in_doubt: Option<String>,
    /// A warning that this cluster and one that replaced it, or that it replaced, are both serving
    /// clients.
    pub forked: Option<String>,
    /// This node's incarnation as `node/epoch`, while its client listeners are open.
    pub origin: Option<String>,
    /// Whether the client listeners are open.
    pub doors_open: bool,
    /// Whether the node is draining.
    pub draining: bool,
    /// The current step of a graceful drain. The last is `drained`, or starts with `failed`.
    pub drain: Option<String>,
    /// The replicated feature level.
    pub feature_level: u32,
    /// The highest feature level that this binary supports.
    pub feature_level_max: u32,
    /// The progress of an upgrade, or `None` if no member supports a higher feature level than the
    /// cluster's.
    pub upgrade: Option<UpgradeStatus>,
    /// The number of jobs in the cluster.
    pub jobs: u64,
    /// The number of tubes in the cluster.
    pub tubes: u64,
    /// The total size of all job bodies, in bytes.
    pub job_bytes: u64,
    /// The cluster time of the last applied entry, in milliseconds.
    pub time_ms: u64,
    /// Whether this node refuses the puts of its own clients (drain mode).
    pub puts_refused_here: bool,
    /// Whether all nodes refuse puts, for lack of disk space or memory.
    pub puts_refused: bool,
    /// Why all nodes refuse puts.
    pub puts_refused_for: Option<String>,
    /// The limit on the number of jobs, which follows the memory of the smallest member.
    pub jobs_max: u64,
    /// The memory that jobs, messages and queues are charged, including what is reserved for
    /// failures.
    pub memory_used_bytes: u64,
    /// The value of `memory_used_bytes` at which new jobs and messages are refused.
    pub memory_allowed_bytes: u64,
    /// The limit on the total size of bodies, which follows the disks of a majority.
    pub job_bytes_max: u64,
    /// Whether this node is excluded for lack of disk space, so that the cluster continues without
    /// it.
    pub left_out: bool,
    /// The names of the voters that this node considers low on disk space.
    pub short_of_disk: Vec<String>,
    /// Why each learner cannot be promoted yet. Only the leader fills this in.
    pub changes: Vec<String>,
    /// The space on this node's volume. It is first measured after the node has started Raft.
    pub disk: Option<DiskSpace>,
    /// This node's TLS mode for peer connections: `off`, `both` or `required`.
    pub peer_tls: &'static str,
    /// The next step toward `required` on all nodes, or the error that prevents it.
    pub peer_tls_next: Option<String>,
    /// Whether the cluster can lose a node, and its warnings.
    pub assessment: Assessment,
    /// All members, including this node.
    pub members: Vec<MemberStatus>,
}

/// A digest of the state, and the applied index at which it was taken.
#[derive(Clone, Debug, Serialize)]
pub struct Digest {
    pub index: u64,
    /// The digest, in sixteen hexadecimal digits.
    pub value: String,
}

pub(crate) fn status(context: &ClusterContext) -> Status {
    let (stage, waits_for) = match &*context.stage.borrow() {
        Stage::Bootstrapping(reason) => ("forming", Some(reason.clone())),
        Stage::Hello(reason) => ("hello", Some(reason.clone())),
        Stage::Running => ("running", missing::client_refusal(context)),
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
    // Read these under one lock. Tools that compare nodes rely on the values belonging to the
    // applied index.
    let (server, capacity, memory, time, applied) = consensus
        .map(|consensus| {
            consensus.with_machine_and_index(|machine, applied| {
                (
                    machine.server(),
                    CapacityLimits::from_machine(machine),
                    (machine.memory_bytes(), machine.memory_bytes_max()),
                    machine.now(),
                    applied,
                )
            })
        })
        .unwrap_or_default();
    let puts_refused_for = puts_refused_reason(context, &server);
    let last_log = metrics
        .as_ref()
        .and_then(|metrics| metrics.last_log)
        .unwrap_or_default();
    let leads = context.leader_term().is_some();
    let own_id = context.id();

    let contacts = Contacts::now(context);
    let members = membership.members.values().map(|member| {
        let row = context.member_table.get(member.id);
        let progress = metrics
            .iter()
            .flat_map(|metrics| &metrics.peers)
            .find(|peer| peer.node == member.id);
        let report_age_ms = row.as_ref().map(|(_, age)| time::millis(*age));
        let applied = row.as_ref().map(|(report, _)| report.applied);
        let matched = match progress {
            Some(peer) => peer.matched,
            None if member.id == own_id => Some(last_log),
            None => None,
        };
        let contact = contacts.with(member.id);
        let is_fresh = contact.has_reported_within(STATUS_REPORT_AGE_MAX);
        let activity = activity::describe(context, &membership, member, contact);
        let why_absent = match activity {
            Some(_) => None,
            None => contact.why_absent().map(str::to_owned),
        };
        MemberStatus {
            node: member.id.to_string(),
            name: member.name.clone(),
            address: member.address.clone(),
            voter: membership.is_voter(member.id),
            leader: leader == Some(member.id),
            present: contact.serves(),
            why_absent,
            activity,
            slow: context.slow_reason(member.id),
            not_catching_up: context.catch_up_failures.lock().get(&member.id).cloned(),
            report_age_ms,
            lag: matched
                .filter(|_| leads)
                .map(|index| last_log.saturating_sub(index)),
            quarantined: match &row {
                _ if member.id == own_id => Some(context.faults.quarantine_reason.get().is_some()),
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
            disk: row
                .as_ref()
                .and_then(|(report, _)| report.disk.if_known())
                .map(Disk::from),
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
        commit_wait_ms: time::millis(*context.commit_wait.lock()),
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
        quarantined: context.faults.quarantine_reason.get().cloned(),
        in_doubt: context
            .faults
            .unresolved_divergence
            .lock()
            .clone()
            .map(|(_, reason)| reason),
        forked: replacement::fork_warning(context),
        origin: incarnation.map(|incarnation| incarnation.to_string()),
        doors_open: incarnation.is_some(),
        draining: context.is_draining(),
        drain: context.drain_progress.lock().step.clone(),
        feature_level: server.feature_level,
        feature_level_max: FEATURE_LEVEL,
        upgrade: upgrade_status(context),
        jobs: server.ready + server.reserved + server.delayed + server.buried,
        tubes: server.tubes,
        job_bytes: server.job_bytes,
        // While a snapshot is being installed, the index is 0 but the machine has its old time.
        time_ms: if applied == 0 { 0 } else { time.0 },
        puts_refused_here: data_plane.is_some_and(|data_plane| data_plane.refuses_puts()),
        puts_refused: puts_refused_for.is_some(),
        puts_refused_for,
        jobs_max: capacity.jobs,
        memory_used_bytes: memory.0,
        memory_allowed_bytes: memory.1,
        job_bytes_max: capacity.job_bytes,
        left_out: context.faults.excluded.load(Ordering::Relaxed),
        short_of_disk: context.low_disk_voters.lock().values().cloned().collect(),
        changes: context.waiting_learners.lock().clone(),
        disk: context
            .member_table
            .get(own_id)
            .and_then(|(report, _)| report.disk.if_known()),
        peer_tls: context.peers.tls_status().mode.as_str(),
        peer_tls_next: tls::next_step(context),
        assessment: current::get(context),
        members: members.collect(),
    }
}
