use std::io::{self, Read};

use trellis_queue::{Machine, Row};
use trellis_rpc::{pb, queue::decode_row};

use super::{BackupReader, BadBackup};

/// Reads the rest of a backup and builds the machine that it is of: every checksum, body and count is
/// looked at, and the whole by its digest. Takes the memory that a node needs for the same jobs.
///
/// Each row is shown to `take`, with what came; `after` is called behind each block.
///
/// # Errors
///
/// [`BadBackup`]; what `take` said is a [`BadBackup::Write`].
pub fn load<R: Read>(
    reader: &mut BackupReader<R>,
    mut take: impl FnMut(&Row, pb::BackupRecord) -> io::Result<()>,
    mut after: impl FnMut(&BackupReader<R>),
) -> Result<Machine, BadBackup> {
    // The machine takes rows, not errors: the first error ends them and is looked at after.
    let mut failed = None;
    let mut records = Vec::new().into_iter();
    let mut next = || -> Result<Option<Row>, BadBackup> {
        loop {
            if let Some(record) = records.next() {
                let row = look(&record)?;
                take(&row, record).map_err(BadBackup::Write)?;
                return Ok(Some(row));
            }
            if !reader.next_block()? {
                return Ok(None);
            }
            after(reader);
            records = reader.records()?.into_iter();
        }
    };
    let machine = Machine::load(std::iter::from_fn(|| {
        next().unwrap_or_else(|error| {
            failed = Some(error);
            None
        })
    }));
    if let Some(error) = failed {
        return Err(error);
    }
    let machine = machine.map_err(|bad| BadBackup::damaged("the state", bad.0))?;
    let (found, said) = (machine.digest(), reader.head().digest);
    if found != said {
        let what = format!("the digest is {found:016x}, expected {said:016x}");
        return Err(BadBackup::damaged("the state", what));
    }
    let server = machine.server();
    let found = [server.ready, server.reserved, server.delayed, server.buried];
    let said = reader
        .end()
        .map(|end| [end.ready, end.reserved, end.delayed, end.buried]);
    if said != Some(found) {
        return Err(BadBackup::damaged(
            "the trailer",
            "the job counts do not match",
        ));
    }
    Ok(machine)
}

/// What a record is; a job's body is the one that its row names.
fn look(record: &pb::BackupRecord) -> Result<Row, BadBackup> {
    let row = decode_row(&record.row).map_err(|error| BadBackup::damaged("a row", error))?;
    let body = &record.body;
    let is_right = match &row {
        Row::Job(job) => {
            job.body_bytes as usize == body.len() && job.body_crc == crc32c::crc32c(body)
        }
        _ => body.is_empty(),
    };
    match is_right {
        true => Ok(row),
        false => Err(BadBackup::damaged(
            format!("{:?}", row.key()),
            "the body does not match its checksum or length",
        )),
    }
}
