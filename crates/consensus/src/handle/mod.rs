//! [`Consensus`], the handle through which a node uses Raft.
//!
//! Startup has two steps. [`Consensus::build`] loads the state and replays the committed log, but
//! sends and accepts no messages. The node can then inspect its term, log and membership, and check
//! that its data directory is not stale (design 12.5). [`Consensus::run`] starts Raft. openraft
//! publishes no metrics before that, so the accessors fall back to the [`RecoveredState`] that was
//! read from disk.
//!
//! The leader writes with [`Consensus::propose`]. For a linearizable read, it obtains a
//! [`Consensus::read_index`], and the reading node waits until it has applied that index. See
//! design 15 for how openraft is adapted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::FutureExt as _;
use openraft::{Instant, Raft, async_runtime::watch::WatchReceiver};
use tokio::{sync::watch, time::timeout};
use trellis_queue::Machine;
use trellis_rpc::pb::{self, raft_server::RaftServer};
use trellis_types::NodeId;

use crate::{
    ClockSource, ConsensusSettings, Elapsed, HeartbeatReply, Membership, Payload, PeerProgress,
    Position, Proposal, ProposeError, RaftInbound, RaftMetrics, RaftService, ReadError, Role,
    SnapshotProgress, StateStore, UnsupportedLevelError, VoterClock,
    clocks::ElectionClocks,
    feature_level,
    metrics::HeartbeatReplies,
    raft::{
        AddressBook, AppliedState, LeaderId, RaftVote, Responder, StateMachine, TypeConfig,
        vote_to_pb,
    },
    read_index::ReadRounds,
};

mod membership;
mod replay;
mod startup;
mod watchers;

/// This node's Raft instance. Clones share it.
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
    heartbeats: HeartbeatReplies,
    read_rounds: Arc<ReadRounds>,
    addresses: AddressBook,
    role: watch::Sender<Role>,
    /// What the log and the stored state contained at startup. openraft publishes no metrics until
    /// it runs.
    recovered: RecoveredState,
    started: AtomicBool,
    /// See [`Consensus::mark_state_diverged`].
    state_diverged: Arc<AtomicBool>,
    /// See [`Consensus::stop_streams_below`].
    stream_floor: Arc<AtomicU64>,
    /// See [`Consensus::is_verifying_snapshot`].
    verifications: Arc<AtomicUsize>,
}

/// The Raft state that was read from disk at startup, before the log was replayed.
struct RecoveredState {
    vote: Option<RaftVote>,
    last_log: Option<Position>,
    applied: Option<Position>,
    purged: Option<Position>,
    membership: Membership,
}

impl Consensus {
    /// Records that the member `id` has announced `address` (`host:port`). Raft uses it instead of
    /// the membership's address until a later membership changes that member's record. Returns
    /// whether the address in use has changed.
    pub fn on_address_announced(&self, id: NodeId, address: &str) -> bool {
        self.0.addresses.on_announced(id, address)
    }

