//! Reads the message history that a backup has: that of the queues with failed jobs (ADR 0011).

use std::{collections::BTreeMap, io};

use trellis_queue::{Key, Row, TubeId, managed::HistorySegment};
use trellis_rpc::codec::{
    decode_row,
    history::{SavedHistory, save_history},
};
use trellis_types::{QueuePattern, Timestamp};

use super::{generation::Generation, read_view::ReadView};
use crate::codec;

/// Passes the history of the queues that match `pattern`, or else of all, to `write`. `view` must
/// be a view of `generation`.
pub(super) fn read_history<E: From<io::Error>>(
    generation: &Generation,
    view: &ReadView<'_>,
    pattern: Option<&str>,
    mut write: impl FnMut(SavedHistory) -> Result<(), E>,
) -> Result<(), E> {
    let mut queues = BTreeMap::<TubeId, Vec<(u64, HistorySegment)>>::new();
    for row in view.segment_rows()? {
        if let Row::HistorySegment(row) = decode_row(&row).map_err(codec::invalid_data)? {
            queues
                .entry(row.tube)
                .or_default()
                .push((row.number, row.segment));
        }
    }
    for (tube, segments) in queues {
        if let Some(pattern) = pattern
            && let Some(Row::Tube(row)) = read_row(view, Key::Tube(tube))?
            && !QueuePattern::new(pattern).matches(row.name.as_str())
        {
            continue;
        }
        let reviewed_until = match read_row(view, Key::Counters(tube))? {
            Some(Row::Counters(row)) => row.counters.failed_jobs.reviewed_until,
            _ => Timestamp(0),
        };
        save_history(
            tube,
            &segments,
            reviewed_until,
            |keys, visit| generation.scan_history(view.snapshot(), keys, visit),
            &mut write,
        )?;
    }
    Ok(())
}

fn read_row(view: &ReadView<'_>, key: Key) -> io::Result<Option<Row>> {
    let row = view.row(key)?.map(|row| decode_row(&row));
    row.transpose().map_err(codec::invalid_data)
}
