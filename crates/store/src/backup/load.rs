use std::io::{self, Read};

use trellis_queue::{Machine, Row};
use trellis_rpc::{codec::decode_row, pb};

use super::{BackupError, BackupReader};

/// Reads the rest of a backup and builds the machine that it is of: every checksum, body and count is
/// looked at, and the whole by its digest. Takes the memory that a node needs for the same jobs.
///
/// Each row is shown to `take`, with what came; `after` is called behind each block.
///
/// # Errors
///
/// [`BadBackup`]; what `take` said is a [`BadBackup::Write`].
pub fn load_backup<R: Read>(
    reader: &mut BackupReader<R>,
    mut on_row: impl FnMut(&Row, pb::BackupRecord) -> io::Result<()>,
    mut on_block: impl FnMut(&BackupReader<R>),
) -> Result<Machine, BackupError> {
    // The machine takes rows, not errors: the first error ends them and is looked at after.
    let mut first_error = None;
    let mut records = Vec::new().into_iter();
    let mut next_row = || -> Result<Option<Row>, BackupError> {
        loop {
            if let Some(record) = records.next() {
                let row = decode_and_verify(&record)?;
                on_row(&row, record).map_err(BackupError::Write)?;
                return Ok(Some(row));
            }
            if !reader.next_block()? {
                return Ok(None);
            }
            on_block(reader);
            records = reader.records()?.into_iter();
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
    let actual = [server.ready, server.reserved, server.delayed, server.buried];
    let expected = reader
        .trailer()
        .map(|end| [end.ready, end.reserved, end.delayed, end.buried]);
    if expected != Some(actual) {
        return Err(BackupError::damaged(
            "the trailer",
            "the job counts do not match",
        ));
    }
    Ok(machine)
}

/// What a record is; a job's body is the one that its row names.
fn decode_and_verify(record: &pb::BackupRecord) -> Result<Row, BackupError> {
    let row = decode_row(&record.row).map_err(|error| BackupError::damaged("a row", error))?;
    let body = &record.body;
    let is_valid = match &row {
        Row::Job(job) => {
            job.body_bytes as usize == body.len() && job.body_crc == crc32c::crc32c(body)
        }
        _ => body.is_empty(),
    };
    match is_valid {
        true => Ok(row),
        false => Err(BackupError::damaged(
            format!("{:?}", row.key()),
            "the body does not match its checksum or length",
        )),
    }
}
