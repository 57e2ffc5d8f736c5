//! Forces a new single-node cluster from one surviving node, after the majority is lost
//! (`trellis recover`, ADR 0011).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use trellis_consensus::raft::Entry;
use trellis_consensus::{LoadedState, Member, Membership, Payload, Position, StateStore as _};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Machine, ReplacedCluster, Setting};
use trellis_rpc::{ClusterId, codec::encode_leader_command};

use crate::data_dir::sync_dir;
use crate::id_gap::id_gap;
use crate::log::{LogEngine, forced_commit_ops};
use crate::{
    OpenError, OpenStore, Quarantine, Store, StoreOptions, StoredIdentity, codec, is_being_rebuilt,
};

/// The size of the entries that each read returns during replay.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// A stopped node, with its whole log applied to its state in memory, including entries that it did
/// not know to be committed. It keeps the data directory locked.
pub struct OfflineReplica {
    dir: PathBuf,
    store: OpenStore,
    engine: Arc<dyn LogEngine>,
    loaded: LoadedState,
    last_position: Position,
}

impl OfflineReplica {
    /// Loads the node in the data directory `dir`, without changing its entries, vote or identity.
    ///
    /// # Errors
    ///
    /// The directory is in use, is damaged, or contains no node that has been part of a cluster.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Self, OpenError> {
        let no_node = || OpenError::NoNode {
            dir: dir.to_owned(),
        };
        // Opening such a directory would create a new node in it.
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

    pub fn identity(&self) -> &StoredIdentity {
        &self.store.identity
    }

    /// Returns the position of the last entry in the log.
    pub fn last_position(&self) -> Position {
        self.last_position
    }

    /// Returns when the last entry was written, in milliseconds since 1970. Without a clock
    /// checkpoint, this is the entry's cluster time, which may differ from the calendar.
    pub fn last_written_ms(&self) -> u64 {
        let checkpoint = crate::clock_file::read_clock_checkpoint(&self.dir).unwrap_or_default();
        let timestamp = self.loaded.machine.now();
        timestamp
            .after_ms(checkpoint.wall_ms)
            .before_ms(checkpoint.cluster_time)
            .0
    }

    /// Returns the latest membership in the log or the state, whether committed or not.
    pub fn membership(&self) -> &Membership {
        &self.loaded.membership
    }

    /// Returns the state machine after the whole log was applied.
    pub fn machine(&self) -> &Machine {
        &self.loaded.machine
    }

    /// Returns the reason if the directory is quarantined, in which case its state may be wrong.
    pub fn quarantine_reason(&self) -> Option<&str> {
        self.store.quarantine_reason.as_deref()
    }

    /// Whether the node is quarantined because it has committed entries that its cluster has lost.
    pub fn is_ahead(&self) -> bool {
        Quarantine::is_ahead(&self.dir)
    }

    /// Makes this node the only member of a new cluster, and returns that cluster's ID.
    ///
    /// The new cluster commits all of the node's entries, and skips the job IDs that the old
    /// cluster may have assigned. As after a restore, it has the feature level of this release.
    ///
    /// The change is one atomic write to the log, after which the quarantine is lifted. If the
    /// process ends between the two, [`Self::finish_recovery`] completes the recovery.
    ///
    /// # Errors
    ///
    /// An I/O error, after which the change may or may not have taken effect.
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
        // Nodes that join later may replay the log, so the new level and the ID gap have to be an
        // entry.
        let last_position = Position {
            index: position.index + 1,
            ..position
        };
        let commands = [
            LeaderCommand::Set(Setting::FeatureLevel(FEATURE_LEVEL)),
            LeaderCommand::SkipIds(id_gap(self.machine())),
        ];
        let replaced = self.store.identity.cluster.map(|cluster| {
            LeaderCommand::RecordReplaced(ReplacedCluster {
                group: self.machine().group(),
                cluster_id: cluster.halves(),
            })
        });
        let payload = Payload {
            timestamp: self.machine().now(),
            batches: Vec::new(),
            leader_commands: commands
                .iter()
                .chain(&replaced)
                .map(encode_leader_command)
                .collect(),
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
        // This node may have been down during a clock step, and no majority is left to outvote it.
        crate::clock_file::remove(&self.dir)?;
        self.engine.write(&ops)?;
        self.end_quarantine()?;
        Ok(cluster)
    }

    /// Lifts the quarantine if the log still ends with the write of [`Self::force_new_cluster`].
    /// Does nothing once the node has run.
    pub fn finish_recovery(&self) -> io::Result<()> {
        let membership = self.membership();
        let is_last_write = membership.position.is_some_and(|position| {
            (position.term, position.index + 1)
                == (self.last_position.term, self.last_position.index)
        });
        if is_last_write && membership.members.len() == 1 {
            self.end_quarantine()
        } else {
            Ok(())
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

/// Applies all log entries after the state's applied index.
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
