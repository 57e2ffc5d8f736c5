//! Opens a data directory: locks it, recovers the log and the state, and checks that they match.

use std::io;
use std::path::Path;
use std::sync::Arc;

use trellis_rpc::ClusterId;

use crate::data_dir::{self, DirLock};
use crate::failure::FailureLatch;
use crate::free_space::free_space;
use crate::identity::{IdentityStore, StoredIdentity};
use crate::log::{LogEngine, LogStore, SegmentLog};
use crate::owner::check_owner;
use crate::permissions;
use crate::quarantine;
use crate::state::{CurrentFile, RocksStateStore};
use crate::watermarks::Watermarks;
use crate::{OpenError, Quarantine, QuarantineKind, StoreOptions};

/// The entry point for opening a node's data directory.
pub struct Store;

/// The parts of an open data directory.
pub struct OpenStore {
    /// The node's identity at the time of opening.
    pub identity: StoredIdentity,
    pub log: LogStore,
    /// The state machine's copy in RocksDB.
    pub state: Arc<RocksStateStore>,
    /// Reads and updates the current identity.
    pub identity_store: IdentityStore,
    /// The reason, if the directory is quarantined but may still be opened. Its state must not be
    /// trusted then.
    pub quarantine_reason: Option<String>,
    /// Keeps other processes out of the directory. As the last field, it is dropped last.
    pub lock: StoreLock,
}

/// Holds the data directory's lock until it is dropped.
pub struct StoreLock {
    _lock: DirLock,
}

impl Store {
    /// Opens the data directory `dir`, creating it if necessary. A pending rebuild is completed
    /// first.
    ///
    /// This reads and verifies the whole log, which blocks for about a second per GiB.
    ///
    /// # Errors
    ///
    /// Among others, the directory may be in use, have an unsupported format, or be quarantined. If
    /// the log or the state turns out to be damaged, this call quarantines the directory.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<OpenStore, OpenError> {
        if let Ok(Some(quarantine)) = Quarantine::read(dir)
            && quarantine.kind == QuarantineKind::Ahead
        {
            check_owner(dir)?;
            return Err(OpenError::Quarantined {
                dir: dir.to_owned(),
                reason: quarantine.advice(),
            });
        }
        Self::open_with(dir, options, |engine| engine)
    }

    /// Like [`Store::open`], but passes the log engine through `wrap`, which tests use to inject
    /// faults. It also opens a node that is [`QuarantineKind::Ahead`], which must not participate
    /// in its cluster.
    pub(crate) fn open_with(
        dir: &Path,
        options: StoreOptions,
        wrap: impl FnOnce(Arc<dyn LogEngine>) -> Arc<dyn LogEngine>,
    ) -> Result<OpenStore, OpenError> {
        let lock = data_dir::create_and_lock(dir)?;
        permissions::make_private(dir);
        let quarantine_reason = check_quarantine(dir)?;
        let result = Self::open_locked(dir, options, wrap, lock, quarantine_reason);
        if let Err(OpenError::LogDamaged { detail: reason, .. }) = &result {
            quarantine_as_damaged(dir, format!("the raft log is damaged: {reason}"));
        }
        if let Err(OpenError::StateDamaged { detail: reason, .. }) = &result {
            quarantine_as_damaged(dir, format!("the state is damaged: {reason}"));
        }
        result
    }

    pub(crate) fn open_locked(
        dir: &Path,
        options: StoreOptions,
        wrap: impl FnOnce(Arc<dyn LogEngine>) -> Arc<dyn LogEngine>,
        lock: DirLock,
        quarantine_reason: Option<String>,
    ) -> Result<OpenStore, OpenError> {
        let format = data_dir::open_format(dir)?;
        let options = match free_space(dir) {
            Ok(space) => options.scaled_to_volume(space.total),
            Err(_) => options,
        };
        let failure = FailureLatch::new(&options, Some(dir.to_owned()));
        let watermarks = Arc::new(Watermarks::new());

        let log_error = |error| to_open_error(dir, "cannot open the log in", error, StorePart::Log);
        let engine = SegmentLog::open(&dir.join("log"), &options.log).map_err(log_error)?;
        let is_new = IdentityStore::is_new(&engine).map_err(log_error)?;
        if is_new && dir.join("state/CURRENT").exists() {
            // The state is created after the identity is written to the log. A state without an
            // identity therefore means that the log was lost, and with it the node's votes.
            return Err(OpenError::LogDamaged {
                dir: dir.to_owned(),
                detail: "it is empty although a state exists".to_owned(),
            });
        }
        // After a rollback, the checkpoint misses the clock steps since then, which would count as
        // downtime.
        if !IdentityStore::maintains_clock_file(&engine).map_err(log_error)? {
            crate::clock_file::remove(dir).map_err(log_error)?;
        }
        let engine = wrap(Arc::new(engine));
        let log = LogStore::open(
            engine.clone(),
            options.log,
            failure.clone(),
            watermarks.clone(),
        )
        .map_err(log_error)?;
        let identity_store =
            IdentityStore::open(dir, engine, log.clone(), failure.clone(), log_error)?;

        let state_error =
            |error| to_open_error(dir, "cannot open the state in", error, StorePart::State);
        let state_dir = dir.join("state");
        let state = RocksStateStore::open(
            &state_dir,
            &dir.join("snapshots"),
            log.purged_index(),
            format,
            options.state,
            failure,
            watermarks,
        )
        .map_err(state_error)?;
        let current = CurrentFile::read(&state_dir).map_err(state_error)?;
        check_log_matches_state(
            log.purged_index(),
            log.last_index(),
            state.durable_index(),
            current,
        )
        .map_err(|detail| OpenError::LogDamaged {
            dir: dir.to_owned(),
            detail,
        })?;

        Ok(OpenStore {
            identity: identity_store.get(),
            log,
            state: Arc::new(state),
            identity_store,
            quarantine_reason,
            lock: StoreLock { _lock: lock },
        })
    }
}

