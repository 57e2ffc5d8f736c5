use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use openraft::{
    Instant, Raft, RaftLogReader, ReadPolicy, StorageHelper,
    async_runtime::watch::WatchReceiver,
    errors::{LinearizableReadError, RaftError},
    storage::{RaftLogStorage, RaftStateMachine},
};
use tokio::{sync::watch, time::timeout};
use trellis_queue::Machine;
use trellis_rpc::pb::raft_server::RaftServer;
use trellis_types::NodeId;

use crate::{
    ApplyObserver, BuildError, ClockSource, ConsensusSettings, Elapsed, Membership, Payload,
    PeerProgress, Position, Proposal, ProposeError, RaftInbound, RaftMetrics, RaftService,
    ReadError, Role, StateStore, Transport, UnsupportedLevelError, VoterClock,
    acks::AckTracker,
    clocks::ElectionClocks,
    committed::CommitGuard,
    feature_level,
    raft::{
        AddressBook, AppliedState, LeaderId, NetworkFactory, RaftVote, Responder, StateMachine,
        TypeConfig,
    },
    read_index::ReadIndexBatcher,
};

mod membership;
mod watchers;

/// Raft on this node. Cheap to clone.
#[derive(Clone)]
pub struct Consensus(Arc<Inner>);

struct Inner {
    me: NodeId,
    settings: ConsensusSettings,
    raft: Raft<TypeConfig, StateMachine>,
    inbound: RaftInbound,
    applied: Arc<AppliedState>,
    store: Arc<dyn StateStore>,
    clocks: Arc<ElectionClocks>,
    acks: Arc<AckTracker>,
    addresses: AddressBook,
    read_batcher: ReadIndexBatcher,
    role: watch::Sender<Role>,
    /// What log and state held before Raft ran; openraft tells nothing until it runs.
    recovered: RecoveredState,
    started: AtomicBool,
    state_diverged: Arc<AtomicBool>,
}

/// What a node that has not started holds.
struct RecoveredState {
    vote: Option<RaftVote>,
    last_log: Option<Position>,
    applied: Option<Position>,
    purged: Option<Position>,
    membership: Membership,
}

impl Consensus {
    /// Loads state and log, and replays what is committed and not yet in the state. No task of Raft
    /// runs yet and no message of Raft is answered.
    ///
    /// # Errors
    ///
    /// [`BuildError`].
    pub async fn build(
        settings: ConsensusSettings,
        me: NodeId,
        mut log: impl RaftLogStorage<TypeConfig>,
        state: Arc<dyn StateStore>,
        transport: Arc<dyn Transport>,
        observer: Box<dyn ApplyObserver>,
    ) -> Result<Self, BuildError> {
        let storage_error = |error: &dyn std::fmt::Display| BuildError::Storage(error.to_string());
        let config = Arc::new(settings.to_raft().map_err(BuildError::Settings)?);

        let mut machine =
            StateMachine::open(state.clone(), observer).map_err(|error| storage_error(&error))?;
        let recovered = read_recovered_state(me, &mut log, &mut machine).await?;
        // Whatever the log holds now has survived, so windows may be written up to it.
        if let Some(last) = recovered.last_log {
            state.log_flushed(last.index);
        }

        let committed = log
            .read_committed()
            .await
            .map_err(|error| storage_error(&error))?;
        let committed = committed.max(recovered.applied.map(Into::into));

        let applied = machine.applied();
        let clocks = Arc::new(ElectionClocks::default());
        let acks = Arc::new(AckTracker::default());
        let addresses = AddressBook::default();
        // Members that moved say so before Raft runs. Without an entry there is nobody to know.
        if let Ok(membership) = recovered.membership.to_stored() {
            addresses.set_membership(&membership);
        }
        let state_diverged = Arc::new(AtomicBool::new(false));
        let network = NetworkFactory {
            me,
            settings,
            transport,
            clocks: clocks.clone(),
            acks: acks.clone(),
            addresses: addresses.clone(),
            state_diverged: state_diverged.clone(),
            config_index: applied.config_index.subscribe(),
        };
        // A replay that meets what this binary does not understand stands still.
        let raft = tokio::select! {
            built = Raft::build(me, config, network, log, machine) => {
                built.map_err(|error| storage_error(&error))?
            }
            level_error = feature_level::wait_for_unsupported(applied.unsupported_level.subscribe()) => return Err(level_error.into()),
        };
        let commit_guard = CommitGuard {
            raft: raft.clone(),
            store: state.clone(),
            committed_at_start: committed,
        };
        let inbound = RaftInbound::new(
            me,
            commit_guard,
            clocks.clone(),
            state_diverged.clone(),
            applied.clone(),
            settings.snapshot_stall_timeout,
        );
        Ok(Self(Arc::new(Inner {
            me,
            settings,
            raft,
            inbound,
            applied,
            store: state,
            clocks,
            acks,
            addresses,
            read_batcher: ReadIndexBatcher::default(),
            role: watch::Sender::new(Role::Stopped),
            recovered,
            started: AtomicBool::new(false),
            state_diverged,
        })))
    }

