//! Receives a backup from a node's admin port.

use std::{io::Read, path::Path};

use trellis_cli::{
    client::Client,
    exit::{Exit, Failure},
};
use trellis_store::{BackupError, BackupReader};
use trellis_types::GroupId;

use super::{files::BackupTarget, reader::backup_failure};
use crate::progress::Progress;

/// Requests a backup with `query`, and writes it to `target`, which the caller finishes. `group` is
/// the shard that the query names. Returns the reader at the backup's end.
pub(super) fn receive(
    admin: &Client,
    query: &str,
    group: Option<GroupId>,
    target: &mut BackupTarget,
    is_quiet: bool,
) -> Result<BackupReader<impl Read + use<>>, Failure> {
    let name = target.name();
    let to_failure = |error| download_failure(&name, error);
    let stream = admin.stream(&format!("/v1/backup?{query}"))?;
    let mut reader = BackupReader::open(stream).map_err(to_failure)?;
    copy_blocks(&mut reader, target, is_quiet, to_failure)?;
    // An older node ignores the requested `group`, and sends a backup of its own shard.
    if group.is_some() && group != reader.lineage().map(|lineage| lineage.group) {
        let reason =
            "the node sent another shard's backup; upgrade it, or back up each shard separately";
        return Err(Failure::new(Exit::Failed, reason));
    }
    Ok(reader)
}

/// Writes a current backup of `group` to `path`, which it replaces. Unlike `backup save`, this does
/// not count as the shard's latest backup in the metrics, because the file is temporary.
pub(crate) fn save_shard(admin: &Client, group: GroupId, path: &Path) -> Result<(), Failure> {
    let mut target = BackupTarget::create(path, true, None)?;
    receive(
        admin,
        &format!("group={group}"),
        Some(group),
        &mut target,
        false,
    )?;
    target.finish().map(drop)
}

fn download_failure(name: &str, error: BackupError) -> Failure {
    match error {
        // The download was interrupted, so a retry may succeed.
        BackupError::Truncated { .. } | BackupError::Aborted(_) | BackupError::Read(_) => {
            let reason = format!("the backup is incomplete and was discarded: {error}; try again");
            Failure::new(Exit::Temporary, reason)
        }
        error => backup_failure(name, &error),
    }
}

/// Writes a whole backup to `target`, and verifies the checksum of each block.
pub(super) fn copy_blocks(
    reader: &mut BackupReader<impl Read>,
    target: &mut BackupTarget,
    is_quiet: bool,
    to_failure: impl Fn(BackupError) -> Failure,
) -> Result<(), Failure> {
    let mut progress = Progress::new(is_quiet);
    loop {
        target.write(reader.raw())?;
        if reader.trailer().is_some() {
            return Ok(());
        }
        reader.next_block().map_err(&to_failure)?;
        progress.update_backup("saving", reader);
    }
}
