//! What one node has left, and how it goes on alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trellis_consensus::raft::Entry;
use trellis_consensus::{LoadedState, Member, Membership, Payload, Position, StateStore as _};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Machine, Setting};
use trellis_rpc::{ClusterId, codec::encode_leader_command};

use crate::data_dir::sync_dir;
use crate::id_gap::id_gap;
use crate::log::{LogEngine, forced_commit_ops};
use crate::{
    OpenError, OpenStore, Quarantine, Store, StoreOptions, StoredIdentity, codec, is_being_rebuilt,
};

/// Bytes of log that are read at once.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// A node that does not run, with all that it has: its state, and the whole log applied to it, whatever
/// of that it knew to be committed. Keeps its data folder locked.
pub struct OfflineReplica {
    dir: PathBuf,
    store: OpenStore,
    engine: Arc<dyn LogEngine>,
    loaded: LoadedState,
    last_position: Position,
}

impl OfflineReplica {
    /// Reads the node in the data folder `dir`. What it says does not change.
    ///
    /// # Errors
    ///
    /// [`OpenError`]: there is no node that was ever part of a cluster, it runs, or is damaged.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Self, OpenError> {
        let no_node = || OpenError::NoNode {
            dir: dir.to_owned(),
        };
        // Opened, these would become a new node.
        if !dir.join("FORMAT").exists() || !dir.join("log").exists() || is_being_rebuilt(dir) {
            return Err(no_node());
        }
        let io_error = |source| OpenError::Io {
            action: "cannot read the log in",
            dir: dir.to_owned(),
            source,
        };
        let mut engine = None;
        let store = Store::open_with(dir, options, |inner| {
            engine = Some(inner.clone());
            inner
        })?;
        let engine = engine.ok_or_else(no_node)?;
        let mut loaded = store.state.load().map_err(io_error)?;
        replay(engine.as_ref(), &mut loaded).map_err(io_error)?;
        let last_position = loaded.applied.ok_or_else(no_node)?;
        Ok(Self {
            dir: dir.to_owned(),
            store,
            engine,
            loaded,
            last_position,
        })
    }

    /// Who it is.
    pub fn identity(&self) -> &StoredIdentity {
        &self.store.identity
    }

    /// The last entry of its log.
    pub fn last_position(&self) -> Position {
        self.last_position
    }

    /// The newest membership that it has.
    pub fn membership(&self) -> &Membership {
        &self.loaded.membership
    }

    /// What it has of the state.
    pub fn machine(&self) -> &Machine {
        &self.loaded.machine
    }

    /// Why its state must not be relied upon, if a note in the folder says so.
    pub fn quarantine_reason(&self) -> Option<&str> {
        self.store.quarantine_reason.as_deref()
    }

    /// Whether it is quarantined because it has committed entries that its cluster has lost.
    pub fn is_ahead(&self) -> bool {
        Quarantine::is_ahead(&self.dir)
    }

    /// Makes it the only member of a new cluster, which has all that this node has, and assigns no ID that the old
    /// cluster may have assigned. As after a restore, it has the feature level of this release. One write: a process
    /// that ends before it has changed nothing, and one that ends after it leaves [`Self::finish_recovery`] to do.
    ///
    /// # Errors
    ///
    /// What the disk said. It may have happened then.
    pub fn force_new_cluster(self) -> io::Result<ClusterId> {
        let node_id = self.store.identity.node;
        let current_member = self.loaded.membership.members.get(&node_id);
        let member = current_member.cloned().unwrap_or_else(|| Member {
            id: node_id,
            name: self.store.identity.name.clone(),
            address: String::new(),
        });
        let term = self.last_position.term.max(self.store.log.vote_term()) + 1;
        let position = Position {
            term,
            leader: node_id,
            index: self.last_position.index + 1,
        };
        let membership = Membership {
            position: Some(position),
            voters: vec![BTreeSet::from([node_id])],
            members: BTreeMap::from([(node_id, member)]),
        };
        let entry = Entry::from_membership(position, &membership).map_err(codec::invalid_data)?;
        // Nodes that join later may replay the log, so the change has to be an entry.
        let last_position = Position {
            index: position.index + 1,
            ..position
        };
        let commands = [
            LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL)),
            LeaderCommand::SkipIds(id_gap(self.machine())),
        ];
        let payload = Payload {
            timestamp: self.machine().now(),
            batches: Vec::new(),
            leader_commands: commands.iter().map(encode_leader_command).collect(),
        };
        let cluster = ClusterId(rand::random_range(1..=u128::MAX));
        let identity = StoredIdentity {
            cluster: Some(cluster),
            replaced_cluster: self.store.identity.cluster,
            admits_initial_members: true,
            ..self.store.identity.clone()
        };
        let frames =
            [entry, Entry::from_payload(last_position, payload)].map(|entry| entry.to_bytes());
        let mut ops = vec![identity.to_log_op()];
        ops.extend(forced_commit_ops(last_position, &frames));
        self.engine.write(&ops)?;
        self.end_quarantine()?;
        Ok(cluster)
    }

    /// Completes a [`Self::go_on_alone`] whose process ended after the write. Does nothing once the node has run.
    ///
    /// # Errors
    ///
    /// What the disk said.
    pub fn finish_recovery(&self) -> io::Result<()> {
        let membership = self.membership();
        let is_last_write = membership.position.is_some_and(|position| {
            (position.term, position.index + 1)
                == (self.last_position.term, self.last_position.index)
        });
        match is_last_write && membership.members.len() == 1 {
            true => self.end_quarantine(),
            false => Ok(()),
        }
    }

    fn end_quarantine(&self) -> io::Result<()> {
        if self.store.quarantine_reason.is_some() {
            fs::remove_file(self.dir.join(Quarantine::FILE_NAME))?;
            sync_dir(&self.dir)?;
        }
        Ok(())
    }
}

/// Applies what the log has and the state has not.
fn replay(engine: &dyn LogEngine, loaded: &mut LoadedState) -> io::Result<()> {
    loop {
        let next = loaded.applied.map_or(0, |applied| applied.index + 1);
        let frames = engine.read(next..u64::MAX, CHUNK_BYTES)?;
        if frames.is_empty() {
            return Ok(());
        }
        for (_, frame) in frames {
            loaded.replay(codec::decode_entry(frame)?)?;
        }
    }
}
