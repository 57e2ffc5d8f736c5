//! Backups of this node, read from its state while it serves.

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
use trellis_node::{Node, membership::Refused};
use trellis_rpc::ClusterId;
use trellis_store::{BackupOrigin, StateMirror};
use trellis_types::NodeId;

/// Pieces that wait for a slow reader: a few MiB each at most, usually much less.
const PIECES_WAITING: usize = 8;

/// How far the thread that reads the state stands back behind those who answer clients.
const NICE: i32 = 10;

/// The file in the data directory with the time of the last backup. It is hidden, because earlier releases refuse a new
/// directory with other unknown files.
const TIME_FILE: &str = ".last-backup";

/// The node that is read from, and when that last came to something.
#[derive(Clone)]
pub(crate) struct BackupSource {
    node: Arc<OnceLock<(Node, Arc<StateMirror>)>>,
    one: Arc<Semaphore>,
    /// In seconds since 1970; 0 if no backup was kept.
    kept: Arc<AtomicU64>,
    time_file: PathBuf,
}

impl BackupSource {
    /// Without a node at first.
    pub(super) fn new(data_dir: &Path) -> Self {
        let time_file = data_dir.join(TIME_FILE);
        let kept = fs::read_to_string(&time_file)
            .ok()
            .and_then(|text| text.trim().parse().ok());
        Self {
            node: Arc::default(),
            one: Arc::new(Semaphore::new(1)),
            kept: Arc::new(AtomicU64::new(kept.unwrap_or_default())),
            time_file,
        }
    }

    /// The node is there.
    pub(super) fn set(&self, node: Node, state: Arc<StateMirror>) {
        // Set once, at the start.
        let _ = self.node.set((node, state));
    }

    /// When a backup was last kept, in seconds since 1970; 0 if none was.
    pub(crate) fn last_kept(&self) -> u64 {
        self.kept.load(Ordering::Relaxed)
    }

    async fn read(&self, stale: bool) -> Result<BackupChunks, Refused> {
        let later = |why: String| Refused { why, again: true };
        let Some((node, state)) = self.node.get().cloned() else {
            return Err(later("this node is starting".to_owned()));
        };
        let one = Arc::clone(&self.one).try_acquire_owned();
        let one = one.map_err(|_| later("this node is already writing a backup".to_owned()))?;
        let status = node.members().status();
        if let Some(why) = status.quarantined {
            return Err(later(format!(
                "this node is quarantined ({why}): use another node"
            )));
        }
        if !stale {
            node.core().catch_up().await.map_err(|_| {
                let why = "no majority is reachable, so this node may not have the latest jobs; pass `--stale` to save \
                     its state anyway";
                later(why.to_owned())
            })?;
        }
        let cluster = status.cluster.as_deref().and_then(ClusterId::parse);
        let origin = BackupOrigin {
            cluster: cluster.unwrap_or(ClusterId::NONE),
            node: node_id(&status.node),
            name: status.name.clone(),
            version: status.version,
        };
        let mirror = Arc::clone(&state);
        let freeze = move |machine: &_| mirror.freeze(machine);
        let frozen = node.members().between_entries(freeze).await?;
        let frozen = frozen.map_err(|error| later(error.to_string()))?;

        let (sender, pieces) = mpsc::channel(PIECES_WAITING);
        let name = status.name;
        let has_room = move || match node.members().status().short_of_disk.contains(&name) {
            true => {
                Err("it is low on disk space, and a running backup retains deleted jobs".to_owned())
            }
            false => Ok(()),
        };
        let reading = move || {
            // Where it may not be lowered the backup is made all the same.
            let _ = rustix::process::nice(NICE);
            let mut out = |piece| {
                let sent = sender.blocking_send(piece);
                sent.map_err(|_| io::Error::other("the client disconnected"))
            };
            match state.save(&frozen, &origin, &has_room, &mut out) {
                Ok(()) => info!("backup sent"),
                Err(error) => warn!(%error, "backup aborted"),
            }
            drop(one);
        };
        let thread = thread::Builder::new().name("backup".to_owned());
        let started = thread.spawn(reading);
        started.map_err(|error| later(error.to_string()))?;
        Ok(pieces)
    }
}

/// Of sixteen hexadecimal digits.
fn node_id(shown: &str) -> NodeId {
    NodeId(u64::from_str_radix(shown, 16).unwrap_or_default())
}

impl Backups for BackupSource {
    fn begin(
        &self,
        stale: bool,
    ) -> Pin<Box<dyn Future<Output = Result<BackupChunks, Refused>> + Send>> {
        let source = self.clone();
        Box::pin(async move { source.read(stale).await })
    }

    fn kept(&self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |since| since.as_secs());
        self.kept.store(now, Ordering::Relaxed);
        let file = self.time_file.clone();
        // The caller also answers probes, which a hanging disk must not block.
        drop(tokio::task::spawn_blocking(move || {
            let written = file.with_extension("new");
            let saved =
                fs::write(&written, format!("{now}\n")).and_then(|()| fs::rename(&written, &file));
            if let Err(error) = saved {
                warn!(%error, "cannot record the time of the backup");
            }
        }));
    }
}
