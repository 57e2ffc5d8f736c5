use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tracing::{error, info, warn};
use trellis_consensus::{Consensus, Member, Membership, Role, UnsupportedLevelError, blocking};
use trellis_rpc::{ClusterId, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use super::{
    BootstrapConfig, DataPlaneControl, Disk, HelloError, Identity, MemberProbe,
    duplicate::DuplicateTracker,
};
use crate::groups::Forwarding;
use crate::upkeep::{
    AppliedInfo, DiskThreshold, DivergenceDetector, DrainProgress, MemberTable, UpgradeTracker,
};

/// A leader that no majority has acknowledged for longer counts for nobody (design 7).
pub(crate) const QUORUM_ACK_AGE_MAX: Duration = Duration::from_secs(1);

/// A leader that was heard longer ago than this is not said to be heard in answers to hellos.
pub(crate) const LEADER_CONTACT_AGE_MAX: Duration = Duration::from_millis(1_500);

/// A leader whose pings have not come for so long may be gone, if others say so, too: three
/// heartbeats.
pub(crate) const LEADER_SILENCE_THRESHOLD: Duration = Duration::from_millis(300);

/// How long a difference that nobody can decide is borne: the next reports usually decide it.
const DIVERGENCE_GRACE: Duration = Duration::from_secs(2);

/// Why the doors of a node are closed whose state is wrong.
const QUARANTINED: &str = "quarantined";

/// Why the doors of a follower are closed whose state may be.
const DIVERGED: &str = "the state differs from the leader's";

/// Why the doors of a node are closed that takes no entries in for want of room.
const LOW_DISK: &str = "low on disk space";

/// Why the doors of a node are closed that should be a member elsewhere.
const EXPECTED_ELSEWHERE: &str = "another cluster has a member with this name and address";

/// What is waited for is logged again after this time.
const STAGE_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// How far a node has come. Only `Running` takes part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has no log entry and looks for a cluster, or forms one.
    Bootstrapping(String),
    /// It asks the others whether it may take part.
    Hello(String),
    /// It takes part.
    Running,
    /// It never will with this folder and configuration.
    Stopped(FatalError),
}

/// Why a node has to stop for good. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// Others know better than its disk.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The cluster speaks of things that this binary does not understand.
    #[error(transparent)]
    FeatureLevel(#[from] UnsupportedLevelError),
    /// A person unbound it while it took part in forming.
    #[error("this node was unbound from its cluster; restart it to form or join another")]
    Unbound,
    /// Its consensus can't go on.
    #[error("{0}")]
    Failed(String),
}

impl FatalError {
    /// Whether the cluster has removed this node.
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::Hello(HelloError::Removed { .. }))
    }
}