    /// Returns the `host:port` that Raft uses for the member `id`, or `None` if there is no such
    /// member.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        self.0.addresses.address_of(id)
    }

    /// Returns this node's ID.
    pub fn me(&self) -> NodeId {
        self.0.me
    }

    pub fn settings(&self) -> &ConsensusSettings {
        &self.0.settings
    }

    /// Returns `None` before [`Self::run`]. A call to openraft would not be answered at that time.
    fn check_started(&self) -> Option<()> {
        self.0.started.load(Ordering::Acquire).then_some(())
    }

    /// Subscribes to this node's role.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.0.role.subscribe()
    }

    /// Subscribes to the index of the last applied entry, which is published after each round of
    /// entries. It is 0 both before the first entry and after entry 0, which carries no commands.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.published_index.subscribe()
    }

    /// Resolves when the cluster's feature level exceeds what this binary supports. The node then
    /// applies no more entries, and the caller must end the process.
    pub async fn wait_for_unsupported_level(&self) -> UnsupportedLevelError {
        feature_level::wait_for_unsupported(self.0.applied.unsupported_level.subscribe()).await
    }

    /// Returns the last entry in the log, which may not be synced yet.
    pub fn last_log(&self) -> Option<Position> {
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        last.map(Into::into).or(self.0.recovered.last_log)
    }

    /// Returns the highest index that this node knows to be committed, or 0 if there is none.
    pub fn committed(&self) -> u64 {
        let committed = self.0.raft.data_metrics().borrow_watched().local_committed;
        committed.map_or_else(|| *self.0.applied.published_index.borrow(), |id| id.index)
    }

    /// Returns an entry up to which the local log is synced. This is the last synced entry, unless
    /// the latest write was a vote or nothing has been written since startup.
    pub fn flushed(&self) -> Option<Position> {
        let flushed = self
            .0
            .raft
            .watch_log_progress()
            .get()
            .and_then(|point| point.last_log_id);
        // openraft may report no entry. Of the entries found at startup, only the applied ones are
        // safe from truncation.
        flushed.map(Into::into).or(self.0.recovered.applied)
    }

    /// Returns how far log writes have progressed, for detecting a stalled disk. Use
    /// [`Self::flushed`] to prove that an entry is durable.
    ///
    /// openraft reports only its latest completed write, and names no entry if that was a vote. A
    /// vote is written after all earlier entries, so this then returns the end of the log.
    pub fn write_progress(&self) -> Option<Position> {
        match self.0.raft.watch_log_progress().get() {
            Some(point) => point.last_log_id.map(Into::into).or(self.last_log()),
            // Nothing has been written since startup.
            None => self.0.recovered.last_log,
        }
    }

    /// Returns the time since this leader sent the latest message that a majority has acknowledged.
    /// This is zero if it is the only voter. Returns `None` if this node is not the leader or has
    /// no acknowledgement yet.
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

    /// Returns the latest heartbeat reply of `member`, which may be from an earlier term.
    pub fn last_heartbeat(&self, member: NodeId) -> Option<HeartbeatReply> {
        *self.0.heartbeats.lock().get(&member)?
    }

    /// Appends one entry if this node is the leader of `term` and a majority has acknowledged it
    /// within the leader lease. Consecutive calls append their entries in order.
    ///
    /// This waits only for space in openraft's queue, and fails only with
    /// [`ProposeError::Stopped`]. The returned [`Proposal`] resolves when this node has applied the
    /// entry, or reports any other failure.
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

    /// Confirms this node's leadership with a majority, and returns the index that a node must
    /// apply before it serves a linearizable read. `reader` is the node that asks, if it is
    /// another, with its [`Self::vote`] from after its reads began.
    ///
    /// A confirmation that exceeds [`ConsensusSettings::read_timeout`] fails with
    /// [`ReadError::NoMajority`].
    pub async fn read_index(&self, reader: Option<(NodeId, pb::Vote)>) -> Result<u64, ReadError> {
        self.check_started().ok_or(ReadError::Stopped)?;
        // A leader that has lost its majority fails at once, because a round would only time out.
        if self.quorum_ack_age() > Some(self.0.settings.election_max) {
            return Err(ReadError::NoMajority);
        }
        self.0.read_rounds.read_index(reader).await
    }

    /// Returns this node's vote, or `None` if Raft is not running. Unlike [`Self::role`], it is
    /// never out of date.
    pub async fn vote(&self) -> Option<pb::Vote> {
        self.check_started()?;
        let vote = self.0.raft.with_raft_state(|state| *state.vote_ref());
        vote.await.ok().map(vote_to_pb)
    }

    /// Tells the followers without delay that the entry at `index` is committed, because one of
    /// them will wait for it.
    pub fn announce_commit(&self, index: u64) {
        self.0.applied.needed_commits.raise(index, |_| true);
    }

    /// Waits until the entry at `index` has been applied, for at most `limit`.
    pub async fn wait_applied(&self, index: u64, limit: Duration) -> Result<(), Elapsed> {
        let mut applied = self.applied();
        if *applied.borrow() >= index {
            return Ok(());
        }
        let reached = timeout(limit, applied.wait_for(|applied| *applied >= index)).await;
        reached.map_err(|_| Elapsed)?.map(drop).map_err(|_| Elapsed)
    }

    /// Runs `read` on the state machine under its read lock. It must be short, because it blocks
    /// `apply`.
    pub fn with_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> R {
        read(&self.0.applied.machine.read())
    }

    /// Like [`Self::with_machine`], but returns `None` while the machine lacks its jobs, because a
    /// snapshot is being loaded.
    pub fn with_complete_machine<R>(&self, read: impl FnOnce(&Machine) -> R) -> Option<R> {
        let machine = self.0.applied.machine.read();
        (!self.0.applied.is_installing.load(Ordering::Relaxed)).then(|| read(&machine))
    }

    /// Like [`Self::with_machine`], but also passes the index of the last entry that the machine
    /// includes. That index can be ahead of [`Self::applied`], which advances only at the end of a
    /// round.
    pub fn with_machine_and_index<R>(&self, read: impl FnOnce(&Machine, u64) -> R) -> R {
        let machine = self.0.applied.machine.read();
        read(
            &machine,
            self.0.applied.machine_index.load(Ordering::Relaxed),
        )
    }

    /// Like [`Self::with_machine`], but runs `read` on the apply task, after the observer has
    /// processed the last entry. Any body that a reply to that entry needs has therefore been
    /// pinned already. Returns `None` if Raft is not running.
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

    /// Returns the latest membership in the log, which may not be committed yet.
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
            // openraft has not published a membership yet.
            None => self.0.recovered.membership.clone(),
        }
    }

    /// Requests a snapshot without waiting for it to be written.
    pub async fn trigger_snapshot(&self) {
        // This fails only if Raft has stopped, and then no snapshot is needed.
        let _ = self.0.raft.trigger().snapshot().await;
    }

    /// Requests that the log be purged up to the index `up_to`, but not beyond the latest snapshot.
    pub async fn purge(&self, up_to: u64) {
        let _ = self.0.raft.trigger().purge_log(up_to).await;
    }

    /// Ends the replication to each follower that lacks the entry at `index`, because openraft
    /// postpones a purge for as long as it streams such entries. The follower then gets a snapshot.
    /// The caller must have requested a purge up to at least `index`.
    pub fn stop_streams_below(&self, index: u64) {
        self.0.stream_floor.store(index, Ordering::Relaxed);
    }

    /// Whether this node is verifying a snapshot before sending it. The transfer makes almost no
    /// progress during the verification.
    pub fn is_verifying_snapshot(&self) -> bool {
        self.0.verifications.load(Ordering::Relaxed) > 0
    }

    /// Pauses, for the duration `time`, the appending of entries from the leader of `term`.
    pub fn pause_appends(&self, term: u64, time: Duration) {
        self.0.inbound.pause_appends(term, time);
    }

    /// Allows or forbids this node to campaign when its election timeout expires (design 14.4). A
    /// node whose state has diverged stays forbidden.
    pub fn allow_campaign(&self, allowed: bool) {
        let allowed = allowed && !self.0.state_diverged.load(Ordering::Relaxed);
        let config = self.0.raft.runtime_config();
        // Each call wakes openraft's task.
        if config.is_elect_enabled() != allowed {
            config.elect(allowed);
        }
    }

    /// Limits the bytes of entries that this node accepts from the leader until the next call. The
    /// request that uses up the quota is still accepted whole. `u64::MAX` means unlimited.
    ///
    /// With a quota of zero, the node still votes and answers heartbeats, but contributes to no
    /// commit. The other nodes continue if they form a majority (ADR 0009).
    pub fn set_append_quota(&self, bytes: u64) {
        self.0.inbound.set_append_quota(bytes);
    }

    /// Returns the reason why the most recently offered snapshot does not fit on this node's disk,
    /// or `None` if it fits or none was offered.
    pub fn snapshot_space_error(&self) -> Option<String> {
        self.0.inbound.snapshot_space_error()
    }

    /// Returns this node's progress in receiving a snapshot.
    pub fn snapshot_progress(&self) -> SnapshotProgress {
        self.0.inbound.snapshot_progress()
    }

    /// Records that this node's state machine is incorrect, although its log is intact (ADR 0005).
    /// The node no longer campaigns, accepts leadership or sends snapshots. It still votes and
    /// accepts entries.
    pub fn mark_state_diverged(&self) {
        self.0.state_diverged.store(true, Ordering::Relaxed);
        self.allow_campaign(false);
    }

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

    /// Sets the source of the clock readings in this node's replies to vote requests. Call this
    /// before [`Self::run`].
    pub fn set_clock_source(&self, clock: ClockSource) {
        self.0.clocks.set_source(clock);
    }

    /// Returns the clock readings from the replies to this node's vote and pre-vote requests for
    /// `term`.
    pub fn voter_clocks(&self, term: u64) -> Vec<VoterClock> {
        self.0.clocks.for_term(term)
    }

    /// Returns the receiving end of Raft's RPCs, which a transport other than gRPC can call
    /// directly.
    pub fn inbound(&self) -> RaftInbound {
        self.0.inbound.clone()
    }

    /// Returns the gRPC service that receives Raft messages.
    pub fn service(&self) -> RaftServer<RaftService> {
        RaftService::server(self.inbound())
    }

    /// Rejects further Raft messages, stops Raft, and waits until it has stopped.
    pub async fn shutdown(&self) {
        self.0.inbound.set_running(false);
        // An error means that Raft had already stopped.
        let _ = self.0.raft.shutdown().await;
        self.0.role.send_replace(Role::Stopped);
    }
}
