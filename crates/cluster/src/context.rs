//! [`ClusterContext`], the state that the membership and maintenance tasks share.
//!
//! Lock order: `bind_lock` and `change_lock` are held across awaits, and are taken before any other
//! lock, but never together. The remaining locks are held briefly. Among them, `stage` precedes
//! `stage_logged_at`, and `divergence` precedes the lock of the recent digests.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tracing::{error, info, warn};
use trellis_consensus::{ApplyObserver, Consensus, Member, Membership, Role, blocking, time};
use trellis_rpc::{ClusterId, Peers, SharedIdentity, pb};
use trellis_types::{NodeId, manual_link};

use crate::{
    DataPlaneControl, Disk, DiskThreshold, FatalError, HelloError, Identity, IdentityChange,
    admission::state::AdmissionState,
    assessment::state::AssessmentState,
    bootstrap::plan::BootstrapConfig,
    convert::encode_cluster_id,
    fault_state::FaultState,
    health::{
        divergence::DivergenceDetector, leader_positions::LeaderPositions,
        member_table::MemberTable,
    },
    lifecycle::{DrainProgress, HandoverState, Stage},
    maintenance::scrub_schedule::ScrubSchedule,
    observer::{AppliedInfo, EntryObserver},
    slow::{
        delay::LogHistory,
        verdicts::{Verdict, Verdicts},
    },
    startup::{calls::RecentCalls, duplicate_tracker::DuplicateTracker},
    timeouts::{LEADER_CONTACT_AGE_MAX, LEADER_SILENCE_THRESHOLD, QUORUM_ACK_AGE_MAX},
    upgrade::tracker::UpgradeTracker,
};

