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
use trellis_consensus::{Consensus, Member, Membership, Role, TooNew, blocking};
use trellis_rpc::{ClusterId, Peers, SharedIdentity, pb};
use trellis_types::NodeId;

use super::{Absence, CoreView, Disk, Forming, HelloStop, Identity, copies::Met};
use crate::groups::Forwarding;
use crate::upkeep::{DiskMark, DivergenceDetector, Leaving, MemberTable, Observed, Upgrade};

/// A leader that no majority has acknowledged for longer counts for nobody (design 7).
pub(crate) const LEADER_COUNTS_FOR: Duration = Duration::from_secs(1);

/// A leader that was heard longer ago than this is not said to be heard in answers to hellos.
pub(crate) const LEADER_HEARD_WITHIN: Duration = Duration::from_millis(1_500);

/// A leader whose pings have not come for so long may be gone, if others say so, too: three
/// heartbeats.
pub(crate) const LEADER_UNHEARD: Duration = Duration::from_millis(300);

/// How long a difference that nobody can decide is borne: the next reports usually decide it.
const DOUBT_BEARABLE: Duration = Duration::from_secs(2);

/// Why the doors of a node are closed whose state is wrong.
const QUARANTINED: &str = "quarantined";

/// Why the doors of a follower are closed whose state may be.
const IN_DOUBT: &str = "the state differs from the leader's";

/// Why the doors of a node are closed that takes no entries in for want of room.
const SHORT_OF_DISK: &str = "low on disk space";

/// Why the doors of a node are closed that should be a member elsewhere.
const MISSED: &str = "another cluster has a member with this name and address";

/// What is waited for is logged again after this time.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// How far a node has come. Only `Running` takes part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has no log entry and looks for a cluster, or forms one.
    Forming(String),
    /// It asks the others whether it may take part.
    Hello(String),
    /// It takes part.
    Running,
    /// It never will with this folder and configuration.
    Stopped(NodeStop),
}

/// Why a node has to stop for good. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeStop {
    /// Others know better than its disk.
    #[error(transparent)]
    Hello(#[from] HelloStop),
    /// The cluster speaks of things that this binary does not understand.
    #[error(transparent)]
    Level(#[from] TooNew),
    /// A person unbound it while it took part in forming.
    #[error("this node was unbound from its cluster; restart it to form or join another")]
    Unbound,
    /// Its consensus can't go on.
    #[error("{0}")]
    Failed(String),
}

impl NodeStop {
    /// Whether the cluster has removed this node.
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::Hello(HelloStop::Removed { .. }))
    }
}

