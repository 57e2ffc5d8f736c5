//! Forces a new single-node cluster from one surviving node, after the majority is lost
//! (`trellis recover`, ADR 0011).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use trellis_consensus::raft::Entry;
use trellis_consensus::{LoadedState, Member, Membership, Payload, Position};
use trellis_queue::{FEATURE_LEVEL, LeaderCommand, Machine, ReplacedCluster, Setting};
use trellis_rpc::{ClusterId, codec::encode_leader_command, pb::ClockCheckpoint};

use crate::data_dir::{self, DirLock, no_node, sync_dir};
use crate::id_gap::id_gap;
use crate::inspect::{check_log, open_log, read_state};
use crate::log::{LogEngine, forced_commit_ops};
use crate::member_list::write_only_member;
use crate::permissions::make_private;
use crate::store::{StorePart, check_quarantine, to_open_error};
use crate::{
    IdentityStore, OpenError, OpenStore, Quarantine, Store, StoreOptions, StoredIdentity, codec,
    is_being_rebuilt,
};

/// The size of the entries that each read returns during replay.
const CHUNK_BYTES: usize = 4 * 1024 * 1024;

/// A stopped node, with its whole log applied to its state in memory, including entries that it did
/// not know to be committed. It keeps the data directory locked.
pub struct OfflineReplica {
    dir: PathBuf,
    options: StoreOptions,
    lock: Option<DirLock>,
    identity: StoredIdentity,
    quarantine_reason: Option<String>,
    checkpoint: Option<ClockCheckpoint>,
    loaded: LoadedState,
    last_position: Position,
}

impl OfflineReplica {
    /// Loads the node in the data directory `dir`, without changing any file.
    ///
    /// # Errors
    ///
    /// The directory is in use, is damaged, or contains no node that has been part of a cluster.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Self, OpenError> {
        if !dir.join("FORMAT").exists() || !dir.join("log").exists() {
            return Err(no_node(dir));
        }
        let lock = data_dir::lock_existing(dir)?;
        if is_being_rebuilt(dir) {
            return Err(no_node(dir));
        }
        let quarantine_reason = check_quarantine(dir)?;
        let format = fs::read(dir.join("FORMAT")).map_err(|source| OpenError::Io {
            action: "cannot read FORMAT in the data directory",
            dir: dir.to_owned(),
            source,
        })?;
        data_dir::check_format(dir, &String::from_utf8_lossy(&format))?;

        let log_error = |error| to_open_error(dir, "cannot read the log in", error, StorePart::Log);
        let log = open_log(dir, &options).map_err(log_error)?;
        let (mut loaded, current) = read_state(dir).map_err(|error| {
            to_open_error(dir, "cannot read the state in", error, StorePart::State)
        })?;
        let applied = loaded.applied.map(|position| position.index);
        let identity = check_log(&log, &options, applied, current).map_err(log_error)?;
        // The entries are intact, so a failure here is not damage.
        replay(&log, &mut loaded).map_err(|source| OpenError::Io {
            action: "cannot read the log in",
            dir: dir.to_owned(),
            source,
        })?;
        let checkpoint = if IdentityStore::maintains_clock_file(&log).map_err(log_error)? {
            crate::clock_file::read_clock_checkpoint(dir)
        } else {
            None
        };
        Ok(Self {
            dir: dir.to_owned(),
            options,
            lock,
            identity: identity.ok_or_else(|| no_node(dir))?,
            quarantine_reason,
            checkpoint,
            last_position: loaded.applied.ok_or_else(|| no_node(dir))?,
            loaded,
        })
    }

    /// Opens the directory for writing, without releasing its lock in between.
    fn open_store(&mut self) -> Result<OpenStore, OpenError> {
        let lock = match self.lock.take() {
            Some(lock) => lock,
            None => data_dir::lock(&self.dir)?,
        };
        make_private(&self.dir);
        let reason = self.quarantine_reason.clone();
        Store::open_locked(
            &self.dir,
            self.options.clone(),
            |engine| engine,
            lock,
            reason,
        )
    }

    pub fn identity(&self) -> &StoredIdentity {
        &self.identity
    }

    /// Returns the position of the last entry in the log.
    pub fn last_position(&self) -> Position {
        self.last_position
    }

    /// Returns when the last entry was written, in milliseconds since 1970. Without a clock
    /// checkpoint, this is the entry's cluster time, which may differ from the calendar.
    pub fn last_written_ms(&self) -> u64 {
        let checkpoint = self.checkpoint.unwrap_or_default();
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
        self.quarantine_reason.as_deref()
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
    pub fn force_new_cluster(mut self) -> io::Result<ClusterId> {
        let store = self.open_store().map_err(|error| match error {
            OpenError::Io { source, .. } => source,
            other => io::Error::other(other),
        })?;
        let node_id = self.identity.node;
        let current_member = self.loaded.membership.members.get(&node_id);
        let member = current_member.cloned().unwrap_or_else(|| Member {
            id: node_id,
            name: self.identity.name.clone(),
            address: String::new(),
        });
        // This comes first, so that a rebuild is refused even after an interrupted recovery.
        write_only_member(&self.dir, &member.name, &member.address)?;
        let term = self.last_position.term.max(store.log.vote_term()) + 1;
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
        let replaced = self.identity.cluster.map(|cluster| {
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
        // A recovered node may be recovered again before the others have returned.
        let others = self.loaded.membership.members.values();
        let mut former_members = self.identity.former_members.clone();
        former_members.extend(others.filter(|member| member.id != node_id).cloned());
        let identity = StoredIdentity {
            cluster: Some(cluster),
            replaced_cluster: self.identity.cluster,
            admits_initial_members: true,
            former_members,
            unbound_from: None,
            has_run_without_peers: false,
            ..self.identity.clone()
        };
        let frames =
            [entry, Entry::from_payload(last_position, payload)].map(|entry| entry.to_bytes());
        let mut ops = vec![identity.to_log_op()];
        ops.extend(forced_commit_ops(last_position, &frames));
        // This node may have been down during a clock step, and no majority is left to outvote it.
        crate::clock_file::remove(&self.dir)?;
        store.log.engine().write(&ops)?;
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
        if self.quarantine_reason.is_some() {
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
