use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader},
    path::Path,
};

use bytes::Bytes;
use trellis_queue::{JobState, Row};
use trellis_rpc::{pb, queue::decode_row};
use trellis_store::{BackupReader, BadBackup};
use trellis_types::{Timestamp, TubeName};
use trellis_wire::binlog::{Logged, State};

use super::{
    managed::Managed,
    rows::{Clock, header_of},
    store::{Bodies, Place, Store, check_tubes},
};
use crate::{backup::bad, exit::Failure};

/// The bodies of a backup, read block by block.
pub(super) struct BackupBodies {
    name: String,
    reader: BackupReader<BufReader<File>>,
    /// Where each block begins.
    blocks: BTreeMap<u64, u64>,
    open: (u64, Vec<pb::BackupRecord>),
}

/// Reads and checks all of a backup; bodies stay where they are. A damaged one is refused, or, to salvage what is left
/// of it, read but for its damaged blocks.
pub(super) fn read(path: &Path, tubes: &[TubeName], salvage: bool) -> Result<Store, Failure> {
    let name = path.display().to_string();
    let refused = |error: BadBackup| bad(&name, &error);
    let file = File::open(path).map_err(|error| refused(BadBackup::Read(error)))?;
    let mut reader = BackupReader::open(BufReader::new(file)).map_err(refused)?;
    let clock = Clock {
        cluster: Timestamp(reader.head().at),
        wall: reader.head().written,
    };
    let (mut managed, mut blocks) = (Managed::new(clock), BTreeMap::new());
    let (mut jobs, mut damages) = (Vec::new(), Vec::new());
    let mut was_whole = true;
    for number in 1.. {
        let at = reader.bytes();
        let found = match reader.next_block() {
            Ok(false) => break,
            Ok(true) => reader.records(),
            Err(error) => Err(error),
        };
        let records = match found {
            Ok(records) => records,
            Err(
                error @ (BadBackup::Damaged { .. } | BadBackup::Cut { .. } | BadBackup::Broken(_)),
            ) if salvage => {
                damages.push(format!("{name} {error}"));
                // Behind a damaged block the next one may be whole. If that isn't there, nothing tells where one begins.
                if !was_whole || !matches!(error, BadBackup::Damaged { .. }) {
                    break;
                }
                was_whole = false;
                let behind = reader.bytes();
                reader.go_to(number + 1, behind).map_err(refused)?;
                continue;
            }
            Err(error) => return Err(refused(error)),
        };
        was_whole = true;
        blocks.insert(number, at);
        for (at, record) in (0..).zip(&records) {
            let damaged = |what: String| {
                let place = format!("block {number}");
                refused(BadBackup::Damaged { place, what })
            };
            let row = decode_row(&record.row).map_err(|error| damaged(error.to_string()))?;
            let Row::Job(job) = row else {
                managed.add(row);
                continue;
            };
            let crc = crc32c::crc32c(&record.body);
            if crc != job.body_crc || record.body.len() != job.body_bytes as usize {
                return Err(damaged(format!(
                    "the body of job {} does not match its checksum or length",
                    job.id
                )));
            }
            let Some(tube) = managed.name(job.tube).cloned() else {
                let why = format!(
                    "{name}: job {} belongs to a tube whose name is missing",
                    job.id
                );
                damages.push(why);
                continue;
            };
            if tubes.is_empty() || tubes.contains(&tube) {
                managed.add_job(&job);
                let order = match job.state {
                    JobState::Buried { sequence } => sequence,
                    _ => 0,
                };
                let header = header_of(&job, clock);
                // A plain copy has no trailer.
                let crc = match job.trailer_bytes {
                    0 => crc,
                    _ => crc32c::crc32c(&record.body[..header.body_bytes as usize]),
                };
                jobs.push(Logged {
                    header,
                    tube,
                    body: Place { number, at, crc },
                    order,
                });
            }
        }
    }
    // The name may be in a damaged block, and the damage is reported.
    if damages.is_empty() {
        check_tubes(path, tubes, |name| managed.has_tube(name))?;
    }
    jobs.iter_mut().for_each(|job| managed.fill_in_ttr(job));
    // Stable: all others stay in the order of the file.
    jobs.sort_by_key(|job| (job.header.state == State::Buried, job.order));
    Ok(Store {
        jobs,
        damages,
        managed,
        bodies: Bodies::Backup(Box::new(BackupBodies {
            name,
            reader,
            blocks,
            open: (0, Vec::new()),
        })),
    })
}

impl BackupBodies {
    /// A job's body and its trailer.
    pub(super) fn read(&mut self, job: &Logged<Place>) -> Result<(Bytes, Bytes), Failure> {
        let Place { number, at, .. } = job.body;
        if self.open.0 != number {
            let records = self
                .block(number)
                .map_err(|error| bad(&self.name, &error))?;
            self.open = (number, records);
        }
        let record = usize::try_from(at).ok().and_then(|at| self.open.1.get(at));
        let changed =
            || BadBackup::Read(io::Error::other("the file changed while it was being read"));
        let record = record.ok_or_else(|| bad(&self.name, &changed()))?;
        let mut body = record.body.clone();
        let trailer = body.split_off(body.len().min(job.header.body_bytes as usize));
        Ok((body, trailer))
    }

    fn block(&mut self, number: u64) -> Result<Vec<pb::BackupRecord>, BadBackup> {
        let at = self.blocks.get(&number).copied().unwrap_or_default();
        self.reader.go_to(number, at)?;
        self.reader.next_block()?;
        self.reader.records()
    }
}