/// What the tasks around membership share: who this node is, what it knows, how far it has come.
pub(crate) struct SharedState {
    pub(crate) identity: Arc<dyn Identity>,
    pub(crate) peers: Peers,
    pub(crate) forming: Forming,
    /// The peer address that goes into the membership.
    pub(crate) address: String,
    pub(crate) version: String,
    pub(crate) consensus: OnceLock<Consensus>,
    pub(crate) core: OnceLock<Arc<dyn CoreView>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) disk_mark: DiskMark,
    /// As many jobs as the own memory holds.
    pub(crate) jobs_max: u64,
    pub(crate) table: MemberTable,
    pub(crate) observed: Arc<Observed>,
    /// Differences between two replicas' digests, counted once each.
    pub(crate) digest_mismatches: AtomicU64,
    /// What the digests of all members say; of a follower, only its own and the leader's.
    pub(crate) divergence: Mutex<DivergenceDetector>,
    /// Why this node's state can't be relied upon: it is out, for good.
    pub(crate) quarantined: OnceLock<String>,
    /// Since when, and how, the state differs from another's while nobody can tell which is right.
    pub(crate) doubt: Mutex<Option<(Instant, String)>>,
    /// Another cluster misses this node, which has none or formed one alone; what to do.
    pub(crate) missed: OnceLock<String>,
    /// What took the place of the cluster that this node belongs to, as it was told at its start.
    pub(crate) successor: OnceLock<HelloStop>,
    /// When a node was last heard of the cluster whose place this one has taken, or of the one that took
    /// its place, while both serve; and what that means.
    pub(crate) forked: Mutex<Option<(Instant, String)>>,
    /// One binding, unbinding or joining at a time.
    pub(crate) binding: tokio::sync::Mutex<()>,
    /// Rung when the node was bound or invited.
    pub(crate) bell: Notify,
    /// Where an existing cluster has asked this node to join.
    pub(crate) invited: Mutex<Vec<String>>,
    pub(crate) stage: watch::Sender<Stage>,
    /// Whether it has taken part since its start.
    pub(crate) has_taken_part: AtomicBool,
    pub(crate) draining: watch::Sender<bool>,
    /// How far a drain is that waits.
    pub(crate) leaving: Mutex<Leaving>,
    /// The own log or apply does not move although there is work.
    pub(crate) stalled: AtomicBool,
    /// Why members that are not present can't be reached, as this node found.
    pub(crate) absent: Mutex<BTreeMap<NodeId, Absence>>,
    /// The own disk is short while a majority has room: the cluster goes on without this node.
    pub(crate) left_out: AtomicBool,
    /// What learners wait for, as this node found when it last looked while leading.
    pub(crate) waiting_learners: Mutex<Vec<String>>,
    /// What is known, and wanted, of the next feature level.
    pub(crate) upgrade: Upgrade,
    /// One change of members at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// What is needed for requests to the HTTP API that one group passes on to another.
    pub(crate) forwarding: Forwarding,
    /// Whose disks are below the mark, as this node last saw, and who that is by name.
    pub(crate) short_of_disk: Mutex<BTreeMap<NodeId, String>>,
    /// Whether this process says that it is the node: it has found nobody else.
    pub(crate) claims: AtomicBool,
    /// Since when it takes part.
    pub(crate) took_part: OnceLock<Instant>,
    /// The last copy of this node that asked.
    pub(crate) met: Mutex<Met>,
    /// Nodes at whom somebody is looking.
    pub(crate) settling: Mutex<BTreeSet<NodeId>>,
    /// When it was last said what is waited for.
    pub(crate) said: Mutex<Instant>,
    pub(crate) started: Instant,
    /// When a leader last answered a report of this node.
    pub(crate) report_answered: Mutex<Option<Instant>>,
    /// When the runtime last proved that it turns.
    pub(crate) heartbeat: Mutex<Instant>,
}

impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedState")
            .field("name", &self.forming.name)
            .finish_non_exhaustive()
    }
}

/// A cluster's id for people, if there is one.
pub(crate) fn shown(cluster: Option<ClusterId>) -> String {
    cluster.map_or_else(|| "none".to_owned(), |cluster| cluster.to_string())
}

impl SharedState {
    pub(crate) fn id(&self) -> NodeId {
        self.forming.id
    }

    pub(crate) fn name(&self) -> &str {
        &self.forming.name
    }

    pub(crate) fn me(&self) -> Member {
        let (id, name) = (self.id(), self.name().to_owned());
        Member {
            id,
            name,
            address: self.address.clone(),
        }
    }

    pub(crate) fn shared(&self) -> &SharedIdentity {
        self.peers.identity()
    }