/// How often an unchanged stage is logged again while the node waits.
const STAGE_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The state that the membership and maintenance tasks share: this node's identity, its stage, and
/// what it knows about the other members.
///
/// The public part is what the layer above needs to start a node and to coordinate groups.
pub struct ClusterContext {
    pub(crate) identity: Arc<dyn Identity>,
    pub peers: Peers,
    pub(crate) admission: AdmissionState,
    pub(crate) bootstrap: BootstrapConfig,
    /// This node's peer address, as it should appear in the membership.
    pub(crate) address: String,
    /// The local address of the peer listener.
    pub(crate) listen: SocketAddr,
    /// The operator's message while `address` does not lead to `listen`.
    pub(crate) port_hint: Mutex<Option<String>>,
    pub(crate) version: String,
    pub consensus: OnceLock<Consensus>,
    pub(crate) data_plane: OnceLock<Arc<dyn DataPlaneControl>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) disk_threshold: DiskThreshold,
    /// The number of jobs that fit in this node's memory.
    pub(crate) jobs_max: u64,
    /// See [`MemberSettings::default_messages_max`](crate::MemberSettings::default_messages_max).
    pub(crate) default_messages_max: u64,
    /// See [`MemberSettings::slow_node_delay`](crate::MemberSettings::slow_node_delay).
    pub(crate) slow_node_delay: Duration,
    /// The verdicts that this node last reached or received.
    pub(crate) verdicts: watch::Sender<Verdicts>,
    pub(crate) verdicts_at: Mutex<Instant>,
    pub(crate) faults: FaultState,
    pub(crate) handover: HandoverState,
    pub(crate) scrub_schedule: Mutex<ScrubSchedule>,
    pub(crate) log_history: Mutex<LogHistory>,
    /// The members that are behind, and are expected to catch up. Empty unless this node leads.
    pub(crate) catching_up: Mutex<BTreeSet<NodeId>>,
    /// For each member that is failing to catch up with the log, the reason that the leader gives.
    pub(crate) catch_up_failures: Mutex<BTreeMap<NodeId, String>>,
    /// How long the oldest uncommitted entry in this node's log has waited.
    pub(crate) commit_wait: Mutex<Duration>,
    pub(crate) member_table: MemberTable,
    pub(crate) assessment: AssessmentState,
    pub(crate) applied_info: Arc<AppliedInfo>,
    /// The number of digest mismatches between replicas. Each is counted once.
    pub(crate) digest_mismatches: AtomicU64,
    /// Compares digests. The leader has those of all members; a follower receives only the
    /// leader's.
    pub(crate) divergence: Mutex<DivergenceDetector>,
    /// Set if a peer reported, while this node was not serving, that a restored or recovered
    /// cluster has replaced its cluster or takes precedence over it.
    pub(crate) replaced_by: OnceLock<HelloError>,
    /// The latest warning that two clusters with the same jobs are both serving, and when it
    /// was logged.
    pub(crate) fork_warning: Mutex<Option<(Instant, String)>>,
    /// The cause of the warning `separate_clusters`, while it applies.
    pub(crate) separate_cluster: Mutex<Option<String>>,
    /// Serializes binding and unbinding.
    pub(crate) bind_lock: tokio::sync::Mutex<()>,
    /// Wakes the startup task when the node is bound or invited.
    pub(crate) bound_or_invited: Notify,
    /// The peer addresses from the latest invitation to join a cluster.
    pub(crate) invited_via: Mutex<Vec<String>>,
    /// When this node began to listen for an existing cluster.
    pub(crate) listening_since: OnceLock<Instant>,
    /// The nodes of other clusters that call for this one.
    pub(crate) calls_from_elsewhere: Mutex<RecentCalls>,
    /// The empty nodes that wait to join this restored or recovered cluster.
    pub(crate) waiting_nodes: Mutex<RecentCalls>,
    /// See [`MemberSettings::rejoin`](crate::MemberSettings::rejoin).
    pub(crate) rejoin: bool,
    /// See [`MemberSettings::numbered_peers`](crate::MemberSettings::numbered_peers).
    pub(crate) numbered_peers: Vec<String>,
    pub(crate) stage: watch::Sender<Stage>,
    /// Whether this process has started Raft.
    pub(crate) has_participated: AtomicBool,
    pub(crate) draining: watch::Sender<bool>,
    /// The progress of a graceful drain.
    pub(crate) drain_progress: Mutex<DrainProgress>,
    /// Why each learner cannot be promoted yet. Empty unless this node is the leader.
    pub(crate) waiting_learners: Mutex<Vec<String>>,
    /// Tracks requests and support for the next feature level.
    pub(crate) upgrade: UpgradeTracker,
    /// Serializes membership changes on the leader. The layer above also holds it while it changes
    /// the routing table.
    pub change_lock: tokio::sync::Mutex<()>,

    /// The IDs and names of the voters that were low on disk space at the last check.
    pub(crate) low_disk_voters: Mutex<BTreeMap<NodeId, String>>,
    /// Whether this process has passed its ID check for duplicates, and so advertises its address
    /// in hellos.
    pub(crate) claims_id: AtomicBool,
    /// When this process started Raft.
    pub(crate) participating_since: OnceLock<Instant>,
    /// Tracks the latest other process that sent a hello with this node's ID.
    pub(crate) duplicate_tracker: Mutex<DuplicateTracker>,
    /// The nodes whose boot ID is being verified by a probe.
    pub(crate) verifying: Mutex<BTreeSet<NodeId>>,
    /// When the stage was last logged.
    pub(crate) stage_logged_at: Mutex<Instant>,
    pub(crate) started_at: Instant,
    /// When a leader last responded to a report from this node.
    pub(crate) last_report_ack: Mutex<Option<Instant>>,
    pub(crate) leader_positions: Mutex<LeaderPositions>,
    /// When the check for stalls last ran. The liveness probe checks this.
    pub(crate) stall_checked_at: Mutex<Instant>,
}

impl fmt::Debug for ClusterContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterContext")
            .field("name", &self.bootstrap.name)
            .finish_non_exhaustive()
    }
}

/// Formats an optional cluster ID for a message.
pub(crate) fn format_cluster_id(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string())
}

impl ClusterContext {
    pub fn id(&self) -> NodeId {
        self.bootstrap.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.bootstrap.name
    }

