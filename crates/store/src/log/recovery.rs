//! Rebuilds the in-memory view of the log at startup, and verifies every entry.
//!
//! The engine has already verified its sectors and discarded a torn last write. Any problem found
//! here is therefore damage, and may affect acknowledged jobs (fault 33).

use std::io;

use super::engine::LogEngine;
use super::tail::Tail;
use super::view::{LogView, index_after};
use super::{LogId, names};
use crate::codec;
use crate::options::LogOptions;
use crate::watermarks::Watermarks;

/// The size of each read during recovery. It is small compared with the tail, so that recovery
/// needs little additional memory.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Reads the whole log, and reports its size and synced index to `watermarks`.
///
/// # Errors
///
/// `InvalidData` unless every entry has a valid checksum, is stored at its own index, directly
/// follows its predecessor or the purge point, and has a higher log ID.
pub(super) fn recover(
    engine: &dyn LogEngine,
    options: &LogOptions,
    watermarks: &Watermarks,
) -> io::Result<LogView> {
    let log_id = |name: &str| -> io::Result<Option<LogId>> {
        let Some(value) = engine.named_value(name)? else {
            return Ok(None);
        };
        codec::decode_log_id(&value)
            .map(Some)
            .map_err(|error| invalid_data(format!("{name}: {error}")))
    };
    let purged = log_id(names::PURGED)?;
    let committed = log_id(names::COMMITTED)?;
    let vote = match engine.named_value(names::VOTE)? {
        Some(value) => Some(
            codec::decode_vote(&value).map_err(|error| invalid_data(format!("vote: {error}")))?,
        ),
        None => None,
    };

    let mut tail = Tail::new(index_after(&purged));
    let mut first = index_after(&purged);
    let mut last = purged;
    let mut next_index = 0;
    loop {
        let frames = engine.read(next_index..u64::MAX, CHUNK_BYTES)?;
        if frames.is_empty() {
            break;
        }
        for (index, frame) in frames {
            let bytes = frame.len();
            let entry = codec::decode_entry(frame)
                .map_err(|error| invalid_data(format!("entry {index}: {error}")))?;
            let id = codec::log_id(&entry);
            if id.index != index {
                return Err(invalid_data(format!(
                    "entry {} is stored at index {index}",
                    id.index
                )));
            }
            let starts_anywhere = last.is_none() && options.allow_any_first_index;
            if index != index_after(&last) && !starts_anywhere {
                return Err(invalid_data(format!(
                    "entry {} is missing before entry {index}",
                    index_after(&last)
                )));
            }
            if last.as_ref().is_some_and(|last| *last >= id) {
                return Err(invalid_data(format!(
                    "entry {index} is older than its predecessor"
                )));
            }
            if starts_anywhere {
                first = index;
                tail.reset_if_empty(index);
            }
            tail.push(entry, bytes);
            tail.evict(options.tail_bytes, u64::MAX);
            watermarks.on_append(index, bytes);
            last = Some(id);
            next_index = index + 1;
        }
    }

    let committed = committed.map(|committed| match &last {
        Some(last) if committed.index > last.index => *last,
        _ => committed,
    });
    // A log with neither entries nor a purge point has no commit position, whatever value is
    // stored.
    let committed = committed.filter(|_| last.is_some());
    watermarks.set_synced(index_after(&last).checked_sub(1));
    Ok(LogView {
        first,
        purged,
        last,
        committed,
        vote,
        tail,
        removal_count: 0,
    })
}

/// Verifies the log as [`recover`] does, and returns the indexes of its purge point and its end.
pub(crate) fn verified_bounds(
    engine: &dyn LogEngine,
    options: &LogOptions,
) -> io::Result<(Option<u64>, Option<u64>)> {
    let view = recover(engine, options, &Watermarks::new())?;
    Ok((view.purged.map(|id| id.index), view.last.map(|id| id.index)))
}

fn invalid_data(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}