    /// The cluster that this node is bound to.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        Some(self.shared().get().cluster).filter(|cluster| *cluster != ClusterId::NONE)
    }

    /// The same, for the log.
    pub(crate) fn shown_cluster(&self) -> String {
        shown(self.cluster())
    }

    /// The newest membership in the own log; empty if there is none.
    pub(crate) fn membership(&self) -> Membership {
        self.consensus
            .get()
            .map(Consensus::membership)
            .unwrap_or_default()
    }

    /// Whether the node has a log entry: the first of every log is a membership.
    pub(crate) fn formed(&self) -> bool {
        !self.membership().voters.is_empty()
    }

    pub(crate) fn role(&self) -> Role {
        self.consensus
            .get()
            .map_or(Role::Stopped, |consensus| *consensus.role().borrow())
    }

    /// The term in which this node leads with a majority behind it.
    pub(crate) fn leads(&self) -> Option<u64> {
        let consensus = self.consensus.get()?;
        let Role::Leader { term } = self.role() else {
            return None;
        };
        consensus
            .quorum_ack_age()
            .filter(|age| *age <= LEADER_COUNTS_FOR)
            .map(|_| term)
    }

    /// The leader that this node hears, itself included.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.leads().is_some() {
            return Some(self.id());
        }
        self.leader_heard()
            .filter(|age| *age <= LEADER_HEARD_WITHIN)?;
        self.followed()
    }

    /// The leader that this node follows, heard or not.
    pub(crate) fn followed(&self) -> Option<NodeId> {
        match self.role() {
            Role::Follower { leader, .. } | Role::Learner { leader, .. } => leader,
            Role::Leader { .. } | Role::Candidate { .. } | Role::Stopped => None,
        }
    }

    /// How long ago a leader that counts was heard; `None` if none was since the start. It pings only
    /// nodes with clients; those without hear it when they report.
    pub(crate) fn leader_heard(&self) -> Option<Duration> {
        let pinged = self.core.get().and_then(|core| core.leader_heard());
        let answered = self.report_answered.lock().map(crate::since);
        pinged.into_iter().chain(answered).min()
    }

    /// How long this process has taken part; zero while it hears no leader.
    pub(crate) fn serving(&self) -> Duration {
        match self.took_part.get() {
            Some(since) if self.leader().is_some() => {
                crate::since(*since).max(Duration::from_millis(1))
            }
            _ => Duration::ZERO,
        }
    }

    /// What this node says to another one to get to know it; to nobody in particular if `to` is no
    /// member.
    pub(crate) fn greeting(&self, to: NodeId) -> pb::HelloRequest {
        let membership = self.membership();
        let says = !self.formed() || self.claims.load(Ordering::Relaxed);
        pb::HelloRequest {
            from: self.id().0,
            name: self.name().to_owned(),
            cluster: self.cluster().map(super::convert::cluster_bytes),
            membership_index: membership.position.map(|position| position.index),
            address: if says {
                self.address.clone()
            } else {
                String::new()
            },
            start: self.shared().starts().own().0,
            serving_ms: u64::try_from(self.serving().as_millis()).unwrap_or(u64::MAX),
            looks_for: membership.members.get(&to).map(Into::into),
        }
    }

    /// This node's state is not what the cluster agreed on: it takes itself out, for good. Its log
    /// and vote are good, so it goes on as a follower; nobody is answered from its state.
    pub(crate) async fn quarantine(&self, why: String) {
        if self.quarantined.set(why.clone()).is_err() {
            return;
        }
        error!(
            why,
            "this node is quarantined: it cannot serve clients or become leader, and its data directory is \
             preserved. Run `trellis rebuild` on it to copy the state from the other nodes \
             (docs/errors/quarantined.md)"
        );
        self.keep_out();
        let disk = self.disk.clone();
        if let Err(error) = blocking(move || disk.quarantine(&why)).await {
            error!(%error, "cannot record the quarantine; it will not survive a restart");
        }
    }

    /// What a quarantine means for the rest of the node.
    pub(crate) fn keep_out(&self) {
        if let Some(consensus) = self.consensus.get() {
            consensus.distrust_state();
        }
        if let Some(core) = self.core.get() {
            core.shut(Some(QUARANTINED));
        }
    }

    /// The state differs from another's, and nobody can tell which is right. A follower that goes on
    /// differing gives way to the leader: one story is told, even if it may be the wrong one.
    pub(crate) fn doubt(&self, why: Option<String>) {
        if self.quarantined.get().is_some() {
            return;
        }
        let mut doubt = self.doubt.lock();
        let news = match (why, doubt.take()) {
            (None, before) => before.is_some(),
            (Some(why), Some((since, _))) => {
                *doubt = Some((since, why));
                false
            }
            (Some(why), None) => {
                error!(
                    why,
                    "two replicas differ and no majority can decide which is correct: restart the other members \
                     (docs/errors/quarantined.md)"
                );
                *doubt = Some((crate::now(), why));
                false
            }
        };
        if news {
            info!("the state matches the other replicas again, or a majority has confirmed it");
        }
        let lasting = doubt.as_ref().is_some_and(|(since, _)| {
            crate::now().saturating_duration_since(*since) >= DOUBT_BEARABLE
        });
        let gives_way = lasting && self.role().leads().is_none();
        drop(doubt);
        if let Some(core) = self.core.get()
            && !self.close_if_missed()
        {
            let left_out = self.left_out.load(Ordering::Relaxed);
            let short = left_out.then_some(SHORT_OF_DISK);
            core.shut(gives_way.then_some(IN_DOUBT).or(short));
        }
    }

    /// The cluster goes on without this node while its disk is short, or with it again.
    pub(crate) fn leave_out(&self, out: bool) {
        if self.left_out.swap(out, Ordering::Relaxed) == out {
            return;
        }
        if out {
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
        let why = self.doubt.lock().as_ref().map(|(_, why)| why.clone());
        self.doubt(why);
    }

    /// Lets nobody in who is looked for elsewhere. Whether that is so.
    pub(crate) fn close_if_missed(&self) -> bool {
        let missed = self.missed.get().is_some();
        if missed && let Some(core) = self.core.get() {
            core.shut(Some(MISSED));
        }
        missed
    }

    /// Whether this node would lead: not on its way out, and not with a disk that stands still.
    pub(crate) fn is_willing(&self) -> bool {
        (!*self.draining.borrow() || self.leaving.lock().is_needed)
            && !self.stalled.load(Ordering::Relaxed)
            && !self.left_out.load(Ordering::Relaxed)
            && self.quarantined.get().is_none()
    }

    /// Whether the leader has been silent for three heartbeats.
    pub(crate) fn unheard(&self) -> bool {
        self.leader_heard().is_none_or(|age| age > LEADER_UNHEARD)
    }

    /// Says what is waited for, and logs it: when it is something else, and from time to time.
    pub(crate) fn wait_in(&self, stage: Stage) {
        self.stage.send_if_modified(|now| {
            let mut said = self.said.lock();
            if matches!(now, Stage::Stopped(_))
                || (*now == stage && crate::since(*said) < SAY_AGAIN_AFTER)
            {
                return false;
            }
            *said = crate::now();
            match &stage {
                Stage::Forming(why) => info!(why, "not part of a cluster yet"),
                Stage::Hello(why) => info!(why, "not participating in the cluster yet"),
                Stage::Running => info!("participating in the cluster"),
                Stage::Stopped(why) => error!(%why, "this node is stopping"),
            }
            *now = stage;
            true
        });
    }

    pub(crate) fn stop(&self, why: NodeStop) {
        self.wait_in(Stage::Stopped(why));
    }

    /// Resolves when the node has to stop.
    pub(crate) async fn stopped(&self) -> NodeStop {
        let mut stage = self.stage.subscribe();
        let stopped = stage
            .wait_for(|stage| matches!(stage, Stage::Stopped(_)))
            .await;
        match stopped.as_deref() {
            Ok(Stage::Stopped(why)) => why.clone(),
            // The sender lives as long as `self`.
            _ => NodeStop::Failed("the node has stopped".into()),
        }
    }

    /// Binds to `cluster`, synced, and speaks in its name from then on.
    pub(crate) async fn bind(self: &Arc<Self>, cluster: ClusterId) -> io::Result<()> {
        if self.identity.cluster() != Some(cluster) {
            let identity = self.identity.clone();
            blocking(move || identity.bind(cluster)).await?;
            info!(%cluster, "bound to a cluster");
        }
        self.shared().set_cluster(cluster);
        self.bell.notify_one();
        Ok(())
    }
}