    /// Starts Raft, once. From now on its messages are answered.
    pub fn run(&self) {
        if self.0.started.swap(true, Ordering::AcqRel) {
            return;
        }
        self.0.raft.run();
        self.0.inbound.set_running(true);
        tokio::spawn(watchers::watch_role(self.clone()));
        tokio::spawn(watchers::send_heartbeats(
            self.0.raft.clone(),
            self.0.role.subscribe(),
            self.0.settings.heartbeat,
        ));
        tokio::spawn(watchers::watch_log(
            self.0.raft.clone(),
            self.0.store.clone(),
        ));
    }

    /// The member `id` says that it is at `address` (host:port), whatever the membership says: Raft
    /// looks for it there until a newer membership has its address. True if that is news.
    pub fn on_address_announced(&self, id: NodeId, address: &str) -> bool {
        self.0.addresses.on_announced(id, address)
    }

    /// Where Raft looks for the member `id` (host:port); `None` if there is no such member.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        self.0.addresses.address_of(id)
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.0.me
    }

    /// Nobody answers before Raft runs, so nothing may be asked.
    fn check_started(&self) -> Option<()> {
        self.0.started.load(Ordering::Acquire).then_some(())
    }

    /// What this node is.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.0.role.subscribe()
    }

    /// The index of the last applied entry, published after every round of applies. 0 before the
    /// first entry as well as after entry 0, which carries no commands.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.published_index.subscribe()
    }

    /// Resolves when the cluster has gone beyond what this binary understands: nothing is applied any
    /// more, and the process has to end.
    pub async fn wait_for_unsupported_level(&self) -> UnsupportedLevelError {
        feature_level::wait_for_unsupported(self.0.applied.unsupported_level.subscribe()).await
    }

    /// The last entry in the log, durable or not.
    pub fn last_log(&self) -> Option<Position> {
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        last.map(Into::into).or(self.0.recovered.last_log)
    }

    /// The index of the last entry that this node knows to be committed; 0 before the first.
    pub fn committed(&self) -> u64 {
        let committed = self.0.raft.data_metrics().borrow_watched().local_committed;
        committed.map_or_else(|| *self.0.applied.published_index.borrow(), |id| id.index)
    }

    /// An entry up to which the local log is durable; the last one, unless only a vote was written
    /// since the start.
    pub fn flushed(&self) -> Option<Position> {
        let flushed = self
            .0
            .raft
            .watch_log_progress()
            .get()
            .and_then(|point| point.last_log_id);
        // Of what lay in the log at the start, only what was applied can't be truncated any more.
        flushed.map(Into::into).or(self.0.recovered.applied)
    }

    /// How far the writes of the log have come, for whoever watches whether they move. No proof that
    /// an entry is durable: that is [`Self::flushed`].
    ///
    /// Raft tells of the last thing written, and of no entry if that was a vote. But a vote is
    /// written behind all entries before it, and an entry behind it will tell of itself.
    pub fn write_progress(&self) -> Option<Position> {
        match self.0.raft.watch_log_progress().get() {
            Some(point) => point.last_log_id.map(Into::into).or(self.last_log()),
            // Nothing since the start.
            None => self.0.recovered.last_log,
        }
    }

    /// While this node leads: how long ago it sent the newest message that a majority has
    /// acknowledged. `None` if it does not lead, or nothing was acknowledged yet. The only voter
    /// acknowledges itself all the time.
    pub fn quorum_ack_age(&self) -> Option<Duration> {
        let leader = self.0.raft.as_leader().ok()?;
        let membership = self
            .0
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .clone();
        if membership.voter_ids().eq([self.0.me]) {
            return Some(Duration::ZERO);
        }
        leader.last_quorum_acked().map(|sent| sent.elapsed())
    }

    /// Appends one entry if this node leads in `term` and a majority has acknowledged it within a
    /// lease. Calls one after the other are appended in that order. Waits only for a place in
    /// openraft's queue; the receipt resolves when this node has applied the entry, or with the
    /// reason why it was not appended.
    ///
    /// # Errors
    ///
    /// [`ProposeError::Stopped`]; everything else is told by the receipt.
    pub async fn propose(&self, term: u64, payload: Payload) -> Result<Proposal, ProposeError> {
        self.check_started().ok_or(ProposeError::Stopped)?;
        let (responder, receiver) = Responder::channel();
        self.0
            .raft
            .write(payload)
            .with_leader(LeaderId {
                term,
                node_id: self.0.me,
            })
            .responder(responder)
            .await
            .map_err(|_| ProposeError::Stopped)?;
        Ok(Proposal::new(receiver))
    }

    /// Leader only: the index from which the state may be read. Callers share rounds: one joins
    /// only a round that has not started yet.
    ///
    /// # Errors
    ///
    /// [`ReadError`]; no answer within [`ConsensusSettings::read_timeout`] is
    /// [`ReadError::NoMajority`].
    pub async fn read_index(&self) -> Result<u64, ReadError> {
        self.check_started().ok_or(ReadError::Stopped)?;
        let this = self.clone();
        self.0
            .read_batcher
            .join(move || {
                let this = this.clone();
                async move { this.confirm_read_index().await }
            })
            .await
    }

    async fn confirm_read_index(&self) -> Result<u64, ReadError> {
        let read_start = tokio::time::Instant::now();
        let confirmed = async {
            loop {
                let result = self.openraft_read_index().await;
                // In nearly all cases at once. Else openraft took an old answer for a new one, and
                // finds out with the next: that it is supported all the same, or that it leads no more.
                if result.is_err() || self.has_quorum_since(read_start) {
                    return result;
                }
            }
        };
        timeout(self.0.settings.read_timeout, confirmed)
            .await
            .map_err(|_| ReadError::NoMajority)?
    }

    /// Whether a majority has accepted something that was sent not before `asked`, in the present
    /// term.
    fn has_quorum_since(&self, since: tokio::time::Instant) -> bool {
        let metrics = self.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters = metrics.membership_config.membership().get_joint_config();
        let term = metrics.vote.leader_id.term;
        self.0.acks.has_majority(voters, self.0.me, term, since)
    }

    async fn openraft_read_index(&self) -> Result<u64, ReadError> {
        match self.0.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _)) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadError::NotLeader {
                    leader: forward.leader_id,
                })
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NoMajority)
            }
            Err(RaftError::Fatal(_)) => Err(ReadError::Stopped),
        }
    }

    /// Waits until the entry at `index` is applied.
    ///
    /// # Errors
    ///
    /// [`Elapsed`] after `limit`.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), Elapsed> {
        let mut applied = self.applied();
        if *applied.borrow() >= index {
            return Ok(());
        }
        let reached = timeout(limit, applied.wait_for(|applied| *applied >= index)).await;
        reached.map_err(|_| Elapsed)?.map(drop).map_err(|_| Elapsed)
    }

    /// Looks at the state between two entries. Short: applies wait.
    pub fn with_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> R {
        read(&self.0.applied.machine.read())
    }

    /// As [`Self::with_machine`], with the index of the last entry that the machine has taken in, of the
    /// same moment. It may be ahead of [`Self::applied`], which moves at the end of a round.
    pub fn with_machine_and_index<R>(&self, read: impl FnOnce(&Machine, u64) -> R) -> R {
        let machine = self.0.applied.machine.read();
        read(
            &machine,
            self.0.applied.machine_index.load(Ordering::Relaxed),
        )
    }

    /// As [`Self::with_machine`], when all that is answered from the last entry has been, too: bodies of
    /// jobs that it deleted are nobody's any more. `None` if Raft does not run.
    pub async fn between_entries<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Machine) -> R + Send + 'static,
    ) -> Option<R> {
        self.check_started()?;
        let result = self.0.raft.with_state_machine(|state| {
            let result = state.with_machine(read);
            async move { result }.boxed()
        });
        result.await.ok()
    }

    /// The newest membership in the log, committed or not.
    pub fn membership(&self) -> Membership {
        let newest = self
            .0
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .clone();
        match newest.log_id() {
            Some(_) => Membership::from(&*newest),
            // Raft has not told yet.
            None => self.0.recovered.membership.clone(),
        }
    }

    /// Makes a snapshot soon.
    pub async fn trigger_snapshot(&self) {
        // Fails only when Raft has stopped, and then there is nothing to do.
        let _ = self.0.raft.trigger().snapshot().await;
    }

    /// Removes entries up to `upto` from the log as far as the newest snapshot has them.
    pub async fn purge(&self, up_to: u64) {
        let _ = self.0.raft.trigger().purge_log(up_to).await;
    }

    /// Forbids (or allows again) that this node stands for election: while its own log does not
    /// move (design 10.7).
    pub fn allow_campaign(&self, allowed: bool) {
        let allowed = allowed && !self.0.state_diverged.load(Ordering::Relaxed);
        self.0.raft.runtime_config().elect(allowed);
    }

    /// So many bytes of entries are taken in from other nodes until this is said again; `u64::MAX` is no
    /// bound. A node that takes none is as good as down for the others, but for its vote: they go on if
    /// they are a majority.
    pub fn set_append_quota(&self, bytes: u64) {
        self.0.inbound.set_append_quota(bytes);
    }

    /// Why this node does not take in the snapshot that it needs; `None` if it has room for it, or needs
    /// none.
    pub fn snapshot_space_error(&self) -> Option<String> {
        self.0.inbound.snapshot_space_error()
    }

    /// The state of this node is found to be wrong, though its log is good: it never again stands
    /// for election, and gives its state to nobody. It goes on taking entries in and voting for
    /// others.
    pub fn mark_state_diverged(&self) {
        self.0.state_diverged.store(true, Ordering::Relaxed);
        self.allow_campaign(false);
    }

    /// How far everything is.
    pub fn metrics(&self) -> RaftMetrics {
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let recovered = &self.0.recovered;
        let acked = metrics.heartbeat.unwrap_or_default();
        let peers = metrics.replication.unwrap_or_default().into_iter();
        RaftMetrics {
            term: metrics
                .current_term
                .max(recovered.vote.map_or(0, |vote| vote.leader_id.term)),
            role: *self.0.role.borrow(),
            last_log: self.last_log().map(|last| last.index),
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index).or_else(|| {
                Some(*self.0.applied.published_index.borrow()).filter(|index| *index > 0)
            }),
            snapshot: metrics.snapshot.map(Into::into),
            purged: metrics
                .purged
                .map(|id| id.index)
                .or(recovered.purged.map(|last| last.index)),
            peers: peers
                .filter(|(node, _)| *node != self.0.me)
                .map(|(node, matched)| PeerProgress {
                    node,
                    matched: matched.map(|id| id.index),
                    ack_age: acked
                        .get(&node)
                        .copied()
                        .flatten()
                        .map(|sent| sent.elapsed()),
                })
                .collect(),
        }
    }

    /// Answers to vote requests carry what `clock` tells. Set it before [`Self::run`].
    pub fn set_clock_source(&self, clock: ClockSource) {
        self.0.clocks.set_source(clock);
    }

    /// What the voters told of time when they answered this node's requests for votes in `term`.
    pub fn voter_clocks(&self, term: u64) -> Vec<VoterClock> {
        self.0.clocks.for_term(term)
    }

    /// What answers Raft's messages, for transports other than gRPC.
    pub fn inbound(&self) -> RaftInbound {
        self.0.inbound.clone()
    }

    /// The gRPC service that answers Raft's messages.
    pub fn service(&self) -> RaftServer<RaftService> {
        RaftService::server(self.inbound())
    }

    /// Stops Raft and waits until it has stopped. Nothing is answered any more.
    pub async fn shutdown(&self) {
        self.0.inbound.set_running(false);
        // An error means that it had ended before.
        let _ = self.0.raft.shutdown().await;
        self.0.role.send_replace(Role::Stopped);
    }
}

/// What log and state hold together, before openraft takes them.
async fn read_recovered_state(
    me: NodeId,
    log: &mut impl RaftLogStorage<TypeConfig>,
    machine: &mut StateMachine,
) -> Result<RecoveredState, BuildError> {
    let storage_error = |error: &dyn std::fmt::Display| BuildError::Storage(error.to_string());
    let state = log
        .get_log_state()
        .await
        .map_err(|error| storage_error(&error))?;
    let mut reader = log.get_log_reader().await;
    let vote = reader
        .read_vote()
        .await
        .map_err(|error| storage_error(&error))?;
    let membership = StorageHelper::new(log, machine)
        .with_id(me)
        .get_membership()
        .await
        .map_err(|error| storage_error(&error))?;
    let (applied, _) = machine
        .applied_state()
        .await
        .map_err(|error| storage_error(&error))?;
    // The state may be ahead: a snapshot was installed, and the log not moved behind it before the crash.
    let last_log = state.last_log_id.max(applied);
    Ok(RecoveredState {
        vote,
        last_log: last_log.map(Into::into),
        applied: applied.map(Into::into),
        purged: state.last_purged_log_id.map(Into::into),
        membership: Membership::from(&**membership.effective()),
    })
}
