use std::io;

use super::engine::LogEngine;
use super::tail::Tail;
use super::view::{LogView, index_after};
use super::{LogId, names};
use crate::codec;
use crate::options::LogOptions;
use crate::watermarks::Watermarks;

/// Bytes of log looked at together while starting: few beside the tail, so that little new memory is touched.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Reads the whole log once: every entry must be sound, in its place and behind the one before.
///
/// A record that a crash cut off is not here any more, the engine has dropped it; so whatever is
/// wrong here is damage, and damage in the middle may hold acknowledged jobs (fault 33).
///
/// # Errors
///
/// `InvalidData` with what is wrong at which index; or what the disk said.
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
    // Without any entry nothing is committed, whatever is written.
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

fn invalid_data(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail)
}
