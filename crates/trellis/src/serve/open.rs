//! Opens the data directory, and checks that a rebuilt node can find its cluster.
//!
//! If the data directory is quarantined and cannot be opened, the process runs without a node until
//! the directory is rebuilt. A *rebuild* moves the data to `evidence/`, so that the node joins its
//! cluster as a new member.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::watch;
use trellis_store::{
    OpenError, OpenStore, Quarantine, QuarantineKind, Store, StoreOptions, has_evidence,
    is_being_rebuilt,
};

use super::{
    process::PidFile,
    shutdown,
    signals::{Signals, wait_for_stop_signal},
    storage,
    systemd::SystemdNotifier,
};
use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
};

/// How often a quarantined process checks whether its data directory has been rebuilt.
const REBUILD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for a running rebuild to unlock the data directory. A rebuild only renames a
/// few files and syncs directories.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens the data directory. Returns `None` if a stop signal arrives first.
///
/// If a quarantine prevents opening it, the process keeps running so that the admin port can report
/// the reason. It tries again once the directory is rebuilt.
pub(super) async fn open_store(
    settings: &Settings,
    signals: &mut Signals,
    quarantine_sender: &watch::Sender<Option<String>>,
    systemd: &SystemdNotifier,
) -> Result<Option<OpenStore>, Failure> {
    let mut rebuild_started_at = None;
    loop {
        let opening = tokio::task::spawn_blocking({
            let dir = settings.data_dir.clone();
            let mut options = StoreOptions {
                on_damage: Arc::new(shutdown::on_damage),
                ..settings.sizes().store
            };
            options.log.write_timeout = settings.sync_timeout;
            move || Store::open(&dir, options)
        });
        // Reading a log of many GiB takes a while, and stopping during that time loses nothing.
        let opened = tokio::select! {
            opened = opening => opened.map_err(|error| Failure::new(Exit::Defect, error.to_string()))?,
            () = wait_for_stop_signal(signals) => return Ok(None),
        };
        match opened {
            Ok(opened) => {
                quarantine_sender.send_replace(None);
                return Ok(Some(opened));
            }
            // A rebuild, by this process or by `trellis rebuild`, still holds the directory's lock.
            // Exiting now could drop the response to the rebuild request.
            Err(OpenError::InUse { .. })
                if rebuild_started_at
                    .is_some_and(|since: Instant| since.elapsed() < REBUILD_TIMEOUT) =>
            {
                tokio::select! {
                    () = tokio::time::sleep(REBUILD_POLL_INTERVAL) => {}
                    () = wait_for_stop_signal(signals) => return Ok(None),
                }
            }
            Err(OpenError::Quarantined { reason, .. }) => {
                tracing::error!(
                    why = reason,
                    "this node is quarantined and does not participate in the cluster; its data directory is \
                     preserved"
                );
                let _pid_file = PidFile::write(settings)?;
                quarantine_sender.send_replace(Some(reason));
                systemd.notify_ready();
                tokio::select! {
                    () = wait_for_rebuild(&settings.data_dir) => {}
                    () = wait_for_stop_signal(signals) => return Ok(None),
                }
                rebuild_started_at = Some(Instant::now());
                check_can_rejoin(settings, will_open_empty(&settings.data_dir))?;
            }
            Err(open_error) => return Err(storage::open_failure(open_error)),
        }
    }
}

/// Waits until the quarantine no longer prevents opening `dir`, which means that a rebuild has
/// started or finished.
async fn wait_for_rebuild(dir: &Path) {
    let is_quarantined = || match Quarantine::read(dir) {
        Ok(marker) => marker.is_some_and(|marker| {
            matches!(marker.kind, QuarantineKind::Damaged | QuarantineKind::Ahead)
        }),
        Err(_) => true,
    };
    while is_quarantined() {
        tokio::time::sleep(REBUILD_POLL_INTERVAL).await;
    }
}

/// Fails if a rebuilt node is about to start empty with no other node in its configuration. It
/// would bootstrap a new cluster without its jobs, instead of rejoining the old one.
pub(super) fn check_can_rejoin(settings: &Settings, is_new: bool) -> Result<(), Failure> {
    let dir = &settings.data_dir;
    if is_new && has_evidence(dir) && !has_configured_peers(settings) {
        return Err(Failure::new(
            Exit::Config,
            format!(
                "{NO_PEERS_ERROR} (its previous data is, or will be, in {}; to start over without it, give this node an \
                 empty directory)",
                dir.join("evidence").display()
            ),
        ));
    }
    Ok(())
}

/// Returns whether opening `dir` would yield an empty node, because it has no log or a rebuild is
/// pending.
pub(super) fn will_open_empty(dir: &Path) -> bool {
    !dir.join("log").exists() || is_being_rebuilt(dir)
}

pub(super) const NO_PEERS_ERROR: &str = "configuration: initial_members and join list no other node; a rebuilt node needs the members of the cluster \
     that it should rejoin, and a damaged single node needs `trellis rebuild --salvage` instead";

/// Returns whether `initial_members` or `join` lists another node, through which an empty node can
/// find its cluster.
pub(super) fn has_configured_peers(settings: &Settings) -> bool {
    let has_other_members = settings
        .initial_members
        .iter()
        .any(|(name, _)| *name != settings.name);
    has_other_members || !settings.join.is_empty()
}
