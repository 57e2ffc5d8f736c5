//! Reads the jobs of a backup file for an import or export.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader},
    path::Path,
};

use bytes::Bytes;
use trellis_queue::{JobState, Row};
use trellis_rpc::{codec::decode_row, pb};
use trellis_store::{BackupError, BackupReader};
use trellis_types::{Timestamp, TubeName};
use trellis_wire::binlog::{LoggedJob, State};

use super::{
    file_source::{BodyPosition, BodyReader, FileSource, check_tubes},
    managed::ManagedMetadata,
    rows::{ClockPair, to_binlog_header},
};
use crate::{backup::backup_failure, exit::Failure};

/// Reads job bodies from a backup, one block at a time.
pub(super) struct BackupBodies {
    name: String,
    reader: BackupReader<BufReader<File>>,
    /// The byte offset of each block, by block number.
    block_offsets: BTreeMap<u64, u64>,
    cached_block: (u64, Vec<pb::BackupRecord>),
}

/// Reads and verifies a whole backup, without keeping the bodies in memory. Damage is an error unless `salvage` is set,
/// in which case damaged blocks are skipped and reported.
pub(super) fn read(path: &Path, tubes: &[TubeName], salvage: bool) -> Result<FileSource, Failure> {
    let name = path.display().to_string();
    let to_failure = |error: BackupError| backup_failure(&name, &error);
    let file = File::open(path).map_err(|error| to_failure(BackupError::Read(error)))?;
    let mut reader = BackupReader::open(BufReader::new(file)).map_err(to_failure)?;
    let clock = ClockPair {
        cluster: Timestamp(reader.header().cluster_time_ms),
        wall: reader.header().written_at_ms,
    };
    let (mut managed, mut block_offsets) = (ManagedMetadata::new(clock), BTreeMap::new());
    let (mut jobs, mut damages) = (Vec::new(), Vec::new());
    let mut previous_was_intact = true;
    for file_or_block in 1.. {
        let offset = reader.bytes_read();
        let result = match reader.next_block() {
            Ok(false) => break,
            Ok(true) => reader.records(),
            Err(error) => Err(error),
        };
        let records = match result {
            Ok(records) => records,
            Err(
                error @ (BackupError::Damaged { .. }
                | BackupError::Truncated { .. }
                | BackupError::Aborted(_)),
            ) if salvage => {
                damages.push(format!("{name} {error}"));
                // The block after a damaged one may be intact. After two damaged blocks in a row, or a truncation, the
                // next block cannot be located.
                if !previous_was_intact || !matches!(error, BackupError::Damaged { .. }) {
                    break;
                }
                previous_was_intact = false;
                let next_offset = reader.bytes_read();
                reader
                    .seek_to_block(file_or_block + 1, next_offset)
                    .map_err(to_failure)?;
                continue;
            }
            Err(error) => return Err(to_failure(error)),
        };
        previous_was_intact = true;
        block_offsets.insert(file_or_block, offset);
        for (offset, record) in (0..).zip(&records) {
            let damaged = |detail: String| {
                let location = format!("block {file_or_block}");
                to_failure(BackupError::Damaged { location, detail })
            };
            let row = decode_row(&record.row).map_err(|error| damaged(error.to_string()))?;
            let Row::Job(job) = row else {
                managed.add_row(row);
                continue;
            };
            let crc = crc32c::crc32c(&record.body);
            if crc != job.body_crc || record.body.len() != job.body_bytes as usize {
                return Err(damaged(format!(
                    "the body of job {} does not match its checksum or length",
                    job.id
                )));
            }
            let Some(tube) = managed.tube_name(job.tube).cloned() else {
                let reason = format!(
                    "{name}: job {} belongs to a tube whose name is missing",
                    job.id
                );
                damages.push(reason);
                continue;
            };
            if tubes.is_empty() || tubes.contains(&tube) {
                managed.add_job(&job);
                let order = match job.state {
                    JobState::Buried { sequence } => sequence,
                    _ => 0,
                };
                let header = to_binlog_header(&job, clock);
                // A plain job has no trailer, so its checksum covers only the body.
                let crc = match job.trailer_bytes {
                    0 => crc,
                    _ => crc32c::crc32c(&record.body[..header.body_bytes as usize]),
                };
                jobs.push(LoggedJob {
                    header,
                    tube,
                    body: BodyPosition {
                        file_or_block,
                        offset,
                        crc,
                    },
                    order,
                });
            }
        }
    }
    // If the backup is damaged, a missing tube may be in a lost block. The damage is reported instead.
    if damages.is_empty() {
        check_tubes(path, tubes, |name| managed.has_tube(name))?;
    }
    jobs.iter_mut().for_each(|job| managed.fill_in_ttr(job));
    // Buried jobs go last, in order of burial. The sort is stable, so the others keep their order in the file.
    jobs.sort_by_key(|job| (job.header.state == State::Buried, job.order));
    Ok(FileSource {
        jobs,
        damages,
        managed,
        bodies: BodyReader::Backup(Box::new(BackupBodies {
            name,
            reader,
            block_offsets,
            cached_block: (0, Vec::new()),
        })),
    })
}

impl BackupBodies {
    /// Returns a job's body and its trailer.
    pub(super) fn read(
        &mut self,
        job: &LoggedJob<BodyPosition>,
    ) -> Result<(Bytes, Bytes), Failure> {
        let BodyPosition {
            file_or_block,
            offset: index,
            ..
        } = job.body;
        if self.cached_block.0 != file_or_block {
            let records = self
                .read_block(file_or_block)
                .map_err(|error| backup_failure(&self.name, &error))?;
            self.cached_block = (file_or_block, records);
        }
        let record = usize::try_from(index)
            .ok()
            .and_then(|index| self.cached_block.1.get(index));
        let changed =
            || BackupError::Read(io::Error::other("the file changed while it was being read"));
        let record = record.ok_or_else(|| backup_failure(&self.name, &changed()))?;
        let mut body = record.body.clone();
        let trailer = body.split_off(body.len().min(job.header.body_bytes as usize));
        Ok((body, trailer))
    }

    fn read_block(&mut self, number: u64) -> Result<Vec<pb::BackupRecord>, BackupError> {
        let offset = self.block_offsets.get(&number).copied().unwrap_or_default();
        self.reader.seek_to_block(number, offset)?;
        self.reader.next_block()?;
        self.reader.records()
    }
}
