//! Streams backups of a running node to the admin port and to other shards.
//!
//! A backup captures the state between two log entries. A low-priority thread then writes it to a
//! bounded channel while the node keeps serving. A node runs one backup at a time, and beside it
//! one copy of some tubes for a move.

use std::{
    fs,
    future::Future,
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use tokio::sync::{Semaphore, mpsc};
use tracing::{info, warn};
use trellis_http::{BackupChunks, Backups};
use trellis_node::{Node, cluster::AdminError};
use trellis_rpc::{ClusterId, pb::BackupRequest};
use trellis_store::{BackupMetadata, RocksStateStore};
use trellis_types::NodeId;

/// The capacity of the channel to the client. A chunk is one compressed block of the backup, which
/// holds about 1 MiB of rows and bodies, or more if its last body is large.
const BUFFERED_CHUNKS_MAX: usize = 8;

/// The nice increment of the backup thread, which gives priority to the threads that serve clients.
const NICE_INCREMENT: i32 = 10;

/// The file in the data directory with the time of the last backup. Its name starts with a dot,
/// because earlier releases refuse a new data directory that contains an unknown file, unless it is
/// hidden.
const TIME_FILE: &str = ".last-backup";

/// Creates backups of this node, and records when a client last saved one.
#[derive(Clone)]
pub(crate) struct BackupSource {
    node: Arc<OnceLock<(Node, Arc<RocksStateStore>)>>,
    /// Has one permit, so that only one backup runs at a time.
    permits: Arc<Semaphore>,
    /// The same for copies of some tubes. Their producers are stopped, and so must not wait for a
    /// backup.
    copy_permits: Arc<Semaphore>,
    /// The Unix time in seconds at which a client last saved a backup, or 0 if none has.
    last_saved: Arc<AtomicU64>,
    time_file: PathBuf,
}

impl BackupSource {
    /// Reads the time of the last backup from `data_dir`. Backups are refused until
    /// [`Self::attach`] is called.
    pub(super) fn new(data_dir: &Path) -> Self {
        let time_file = data_dir.join(TIME_FILE);
        let last_saved = fs::read_to_string(&time_file)
            .ok()
            .and_then(|text| text.trim().parse().ok());
        Self {
            node: Arc::default(),
            permits: Arc::new(Semaphore::new(1)),
            copy_permits: Arc::new(Semaphore::new(1)),
            last_saved: Arc::new(AtomicU64::new(last_saved.unwrap_or_default())),
            time_file,
        }
    }

    /// Enables backups, once the node has started.
    pub(super) fn attach(&self, node: Node, state: Arc<RocksStateStore>) {
        node.groups().set_backups(Arc::new(self.clone()));
        // Startup calls this only once, so the slot is empty.
        let _ = self.node.set((node, state));
    }

    /// Returns the Unix time at which a client last saved a backup of this node, or 0 if none has.
    pub(crate) fn last_saved_seconds(&self) -> u64 {
        self.last_saved.load(Ordering::Relaxed)
    }

    /// Starts a backup and returns its chunks. Unless a stale one is allowed, the node first
    /// applies all acknowledged writes.
    async fn start_backup(&self, request: BackupRequest) -> Result<BackupChunks, AdminError> {
        let Some((node, state)) = self.node.get().cloned() else {
            return Err(AdminError::retryable("this node is starting"));
        };
        let only_tubes = Some(request.tubes).filter(|pattern| !pattern.is_empty());
        let permits = match only_tubes {
            Some(_) => &self.copy_permits,
            None => &self.permits,
        };
        let permit = Arc::clone(permits).try_acquire_owned();
        let permit =
            permit.map_err(|_| AdminError::retryable("this node is already writing a backup"))?;
        let status = node.cluster().status();
        if let Some(reason) = status.quarantined {
            return Err(AdminError::retryable(format!(
                "this node is quarantined ({reason}): use another node"
            )));
        }
        if !request.stale {
            node.data_plane().catch_up().await.map_err(|_| {
                let reason = "no majority is reachable, so this node may not have the latest jobs; pass `--stale` to save \
                     its state anyway";
                AdminError::retryable(reason)
            })?;
        }
        let cluster = status.cluster.as_deref().and_then(ClusterId::parse);
        let metadata = BackupMetadata {
            cluster: cluster.unwrap_or(ClusterId::NONE),
            node: parse_node_id(&status.node),
            name: status.name.clone(),
            version: status.version,
            cluster_time: node.data_plane().cluster_time(),
            wall_ms: node.data_plane().wall_ms(),
            only_tubes,
        };
        let store = Arc::clone(&state);
        let begin = move |machine: &_| store.begin_backup(machine);
        let backup = node.cluster().between_entries(begin).await?;
        let backup = backup.map_err(|error| AdminError::retryable(error.to_string()))?;

        let (sender, chunks) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let name = status.name;
        let check_disk_space = move || {
            if node.cluster().status().short_of_disk.contains(&name) {
                Err("it is low on disk space, and a running backup retains deleted jobs".to_owned())
            } else {
                Ok(())
            }
        };
        let write = move || {
            // The backup proceeds even if the priority cannot be lowered.
            let _ = rustix::process::nice(NICE_INCREMENT);
            let mut send_chunk = |chunk| {
                let sent = sender.blocking_send(chunk);
                sent.map_err(|_| io::Error::other("the client disconnected"))
            };
            match state.write_backup(&backup, &metadata, &check_disk_space, &mut send_chunk) {
                Ok(()) => info!("backup sent"),
                Err(error) => warn!(%error, "backup aborted"),
            }
            drop(permit);
        };
        let thread = thread::Builder::new().name("backup".to_owned());
        let started = thread.spawn(write);
        started.map_err(|error| AdminError::retryable(error.to_string()))?;
        Ok(chunks)
    }
}

/// Parses a node ID of 16 hexadecimal digits. Invalid text yields the ID 0.
fn parse_node_id(hex: &str) -> NodeId {
    NodeId(u64::from_str_radix(hex, 16).unwrap_or_default())
}

impl Backups for BackupSource {
    fn start(
        &self,
        request: BackupRequest,
    ) -> Pin<Box<dyn Future<Output = Result<BackupChunks, AdminError>> + Send>> {
        let source = self.clone();
        Box::pin(async move { source.start_backup(request).await })
    }

    fn record_stored(&self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |since| since.as_secs());
        self.last_saved.store(now, Ordering::Relaxed);
        let file = self.time_file.clone();
        // Write in the background, because the caller also serves health probes, which a hanging
        // disk must not block.
        drop(tokio::task::spawn_blocking(move || {
            let temporary = file.with_extension("new");
            let saved = fs::write(&temporary, format!("{now}\n"))
                .and_then(|()| fs::rename(&temporary, &file));
            if let Err(error) = saved {
                warn!(%error, "cannot record the time of the backup");
            }
        }));
    }
}
