//! Gives queues back what a move has changed about them.

use trellis_api::{
    Code, Operation as _, queues::ProposedChange, routes::PreviewQueue, settings::ChangedSettings,
};
use trellis_cli::{client::ClientError, exit::Failure, output::notice};
use trellis_types::TubeName;

use super::{
    remote::{Remote, change_each},
    state::{Original, State},
};
use crate::report::job_count_text;

/// Restores all queues of a move that has deleted nothing.
pub(super) fn restore_all(remote: &Remote, state: &State) -> Result<(), Failure> {
    change_each(state.originals.keys(), |name| {
        restore(remote, name, &state.originals[name])
    })
}

/// Restores a queue that was not recreated.
pub(super) fn restore(
    remote: &Remote,
    name: &TubeName,
    original: &Original,
) -> Result<(), ClientError> {
    let restored = remote
        .set_closed(name, original.closed)
        .and_then(|()| remote.set_pause(name, original.pause_left_s))
        .and_then(|()| restore_retention(remote, name, original.retention_s));
    match restored {
        // The move has not converted this tube, and so has not paused it either.
        Err(error) if error.has_code(Code::QueueNotFound) => Ok(()),
        result => result,
    }
}

/// Sets the retention that the move has lifted, if the queue had one.
pub(super) fn restore_retention(
    remote: &Remote,
    name: &TubeName,
    retention_s: Option<u32>,
) -> Result<(), ClientError> {
    let Some(retention_s) = retention_s else {
        return Ok(());
    };
    warn_of_expiry(remote, name, retention_s)?;
    remote.patch(name, retention_change(Some(retention_s)))
}

/// Says how many jobs an abort would let expire.
pub(super) fn preview_abort(remote: &Remote, state: &State) -> Result<(), Failure> {
    change_each(state.originals.keys(), |name| {
        match state.originals[name].retention_s {
            Some(retention_s) => warn_of_expiry(remote, name, retention_s),
            None => Ok(()),
        }
    })
}

fn warn_of_expiry(remote: &Remote, name: &TubeName, retention_s: u32) -> Result<(), ClientError> {
    let change = ProposedChange {
        settings: retention_change(Some(retention_s)),
        consumer: None,
    };
    let preview = remote.call(&PreviewQueue::request(name.clone(), change))?;
    let expiring = preview.parse()?.discards;
    if expiring > 0 {
        notice(&format!(
            "warning: {} of {name} will expire when it gets back its retention of {retention_s}s",
            job_count_text(expiring)
        ));
    }
    Ok(())
}

pub(super) fn retention_change(retention_s: Option<u32>) -> ChangedSettings {
    ChangedSettings {
        retention_s: Some(retention_s),
        ..ChangedSettings::default()
    }
}