/// Fails if a quarantine forbids opening the directory, and returns the reason of one that allows
/// it. Completes a pending rebuild.
pub(crate) fn check_quarantine(dir: &Path) -> Result<Option<String>, OpenError> {
    let io_error = |source| OpenError::Io {
        action: "cannot read the quarantine file in",
        dir: dir.to_owned(),
        source,
    };
    let Some(quarantine) = Quarantine::read(dir).map_err(io_error)? else {
        return Ok(None);
    };
    match quarantine.kind {
        QuarantineKind::Damaged => Err(OpenError::Quarantined {
            dir: dir.to_owned(),
            reason: quarantine.advice(),
        }),
        QuarantineKind::Diverged | QuarantineKind::Ahead => Ok(Some(quarantine.reason)),
        QuarantineKind::Rebuilding(_) => {
            let evidence = quarantine::finish_rebuild(dir, &quarantine).map_err(io_error)?;
            tracing::warn!(
                evidence = %evidence.display(),
                "rebuilding this node: its data was moved aside, and it starts as a new node"
            );
            Ok(None)
        }
    }
}

/// Quarantines the directory, so that a restart does not use the damaged data.
fn quarantine_as_damaged(dir: &Path, reason: String) {
    if let Err(error) = Quarantine::damaged(reason).write(dir) {
        // The next start will detect the damage again.
        tracing::error!(%error, "cannot record the quarantine");
    }
}

/// Identifies the part of the store to which an error refers.
pub(crate) enum StorePart {
    Log,
    State,
}

pub(crate) fn to_open_error(
    dir: &Path,
    action: &'static str,
    error: io::Error,
    part: StorePart,
) -> OpenError {
    let dir = dir.to_owned();
    if error.kind() != io::ErrorKind::InvalidData {
        return OpenError::Io {
            action,
            dir,
            source: error,
        };
    }
    let detail = error.to_string();
    match part {
        StorePart::Log => OpenError::LogDamaged { dir, detail },
        StorePart::State => OpenError::StateDamaged { dir, detail },
    }
}

/// Checks that the state's applied index lies between the log's purge point and its last entry.
/// Otherwise the node has lost data that it acknowledged, and must not vote (faults 33 and 37).
///
/// An installed snapshot is the exception: it may be ahead of the log, which is purged only
/// afterwards.
pub(crate) fn check_log_matches_state(
    purged: Option<u64>,
    last: Option<u64>,
    applied: Option<u64>,
    current: Option<CurrentFile>,
) -> Result<(), String> {
    let installed = current.and_then(|current| current.installed_index);
    if applied > last.max(installed) {
        return Err(format!(
            "it ends with entry {}, but the state has applied entry {}",
            format_index(last),
            format_index(applied)
        ));
    }
    if purged > applied {
        return Err(format!(
            "it begins after entry {}, but the state has applied only entry {}",
            format_index(purged),
            format_index(applied)
        ));
    }
    Ok(())
}

fn format_index(index: Option<u64>) -> String {
    index.map_or("none".to_owned(), |index| index.to_string())
}

/// Binds the node in a copied data directory to `cluster`, keeping all its data. The directory must
/// not be in use.
///
/// If this is done to the copies of all members, they form a separate cluster that can run
/// alongside the original.
pub fn bind_copy(dir: &Path, cluster: ClusterId) -> Result<(), OpenError> {
    if !dir.join("log").exists() {
        return Err(data_dir::no_node(dir));
    }
    let store = Store::open(dir, StoreOptions::default())?;
    store
        .identity_store
        .rebind(cluster)
        .map_err(|source| OpenError::Io {
            action: "cannot bind the node in",
            dir: dir.to_owned(),
            source,
        })
}