/// What the tasks around membership share: who this node is, what it knows, how far it has come.
pub(crate) struct ClusterContext {
    pub(crate) identity: Arc<dyn Identity>,
    pub(crate) peers: Peers,
    pub(crate) bootstrap: BootstrapConfig,
    /// The peer address that goes into the membership.
    pub(crate) address: String,
    pub(crate) version: String,
    pub(crate) consensus: OnceLock<Consensus>,
    pub(crate) data_plane: OnceLock<Arc<dyn DataPlaneControl>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) disk_threshold: DiskThreshold,
    /// As many jobs as the own memory holds.
    pub(crate) jobs_max: u64,
    pub(crate) member_table: MemberTable,
    pub(crate) applied_info: Arc<AppliedInfo>,
    /// Differences between two replicas' digests, counted once each.
    pub(crate) digest_mismatches: AtomicU64,
    /// What the digests of all members say; of a follower, only its own and the leader's.
    pub(crate) divergence: Mutex<DivergenceDetector>,
    /// Why this node's state can't be relied upon: it is out, for good.
    pub(crate) quarantine_reason: OnceLock<String>,
    /// Since when, and how, the state differs from another's while nobody can tell which is right.
    pub(crate) unresolved_divergence: Mutex<Option<(Instant, String)>>,
    /// Another cluster misses this node, which has none or formed one alone; what to do.
    pub(crate) expected_elsewhere: OnceLock<String>,
    /// What took the place of the cluster that this node belongs to, as it was told at its start.
    pub(crate) replaced_by: OnceLock<HelloError>,
    /// When a node was last heard of the cluster whose place this one has taken, or of the one that took
    /// its place, while both serve; and what that means.
    pub(crate) fork_warning: Mutex<Option<(Instant, String)>>,
    /// One binding, unbinding or joining at a time.
    pub(crate) bind_lock: tokio::sync::Mutex<()>,
    /// Rung when the node was bound or invited.
    pub(crate) bound_or_invited: Notify,
    /// Where an existing cluster has asked this node to join.
    pub(crate) invited_via: Mutex<Vec<String>>,
    pub(crate) stage: watch::Sender<Stage>,
    /// Whether it has taken part since its start.
    pub(crate) has_participated: AtomicBool,
    pub(crate) draining: watch::Sender<bool>,
    /// How far a drain is that waits.
    pub(crate) drain_progress: Mutex<DrainProgress>,
    /// The own log or apply does not move although there is work.
    pub(crate) stalled: AtomicBool,
    /// Why members that are not present can't be reached, as this node found.
    pub(crate) member_probes: Mutex<BTreeMap<NodeId, MemberProbe>>,
    /// The own disk is short while a majority has room: the cluster goes on without this node.
    pub(crate) excluded: AtomicBool,
    /// What learners wait for, as this node found when it last looked while leading.
    pub(crate) waiting_learners: Mutex<Vec<String>>,
    /// What is known, and wanted, of the next feature level.
    pub(crate) upgrade: UpgradeTracker,
    /// One change of members at a time.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
    /// What is needed for requests to the HTTP API that one group passes on to another.
    pub(crate) forwarding: Forwarding,
    /// Whose disks are below the mark, as this node last saw, and who that is by name.
    pub(crate) low_disk_voters: Mutex<BTreeMap<NodeId, String>>,
    /// Whether this process says that it is the node: it has found nobody else.
    pub(crate) claims_id: AtomicBool,
    /// Since when it takes part.
    pub(crate) participating_since: OnceLock<Instant>,
    /// The last copy of this node that asked.
    pub(crate) duplicate_tracker: Mutex<DuplicateTracker>,
    /// Nodes at whom somebody is looking.
    pub(crate) verifying: Mutex<BTreeSet<NodeId>>,
    /// When it was last said what is waited for.
    pub(crate) stage_logged_at: Mutex<Instant>,
    pub(crate) started_at: Instant,
    /// When a leader last answered a report of this node.
    pub(crate) last_report_ack: Mutex<Option<Instant>>,
    /// When the runtime last proved that it turns.
    pub(crate) last_heartbeat: Mutex<Instant>,
}

impl fmt::Debug for ClusterContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterContext")
            .field("name", &self.bootstrap.name)
            .finish_non_exhaustive()
    }
}

/// A cluster's id for people, if there is one.
pub(crate) fn format_cluster_id(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string())
}

impl ClusterContext {
    pub(crate) fn id(&self) -> NodeId {
        self.bootstrap.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.bootstrap.name
    }

    pub(crate) fn local_member(&self) -> Member {
        let (id, name) = (self.id(), self.name().to_owned());
        Member {
            id,
            name,
            address: self.address.clone(),
        }
    }

    pub(crate) fn peer_identity(&self) -> &SharedIdentity {
        self.peers.identity()
    }

    /// The cluster that this node is bound to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        Some(self.peer_identity().get().cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    /// The same, for the log.
    pub(crate) fn cluster_label(&self) -> String {
        format_cluster_id(self.cluster())
    }

    /// The newest membership in the own log; empty if there is none.
    pub(crate) fn membership(&self) -> Membership {
        self.consensus
            .get()
            .map(Consensus::membership)
            .unwrap_or_default()
    }

    /// Whether the node has a log entry: the first of every log is a membership.
    pub(crate) fn has_log(&self) -> bool {
        !self.membership().voters.is_empty()
    }

    pub(crate) fn role(&self) -> Role {
        self.consensus
            .get()
            .map_or(Role::Stopped, |consensus| *consensus.role().borrow())
    }

