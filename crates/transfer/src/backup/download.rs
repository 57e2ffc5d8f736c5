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
    // The wrong shard's backup would otherwise be noticed only when it is needed.
    if group.is_some() && group != reader.lineage().map(|lineage| lineage.group) {
        let reason =
            "the node sent another shard's backup; upgrade it, or back up each shard separately";
        return Err(Failure::new(Exit::Failed, reason));
    }
    Ok(reader)
}

/// Writes a current copy of the tubes of `pattern` in `group` to `path`, which it replaces. It does
/// not count as the shard's latest backup in the metrics.
pub(crate) fn save_tubes(
    admin: &Client,
    group: GroupId,
    pattern: &str,
    path: &Path,
) -> Result<(), Failure> {
    let mut target = BackupTarget::create(path, true, None)?;
    let query = tubes_query(group, pattern);
    receive(admin, &query, Some(group), &mut target, false)?;
    target.finish().map(drop)
}

/// Starts a copy and cancels it, to see whether a node can serve one now.
pub(crate) fn probe_copy(admin: &Client, group: GroupId) -> Result<(), Failure> {
    // No name starts with a hyphen, so the node has nothing to read.
    let query = tubes_query(group, "-");
    admin.stream(&format!("/v1/backup?{query}")).map(drop)
}

fn tubes_query(group: GroupId, pattern: &str) -> String {
    let fields = [("group", group.to_string()), ("tubes", pattern.to_owned())];
    // Pairs of strings always have an encoding.
    serde_urlencoded::to_string(fields).unwrap_or_default()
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
