//! Applies the committed entries that the stored state lacks, before openraft starts.
//!
//! openraft can do that itself, but it loads 64 entries at a time, whatever their size. With
//! entries of 4 MiB, that is 256 MiB, so a small node that ran well could not start again.

use std::io;

use futures::stream;
use openraft::{
    LogIdOptionExt as _, RaftLogReader,
    storage::{RaftLogStorage, RaftStateMachine},
};

use crate::raft::{LogId, StateMachine, TypeConfig};

/// Applies log entries to `machine` up to `committed`. They are read in chunks of bounded size to
/// limit memory use.
pub(super) async fn replay(
    log: &mut impl RaftLogStorage<TypeConfig>,
    machine: &mut StateMachine,
    committed: Option<LogId>,
) -> io::Result<()> {
    // The log may be purged up to a snapshot that is newer than the stored state.
    let (stored, _) = machine.applied_state().await?;
    if let Some(snapshot) = machine.get_current_snapshot().await?
        && snapshot.meta.last_log_id > stored
    {
        machine
            .install_snapshot(&snapshot.meta, snapshot.snapshot)
            .await?;
    }

    let (applied, _) = machine.applied_state().await?;
    let mut reader = log.get_log_reader().await;
    let mut next = applied.next_index();
    let end = committed.next_index();
    while next < end {
        let entries = reader.limited_get_log_entries(next, end).await?;
        if entries.first().map(|entry| entry.position().index) != Some(next) {
            return Err(io::Error::other(format!(
                "entry {next} is committed, but neither the log nor the state contains it"
            )));
        }
        next += entries.len() as u64;
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(entries)).await?;
    }
    Ok(())
}