    /// The name of the member `node`, or its ID if there is no such member.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let member = self.membership().members.remove(&node);
        member.map_or_else(|| node.to_string(), |member| member.name)
    }

    pub(crate) fn local_member(&self) -> Member {
        let (id, name) = (self.id(), self.name().to_owned());
        Member {
            id,
            name,
            address: self.address.clone(),
        }
    }

    pub fn peer_identity(&self) -> &SharedIdentity {
        self.peers.identity()
    }

    /// Whether `node` has been permanently removed, according to the entries applied so far.
    pub fn is_retired(&self, node: NodeId) -> bool {
        self.applied_info.is_retired(node)
    }

    /// Subscribes to the feature level that this node has applied.
    pub fn watch_level(&self) -> watch::Receiver<u32> {
        self.applied_info.watch_level()
    }

    /// Whether a drain has started.
    pub fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Returns the observer that consensus must be built with. It passes every entry on to `inner`.
    pub fn observe_entries(&self, inner: Box<dyn ApplyObserver>) -> Box<dyn ApplyObserver> {
        let applied_info = self.applied_info.clone();
        Box::new(EntryObserver {
            applied_info,
            inner,
        })
    }

    /// The cluster that this node is bound to.
    pub fn cluster(&self) -> Option<ClusterId> {
        Some(self.peer_identity().get().cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    /// Formats this node's cluster ID for log messages.
    pub(crate) fn cluster_label(&self) -> String {
        format_cluster_id(self.cluster())
    }

    /// The latest membership in this node's log, or an empty one if there is none.
    pub fn membership(&self) -> Membership {
        self.consensus
            .get()
            .map(Consensus::membership)
            .unwrap_or_default()
    }

    /// Whether the node has a log entry. The first entry of every log is a membership, so it is
    /// enough to check for voters.
    pub(crate) fn has_log(&self) -> bool {
        !self.membership().voters.is_empty()
    }

    pub(crate) fn role(&self) -> Role {
        self.consensus
            .get()
            .map_or(Role::Stopped, |consensus| *consensus.role().borrow())
    }

    /// Returns the term if this node is a valid leader: one that a majority has acknowledged within
    /// [`QUORUM_ACK_AGE_MAX`].
    pub fn leader_term(&self) -> Option<u64> {
        let consensus = self.consensus.get()?;
        let Role::Leader { term } = self.role() else {
            return None;
        };
        consensus
            .quorum_ack_age()
            .filter(|age| *age <= QUORUM_ACK_AGE_MAX)
            .map(|_| term)
    }

    /// Returns this node if it is a valid leader, or else its leader if they have been in contact
    /// within [`LEADER_CONTACT_AGE_MAX`].
    pub(crate) fn active_leader(&self) -> Option<NodeId> {
        if self.leader_term().is_some() {
            return Some(self.id());
        }
        self.leader_contact_age()
            .filter(|age| *age <= LEADER_CONTACT_AGE_MAX)?;
        self.followed_leader()
    }

    /// The leader that this node follows according to Raft, however long ago they were in contact.
    pub(crate) fn followed_leader(&self) -> Option<NodeId> {
        match self.role() {
            Role::Follower { leader, .. } | Role::Learner { leader, .. } => leader,
            Role::Leader { .. } | Role::Candidate { .. } | Role::Stopped => None,
        }
    }

    /// The time since the last contact with a valid leader, or `None` if there has been none since
    /// startup. The leader pings only nodes that have a forward stream, so its response to a report
    /// also counts.
    pub(crate) fn leader_contact_age(&self) -> Option<Duration> {
        let ping_age = self
            .data_plane
            .get()
            .and_then(|data_plane| data_plane.leader_contact_age());
        let report_ack_age = self.last_report_ack.lock().map(time::since);
        ping_age.into_iter().chain(report_ack_age).min()
    }

    /// How long this process has participated in Raft, or zero while it has no active leader. Of
    /// two duplicates, the one with the longer time continues.
    pub(crate) fn serving_time(&self) -> Duration {
        match self.participating_since.get() {
            Some(since) if self.active_leader().is_some() => {
                time::since(*since).max(Duration::from_millis(1))
            }
            _ => Duration::ZERO,
        }
    }

    /// The clusters from which restores and recoveries have led to this one.
    pub(crate) fn ancestors(&self) -> BTreeSet<ClusterId> {
        // Early releases recorded the replaced cluster only in the identity.
        let mut ancestors = BTreeSet::new();
        ancestors.extend(self.identity.get().replaced_cluster);
        if let Some(consensus) = self.consensus.get() {
            consensus.with_machine(|machine| {
                for replaced in machine.replaced_clusters() {
                    if replaced.group == machine.group() {
                        ancestors.insert(ClusterId::from_halves(replaced.cluster_id));
                    }
                }
            });
        }
        ancestors
    }

    /// The cluster time of this node's data, if it has not run since its restore or recovery.
    pub(crate) fn unstarted_data_ms(&self) -> Option<u64> {
        if self.has_participated.load(Ordering::Relaxed)
            || !self.identity.get().awaits_initial_members
        {
            return None;
        }
        let consensus = self.consensus.get()?;
        let membership = consensus.membership();
        let created = membership.position?;
        // A restore writes no entry after the membership, and a recovery writes one. A node writes
        // at least two more before it serves: the first of its term, and one for its incarnation.
        let last_index = consensus.last_log().map_or(0, |last| last.index);
        if membership.members.len() > 1 || last_index > created.index + 1 {
            return None;
        }
        Some(consensus.with_machine(|machine| machine.now().0))
    }

    /// Builds a hello. If `to` is a member, the request names it as the node expected at the
    /// address.
    pub(crate) fn hello_request(&self, to: NodeId) -> pb::HelloRequest {
        let membership = self.membership();
        let ancestors = self.ancestors();
        let advertises = !self.has_log() || self.claims_id.load(Ordering::Relaxed);
        pb::HelloRequest {
            from: self.id().0,
            name: self.name().to_owned(),
            cluster: self.cluster().map(encode_cluster_id),
            membership_index: listing_index(&membership, self.id()),
            address: if advertises {
                self.address.clone()
            } else {
                String::new()
            },
            boot_id: self.peer_identity().boot_ids().own().0,
            serving_ms: time::millis(self.serving_time()),
            expected_member: membership.members.get(&to).map(Into::into),
            padding: Default::default(),
            scrub_age_max_ms: None,
            ancestors: ancestors.into_iter().map(encode_cluster_id).collect(),
            unstarted_data_ms: self.unstarted_data_ms(),
            is_sibling_probe: false,
            lacks_members: false,
        }
    }

    /// Adopts `verdicts`, logs what has changed, and makes the clients leave if this node is slow.
    pub(crate) fn set_verdicts(&self, verdicts: Verdicts) {
        *self.verdicts_at.lock() = time::now();
        let before = self.verdicts.send_replace(verdicts.clone());
        for (node, Verdict { evidence, .. }) in &verdicts.slow {
            if !before.slow.contains_key(node) {
                warn!(
                    "{} is slow: {evidence}; its clients should use other nodes ({})",
                    self.name_of(*node),
                    manual_link("docs/runbooks/alerts.md#trellisslownode")
                );
            }
        }
        for node in before.slow.keys() {
            if !verdicts.slow.contains_key(node) {
                info!("{} no longer counts as slow", self.name_of(*node));
            }
        }
        let [was_slow, is_slow] =
            [&before, &verdicts].map(|verdicts| verdicts.slow.contains_key(&self.id()));
        if (was_slow || is_slow)
            && let Some(data_plane) = self.data_plane.get()
        {
            data_plane.set_slow(is_slow);
        }
    }

    /// Returns the evidence that `node` is slow, or `None` if it is not.
    pub(crate) fn slow_reason(&self, node: NodeId) -> Option<String> {
        self.verdicts
            .borrow()
            .slow
            .get(&node)
            .map(|verdict| verdict.evidence.to_string())
    }

    /// Stores the leader's list of the members that are failing to catch up, and logs a warning for
    /// each member that is new to the list.
    pub(crate) fn set_catch_up_failures(&self, failures: BTreeMap<NodeId, String>) {
        let before = std::mem::replace(&mut *self.catch_up_failures.lock(), failures.clone());
        for (node, reason) in failures {
            if !before.contains_key(&node) {
                warn!(
                    "{} is not catching up: {reason} ({})",
                    self.name_of(node),
                    manual_link("docs/runbooks/alerts.md#trellismembernotcatchingup")
                );
            }
        }
    }

    /// Returns the voters that are low on disk space while a majority is not. The cluster continues
    /// without them. If most disks are low, it refuses puts instead, and needs every voter.
    pub(crate) fn low_disk_minority(&self) -> BTreeSet<NodeId> {
        let low: BTreeSet<_> = self.low_disk_voters.lock().keys().copied().collect();
        if low.len() > self.membership().minority() {
            return BTreeSet::new();
        }
        low
    }

    /// Whether the leader of `term` asks to be replaced.
    pub(crate) fn has_leader_resigned(&self, term: u64) -> bool {
        self.verdicts.borrow().resigning_term == Some(term)
    }

    /// Whether this node has had no contact with a leader within [`LEADER_SILENCE_THRESHOLD`].
    pub(crate) fn is_leader_silent(&self) -> bool {
        self.leader_contact_age()
            .is_none_or(|age| age > LEADER_SILENCE_THRESHOLD)
    }

    /// Sets and logs the stage, unless the node has stopped. An unchanged stage is logged again
    /// only after [`STAGE_LOG_INTERVAL`].
    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.send_if_modified(|current| {
            let mut stage_logged_at = self.stage_logged_at.lock();
            if matches!(current, Stage::Stopped(_))
                || (*current == stage && time::since(*stage_logged_at) < STAGE_LOG_INTERVAL)
            {
                return false;
            }
            *stage_logged_at = time::now();
            match &stage {
                Stage::Bootstrapping(reason) => info!(why = reason, "not part of a cluster yet"),
                Stage::Hello(reason) => info!(why = reason, "not participating in the cluster yet"),
                Stage::Running => info!("participating in the cluster"),
                Stage::Stopped(reason) => error!(why = %reason, "this node is stopping"),
            }
            *current = stage;
            true
        });
    }

    pub(crate) fn stop(&self, reason: FatalError) {
        self.set_stage(Stage::Stopped(reason));
    }

    /// Resolves when the node must stop.
    pub(crate) async fn stopped(&self) -> FatalError {
        let mut stage = self.stage.subscribe();
        let stopped = stage
            .wait_for(|stage| matches!(stage, Stage::Stopped(_)))
            .await;
        match stopped.as_deref() {
            Ok(Stage::Stopped(reason)) => reason.clone(),
            // This is unreachable, because the sender lives as long as `self`.
            _ => FatalError::Failed("the node has stopped".into()),
        }
    }

    /// Stores a clock checkpoint. In an idle cluster, these writes show whether the disk works.
    pub async fn write_clock_checkpoint(&self, checkpoint: pb::ClockCheckpoint) -> io::Result<()> {
        let unconfirmed_write = &self.faults.unconfirmed_write;
        unconfirmed_write.lock().get_or_insert_with(time::now);
        let disk = self.disk.clone();
        blocking(move || disk.write_clock_checkpoint(checkpoint)).await?;
        *unconfirmed_write.lock() = None;
        Ok(())
    }

    /// Durably changes this node's identity, on a thread that may block.
    pub(crate) async fn update_identity(&self, change: IdentityChange) -> io::Result<()> {
        let identity = self.identity.clone();
        blocking(move || identity.update(change).map(drop)).await
    }

    /// Durably binds this node to `cluster`. Its peer requests then carry that cluster ID.
    pub(crate) async fn bind(self: &Arc<Self>, cluster: ClusterId) -> io::Result<()> {
        if self.identity.get().cluster != Some(cluster) {
            self.update_identity(IdentityChange::Bind(cluster)).await?;
            info!(%cluster, "bound to a cluster");
        }
        let is_new = self.cluster() != Some(cluster);
        self.peer_identity().set_cluster(cluster);
        // Each retry of a bind or join request binds again, so an unconditional wakeup would cancel
        // the backoff after a refusal.
        if is_new {
            self.bound_or_invited.notify_one();
        }
        Ok(())
    }
}

/// Returns the log index of `membership` if it lists `node`. A peer reports the node as removed if
/// it has committed a later membership that does not.
///
/// An earlier index would prove nothing. If the node was added at index 80 and has received the log
/// up to 10, a lagging peer's membership at 50 is later than its own, and does not list it either.
fn listing_index(membership: &Membership, node: NodeId) -> Option<u64> {
    if !membership.members.contains_key(&node) {
        return None;
    }
    membership.position.map(|position| position.index)
}

#[cfg(test)]
mod tests;