    /// The term in which this node leads with a majority behind it.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        let consensus = self.consensus.get()?;
        let Role::Leader { term } = self.role() else {
            return None;
        };
        consensus
            .quorum_ack_age()
            .filter(|age| *age <= QUORUM_ACK_AGE_MAX)
            .map(|_| term)
    }

    /// The leader that this node hears, itself included.
    pub(crate) fn active_leader(&self) -> Option<NodeId> {
        if self.leader_term().is_some() {
            return Some(self.id());
        }
        self.leader_contact_age()
            .filter(|age| *age <= LEADER_CONTACT_AGE_MAX)?;
        self.followed_leader()
    }

    /// The leader that this node follows, heard or not.
    pub(crate) fn followed_leader(&self) -> Option<NodeId> {
        match self.role() {
            Role::Follower { leader, .. } | Role::Learner { leader, .. } => leader,
            Role::Leader { .. } | Role::Candidate { .. } | Role::Stopped => None,
        }
    }

    /// How long ago a leader that counts was heard; `None` if none was since the start. It pings only
    /// nodes with clients; those without hear it when they report.
    pub(crate) fn leader_contact_age(&self) -> Option<Duration> {
        let ping_age = self
            .data_plane
            .get()
            .and_then(|data_plane| data_plane.leader_contact_age());
        let report_ack_age = self.last_report_ack.lock().map(crate::since);
        ping_age.into_iter().chain(report_ack_age).min()
    }

    /// How long this process has taken part; zero while it hears no leader.
    pub(crate) fn serving_time(&self) -> Duration {
        match self.participating_since.get() {
            Some(since) if self.active_leader().is_some() => {
                crate::since(*since).max(Duration::from_millis(1))
            }
            _ => Duration::ZERO,
        }
    }

    /// What this node says to another one to get to know it; to nobody in particular if `to` is no
    /// member.
    pub(crate) fn hello_request(&self, to: NodeId) -> pb::HelloRequest {
        let membership = self.membership();
        let advertises = !self.has_log() || self.claims_id.load(Ordering::Relaxed);
        pb::HelloRequest {
            from: self.id().0,
            name: self.name().to_owned(),
            cluster: self.cluster().map(super::convert::encode_cluster_id),
            membership_index: membership.position.map(|position| position.index),
            address: if advertises {
                self.address.clone()
            } else {
                String::new()
            },
            boot_id: self.peer_identity().boot_ids().own().0,
            serving_ms: u64::try_from(self.serving_time().as_millis()).unwrap_or(u64::MAX),
            expected_member: membership.members.get(&to).map(Into::into),
        }
    }

    /// This node's state is not what the cluster agreed on: it takes itself out, for good. Its log
    /// and vote are good, so it goes on as a follower; nobody is answered from its state.
    pub(crate) async fn quarantine(&self, reason: String) {
        if self.quarantine_reason.set(reason.clone()).is_err() {
            return;
        }
        error!(
            why = reason,
            "this node is quarantined: it cannot serve clients or become leader, and its data directory is \
             preserved. Run `trellis rebuild` on it to copy the state from the other nodes \
             (docs/errors/quarantined.md)"
        );
        self.enforce_quarantine();
        let disk = self.disk.clone();
        if let Err(error) = blocking(move || disk.quarantine(&reason)).await {
            error!(%error, "cannot record the quarantine; it will not survive a restart");
        }
    }

    /// What a quarantine means for the rest of the node.
    pub(crate) fn enforce_quarantine(&self) {
        if let Some(consensus) = self.consensus.get() {
            consensus.mark_state_diverged();
        }
        if let Some(data_plane) = self.data_plane.get() {
            data_plane.block_clients(Some(QUARANTINED));
        }
    }

    /// The state differs from another's, and nobody can tell which is right. A follower that goes on
    /// differing gives way to the leader: one story is told, even if it may be the wrong one.
    pub(crate) fn set_unresolved_divergence(&self, reason: Option<String>) {
        if self.quarantine_reason.get().is_some() {
            return;
        }
        let mut divergence = self.unresolved_divergence.lock();
        let resolved = match (reason, divergence.take()) {
            (None, before) => before.is_some(),
            (Some(reason), Some((since, _))) => {
                *divergence = Some((since, reason));
                false
            }
            (Some(reason), None) => {
                error!(
                    why = reason,
                    "two replicas differ and no majority can decide which is correct: restart the other members \
                     (docs/errors/quarantined.md)"
                );
                *divergence = Some((crate::now(), reason));
                false
            }
        };
        if resolved {
            info!("the state matches the other replicas again, or a majority has confirmed it");
        }
        let grace_expired = divergence.as_ref().is_some_and(|(since, _)| {
            crate::now().saturating_duration_since(*since) >= DIVERGENCE_GRACE
        });
        let should_close = grace_expired && self.role().leader_term().is_none();
        drop(divergence);
        if let Some(data_plane) = self.data_plane.get()
            && !self.close_if_expected_elsewhere()
        {
            let excluded = self.excluded.load(Ordering::Relaxed);
            let low_disk = excluded.then_some(LOW_DISK);
            data_plane.block_clients(should_close.then_some(DIVERGED).or(low_disk));
        }
    }

    /// The cluster goes on without this node while its disk is short, or with it again.
    pub(crate) fn set_excluded(&self, excluded: bool) {
        if self.excluded.swap(excluded, Ordering::Relaxed) == excluded {
            return;
        }
        if excluded {
            warn!(
                "this node is low on disk space and the others are not; the cluster continues without it until \
                 space is freed"
            );
        } else {
            info!(
                "this node is participating again, because it has disk space or the cluster needs it"
            );
        }
        // Closes or opens the doors, unless there is a graver reason.
        let reason = self
            .unresolved_divergence
            .lock()
            .as_ref()
            .map(|(_, reason)| reason.clone());
        self.set_unresolved_divergence(reason);
    }

    /// Lets nobody in who is looked for elsewhere. Whether that is so.
    pub(crate) fn close_if_expected_elsewhere(&self) -> bool {
        let expected_elsewhere = self.expected_elsewhere.get().is_some();
        if expected_elsewhere && let Some(data_plane) = self.data_plane.get() {
            data_plane.block_clients(Some(EXPECTED_ELSEWHERE));
        }
        expected_elsewhere
    }

    /// Whether this node would lead: not on its way out, and not with a disk that stands still.
    pub(crate) fn can_lead(&self) -> bool {
        (!*self.draining.borrow() || self.drain_progress.lock().is_needed)
            && !self.stalled.load(Ordering::Relaxed)
            && !self.excluded.load(Ordering::Relaxed)
            && self.quarantine_reason.get().is_none()
    }

    /// Whether the leader has been silent for three heartbeats.
    pub(crate) fn is_leader_silent(&self) -> bool {
        self.leader_contact_age()
            .is_none_or(|age| age > LEADER_SILENCE_THRESHOLD)
    }

    /// Says what is waited for, and logs it: when it is something else, and from time to time.
    pub(crate) fn set_stage(&self, stage: Stage) {
        self.stage.send_if_modified(|current| {
            let mut stage_logged_at = self.stage_logged_at.lock();
            if matches!(current, Stage::Stopped(_))
                || (*current == stage && crate::since(*stage_logged_at) < STAGE_LOG_INTERVAL)
            {
                return false;
            }
            *stage_logged_at = crate::now();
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

    /// Resolves when the node has to stop.
    pub(crate) async fn stopped(&self) -> FatalError {
        let mut stage = self.stage.subscribe();
        let stopped = stage
            .wait_for(|stage| matches!(stage, Stage::Stopped(_)))
            .await;
        match stopped.as_deref() {
            Ok(Stage::Stopped(reason)) => reason.clone(),
            // The sender lives as long as `self`.
            _ => FatalError::Failed("the node has stopped".into()),
        }
    }

    /// Binds to `cluster`, synced, and speaks in its name from then on.
    pub(crate) async fn bind(self: &Arc<Self>, cluster: ClusterId) -> io::Result<()> {
        if self.identity.cluster() != Some(cluster) {
            let identity = self.identity.clone();
            blocking(move || identity.bind(cluster)).await?;
            info!(%cluster, "bound to a cluster");
        }
        self.peer_identity().set_cluster(cluster);
        self.bound_or_invited.notify_one();
        Ok(())
    }
}
