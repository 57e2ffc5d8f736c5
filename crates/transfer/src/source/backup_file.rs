//! Reads the jobs of a backup file for an import or export.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::BufReader,
    path::Path,
};

use trellis_cli::{exit::Failure, output::notice};
use trellis_queue::{JobState, RoutingTable, Row};
use trellis_rpc::codec::{
    decode_row,
    history::{FailedJob, SavedHistory},
};
use trellis_store::{BackupError, BackupReader};
use trellis_types::{GroupId, Timestamp, TubeName};
use trellis_wire::binlog::{LoggedJob, State};

use super::{
    bodies::{BackupBodies, BodyPosition, BodyReader, UnpackedBodies},
    file::{FileSource, check_tubes},
    managed::ManagedMetadata,
};
use crate::{
    backup::{backup_failure, coverage::transfer_warning},
    rows::{ClockPair, to_binlog_header},
};

/// Reads and verifies a whole backup, without keeping the bodies in memory. Damage is an error
/// unless `salvage` is set, in which case damaged blocks are skipped and reported. Warns if
/// other shards may have some of the requested jobs.
pub(crate) fn read(path: &Path, tubes: &[TubeName], salvage: bool) -> Result<FileSource, Failure> {
    let is_selected = |tube: &TubeName| tubes.is_empty() || tubes.contains(tube);
    let (source, origin) = read_selected(path, is_selected, salvage, None)?;
    let name = path.display().to_string();
    if let Some(group) = origin.group
        && let Some(warning) = transfer_warning(&name, group, origin.routing.as_deref(), tubes)
    {
        notice(&warning);
    }
    // Check that the requested tubes exist only if the backup is intact. In a damaged backup, a
    // tube may seem to be missing because its block is unreadable.
    if source.damages.is_empty() {
        check_tubes(path, tubes, |name| source.managed.has_tube(name))?;
    }
    Ok(source)
}

/// Like [`read`], for a caller that checks the result itself. An empty set selects no job. This
/// reads the backup only once, but needs disk space for the selected bodies.
pub(crate) fn read_tubes(path: &Path, tubes: &BTreeSet<TubeName>) -> Result<FileSource, Failure> {
    let mut bodies = UnpackedBodies::beside(path)?;
    let is_selected = |tube: &TubeName| tubes.contains(tube);
    let (mut source, _) = read_selected(path, is_selected, false, Some(&mut bodies))?;
    source.bodies = BodyReader::Unpacked(bodies);
    Ok(source)
}

/// Passes the unresolved failed jobs of a backup to `visit`, one block at a time.
pub(crate) fn read_failed_jobs(
    path: &Path,
    mut visit: impl FnMut(Vec<FailedJob>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let name = path.display().to_string();
    let to_failure = |error: BackupError| backup_failure(&name, &error);
    let file = File::open(path).map_err(|error| to_failure(BackupError::Read(error)))?;
    let mut reader = BackupReader::open(BufReader::new(file)).map_err(to_failure)?;
    while reader.next_block().map_err(to_failure)? {
        let (_, history) = reader.content().map_err(to_failure)?;
        let jobs = history.into_iter().filter_map(|part| match part {
            SavedHistory::FailedJob(job) => Some(*job),
            SavedHistory::Unreviewed(..) => None,
        });
        visit(jobs.collect())?;
    }
    Ok(())
}

/// The shard of which a backup was taken, and the routing table that it had.
struct Origin {
    group: Option<GroupId>,
    routing: Option<Box<RoutingTable>>,
}

fn read_selected(
    path: &Path,
    is_selected: impl Fn(&TubeName) -> bool,
    salvage: bool,
    mut unpacked: Option<&mut UnpackedBodies>,
) -> Result<(FileSource, Origin), Failure> {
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
    let mut routing = None;
    for file_or_block in 1.. {
        let offset = reader.bytes_read();
        let result = match reader.next_block() {
            Ok(false) => break,
            Ok(true) => reader.content(),
            Err(error) => Err(error),
        };
        let (records, history) = match result {
            Ok(content) => content,
            Err(
                error @ (BackupError::Damaged { .. }
                | BackupError::Truncated { .. }
                | BackupError::Aborted(_)),
            ) if salvage => {
                damages.push(format!("{name} {error}"));
                // The block after a damaged one may be intact. After two damaged blocks in a row,
                // or a truncation, the next block cannot be located.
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
            if let Row::Routing(table) = row {
                routing = Some(table);
                continue;
            }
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
            if is_selected(&tube) {
                managed.add_job(&job);
                if let Some(bodies) = &mut unpacked {
                    bodies.add(job.id, &record.body)?;
                }
                let order = match job.state {
                    JobState::Buried { sequence } => sequence,
                    _ => 0,
                };
                let header = to_binlog_header(&job, clock);
                // The stored checksum also covers the metadata after the body (the trailer).
                // `import --out` drops that metadata, so it needs the checksum of the body alone.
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
        for part in history {
            if let SavedHistory::FailedJob(job) = part
                && let Some(tube) = managed.tube_name(job.tube).cloned()
                && is_selected(&tube)
            {
                managed.count_failed_job(tube);
            }
        }
    }
    let group = reader.lineage().map(|lineage| lineage.group);
    jobs.iter_mut().for_each(|job| managed.fill_in_ttr(job));
    // Buried jobs go last, in order of burial. The sort is stable, so the others keep their order
    // in the file.
    jobs.sort_by_key(|job| (job.header.state == State::Buried, job.order));
    let source = FileSource {
        jobs,
        damages,
        managed,
        bodies: BodyReader::Backup(Box::new(BackupBodies {
            name,
            reader,
            block_offsets,
            cached_block: (0, Vec::new()),
        })),
    };
    Ok((source, Origin { group, routing }))
}
