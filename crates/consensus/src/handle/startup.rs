//! The two steps of starting Raft: [`Consensus::build`] and [`Consensus::run`].

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use openraft::{
    Raft, RaftLogReader, StorageHelper,
    storage::{RaftLogStorage, RaftStateMachine},
};
use tokio::sync::watch;
use trellis_types::NodeId;

use super::{Consensus, Inner, RecoveredState, replay::replay, watchers};
use crate::{
    ApplyObserver, BuildError, ConsensusSettings, Membership, RaftInbound, Role, StateStore,
    Transport,
    clocks::ElectionClocks,
    committed::CommitGuard,
    feature_level,
    metrics::HeartbeatReplies,
    raft::{AddressBook, NetworkFactory, StateMachine, TypeConfig},
    read_index::ReadRounds,
};

impl Consensus {
    /// Loads the state and the log, and replays the committed entries that the stored state lacks.
    /// Raft's tasks do not run, and its messages are rejected, until [`Self::run`] is called.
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
        let recovered = recover(me, &mut log, &mut machine, &*state).await?;
        let committed = log
            .read_committed()
            .await
            .map_err(|error| storage_error(&error))?;
        let committed = committed.max(recovered.applied.map(Into::into));

        let applied = machine.applied();
        let clocks = Arc::new(ElectionClocks::default());
        let heartbeats = HeartbeatReplies::default();
        let addresses = AddressBook::default();
        // Members can announce new addresses before Raft runs, so the address book needs the
        // membership now. A new node has none yet.
        if let Ok(membership) = recovered.membership.to_stored() {
            addresses.set_membership(&membership);
        }
        let state_diverged = Arc::new(AtomicBool::new(false));
        let stream_floor = Arc::new(AtomicU64::new(0));
        let verifications = Arc::new(AtomicUsize::new(0));
        let network = NetworkFactory {
            me,
            settings,
            transport: transport.clone(),
            clocks: clocks.clone(),
            heartbeats: heartbeats.clone(),
            addresses: addresses.clone(),
            state_diverged: state_diverged.clone(),
            needed_commits: applied.needed_commits.clone(),
            stream_floor: stream_floor.clone(),
            verifications: verifications.clone(),
            committed_at_start: committed,
        };
        let raft = Raft::build(me, config, network, log, machine)
            .await
            .map_err(|error| storage_error(&error))?;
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
            settings,
        );
        let read_rounds = ReadRounds::new(me, settings, raft.clone(), transport, addresses.clone());
        Ok(Self(Arc::new(Inner {
            me,
            settings,
            raft,
            inbound,
            applied,
            store: state,
            clocks,
            heartbeats,
            read_rounds,
            addresses,
            role: watch::Sender::new(Role::Stopped),
            recovered,
            started: AtomicBool::new(false),
            state_diverged,
            stream_floor,
            verifications,
        })))
    }

    /// Starts Raft and begins to accept its messages. Later calls have no effect.
    pub fn run(&self) {
        if self.0.started.swap(true, Ordering::AcqRel) {
            return;
        }
        self.0.raft.run();
        self.0.inbound.set_running(true);
        tokio::spawn(watchers::watch_role(self.clone()));
        if self.0.store.needs_log_progress() {
            tokio::spawn(watchers::watch_log(
                self.0.raft.clone(),
                self.0.store.clone(),
            ));
        }
    }
}

/// Replays the log, and reads the vote, the log's bounds and the membership before openraft takes
/// ownership of the log and the state machine.
async fn recover(
    me: NodeId,
    log: &mut impl RaftLogStorage<TypeConfig>,
    machine: &mut StateMachine,
    store: &dyn StateStore,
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
    let (applied, _) = machine
        .applied_state()
        .await
        .map_err(|error| storage_error(&error))?;
    // The state can be ahead of the log if the node crashed after installing a snapshot and before
    // purging the log up to it.
    let last_log = state.last_log_id.max(applied);
    // Entries that were found at startup are durable, so the store may write the state up to the
    // last one.
    if let Some(last) = last_log {
        store.log_flushed(last.index);
    }

    let committed = log
        .read_committed()
        .await
        .map_err(|error| storage_error(&error))?;
    // The replay blocks forever at an entry that raises the feature level beyond what this binary
    // supports. Detect that case concurrently, and return an error.
    let unsupported_level = machine.applied().unsupported_level.subscribe();
    tokio::select! {
        replayed = replay(log, machine, committed) => replayed.map_err(|error| storage_error(&error))?,
        level_error = feature_level::wait_for_unsupported(unsupported_level) => return Err(level_error.into()),
    }

    // `get_membership` loads all unapplied log entries. Calling it after the replay keeps their
    // number small.
    let membership = StorageHelper::new(log, machine)
        .with_id(me)
        .get_membership()
        .await
        .map_err(|error| storage_error(&error))?;
    Ok(RecoveredState {
        vote,
        last_log: last_log.map(Into::into),
        applied: applied.map(Into::into),
        purged: state.last_purged_log_id.map(Into::into),
        membership: Membership::from(&**membership.effective()),
    })
}
