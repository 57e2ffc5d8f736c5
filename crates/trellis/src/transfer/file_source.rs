//! The jobs of a backup or a binlog directory. Their metadata is in memory, and their bodies are read on demand.

use std::path::Path;

use bytes::Bytes;
use trellis_types::TubeName;
use trellis_wire::binlog::{LoggedJob, State};

use super::{
    backup_file::BackupBodies, binlog_dir::BinlogBodies, managed::ManagedMetadata,
    source::JobCounts,
};
use crate::exit::{Exit, Failure};

/// The jobs that were read from files. The files are not modified.
pub(super) struct FileSource {
    /// Ordered for efficient transfer. The buried jobs of a tube follow its other jobs, in order of burial.
    pub(super) jobs: Vec<LoggedJob<BodyPosition>>,
    /// A description of each part that could not be read.
    pub(super) damages: Vec<String>,
    pub(super) bodies: BodyReader,
    /// Empty for a binlog.
    pub(super) managed: ManagedMetadata,
}

impl FileSource {
    /// Describes what is lost if the selected tubes are copied as plain jobs.
    pub(super) fn losses_as_plain_jobs(&self, tubes: &[TubeName]) -> Vec<String> {
        self.managed
            .losses(self.managed.selected(tubes), &self.jobs, |_| false)
    }
}

/// Fails if none of the tubes named with `--tube` exists in the source. If only some are missing, it prints a warning,
/// because they may simply have been empty.
pub(super) fn check_tubes(
    source: &Path,
    wanted: &[TubeName],
    exists: impl Fn(&TubeName) -> bool,
) -> Result<(), Failure> {
    let Some(unknown) = wanted.iter().find(|name| !exists(name)) else {
        return Ok(());
    };
    let reason = format!(
        "{} has no tube or queue {unknown}; `trellis import --dry-run` without --tube lists its contents",
        source.display()
    );
    if wanted.iter().any(exists) {
        crate::telemetry::print_error(&reason, None);
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, reason))
}

/// Where a job's body is stored, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyPosition {
    /// The number of the binlog file or backup block.
    pub(super) file_or_block: u64,
    /// The byte offset in that file, or the record index in that block.
    pub(super) offset: u64,
    pub(super) crc: u32,
}

pub(super) enum BodyReader {
    Binlog(BinlogBodies),
    Backup(Box<BackupBodies>),
}

impl BodyReader {
    /// Reads a job's body, without its trailer.
    pub(super) fn read(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(bodies) => bodies.read(job),
            Self::Backup(bodies) => Ok(bodies.read(job)?.0),
        }
    }

    /// Reads the metadata that is stored after a message's body. It is empty for a binlog.
    pub(super) fn trailer(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(_) => Ok(Bytes::new()),
            Self::Backup(bodies) => Ok(bodies.read(job)?.1),
        }
    }
}

pub(super) fn count_by_state<'a>(
    jobs: impl Iterator<Item = &'a LoggedJob<BodyPosition>>,
) -> JobCounts {
    let mut counts = JobCounts::default();
    for job in jobs {
        match job.header.state {
            State::Buried => counts.buried += 1,
            State::Delayed => counts.delayed += 1,
            State::Ready | State::Deleted => counts.ready += 1,
        }
    }
    counts
}
