//! Builds a state machine from a backup, verifying all of it.

use std::io::{self, Read};

use bytes::Bytes;
use trellis_queue::{Machine, RestoredHistory, Row, managed::SegmentRecord};
use trellis_rpc::{codec::decode_row, pb};

use super::{BackupError, BackupReader};

/// A verified part of a backup.
pub(super) enum Part<'a> {
    /// A row with its record.
    Row(&'a Row, pb::BackupRecord),
    /// The history records of one block, with their bodies.
    History(Vec<(SegmentRecord, Bytes)>),
}

/// Reads the rest of a backup and returns its state machine. This verifies the checksums of blocks
/// and bodies, the job counts and the digest. It needs as much memory as a node with the same jobs.
///
/// `on_block` is called whenever a block has been read.
pub fn load_backup<R: Read>(
    reader: &mut BackupReader<R>,
    on_block: impl FnMut(&BackupReader<R>),
) -> Result<Machine, BackupError> {
    load_parts(reader, |_| Ok(()), on_block).map(|(machine, _)| machine)
}

/// Like [`load_backup`], but passes each part to `on_part`, whose errors become
/// [`BackupError::Write`]. It also returns the totals of the history.
pub(super) fn load_parts<R: Read>(
    reader: &mut BackupReader<R>,
    mut on_part: impl FnMut(Part<'_>) -> io::Result<()>,
    mut on_block: impl FnMut(&BackupReader<R>),
) -> Result<(Machine, RestoredHistory), BackupError> {
    let only_tubes = &reader.header().only_tubes;
    if !only_tubes.is_empty() {
        return Err(BackupError::OnlyTubes(only_tubes.clone()));
    }
    // `Machine::load` takes an infallible iterator, so the first error ends the iteration and is
    // checked afterwards.
    let mut first_error = None;
    let mut history = RestoredHistory::default();
    let mut records = Vec::new().into_iter();
    let mut next_row = || -> Result<Option<Row>, BackupError> {
        loop {
            if let Some(record) = records.next() {
                let row = decode_and_verify(&record)?;
                on_part(Part::Row(&row, record)).map_err(BackupError::Write)?;
                return Ok(Some(row));
            }
            if !reader.next_block()? {
                return Ok(None);
            }
            on_block(reader);
            let (rows, saved) = reader.content()?;
            records = rows.into_iter();
            if !saved.is_empty() {
                let stored = saved
                    .into_iter()
                    .flat_map(|part| part.restore(&mut history));
                on_part(Part::History(stored.collect())).map_err(BackupError::Write)?;
            }
        }
    };
    let machine = Machine::load(std::iter::from_fn(|| {
        next_row().unwrap_or_else(|error| {
            first_error = Some(error);
            None
        })
    }));
    if let Some(error) = first_error {
        return Err(error);
    }
    let machine = machine.map_err(|load_error| BackupError::damaged("the state", load_error.0))?;
    let (actual, expected) = (machine.digest(), reader.header().digest);
    if actual != expected {
        let detail = format!("the digest is {actual:016x}, expected {expected:016x}");
        return Err(BackupError::damaged("the state", detail));
    }
    let server = machine.server();
    let actual = [
        server.ready,
        server.reserved,
        server.delayed,
        server.buried,
        history.failed_jobs(),
    ];
    let expected = reader.trailer().map(|end| {
        [
            end.ready,
            end.reserved,
            end.delayed,
            end.buried,
            end.failed_jobs(),
        ]
    });
    if expected != Some(actual) {
        return Err(BackupError::damaged(
            "the trailer",
            "the job counts do not match",
        ));
    }
    if !history.belongs_to(&machine) {
        return Err(BackupError::damaged(
            "the history",
            "a record has no segment",
        ));
    }
    Ok((machine, history))
}

/// Decodes a record's row, and checks that the body matches the length and checksum in it. Only a
/// job may have a body.
fn decode_and_verify(record: &pb::BackupRecord) -> Result<Row, BackupError> {
    let row = decode_row(&record.row).map_err(|error| BackupError::damaged("a row", error))?;
    let body = &record.body;
    let is_valid = match &row {
        Row::Job(job) => {
            job.body_bytes as usize == body.len() && job.body_crc == crc32c::crc32c(body)
        }
        _ => body.is_empty(),
    };
    if is_valid {
        Ok(row)
    } else {
        Err(BackupError::damaged(
            format!("{:?}", row.key()),
            "the body does not match its checksum or length",
        ))
    }
}
