use std::path::Path;

use bytes::Bytes;
use trellis_types::TubeName;
use trellis_wire::binlog::{LoggedJob, State};

use super::{
    backup_file::BackupBodies, binlog_dir::BinlogBodies, managed::ManagedMetadata,
    source::JobCounts,
};
use crate::exit::{Exit, Failure};

/// Jobs that lie in files, and stay there.
pub(super) struct FileSource {
    /// In the order in which their bodies are read best; the buried last, in the order of their burial.
    pub(super) jobs: Vec<LoggedJob<BodyPosition>>,
    /// What can't be read, one sentence each.
    pub(super) damages: Vec<String>,
    pub(super) bodies: BodyReader,
    /// Empty for a beanstalkd log.
    pub(super) managed: ManagedMetadata,
}

impl FileSource {
    /// What is lost if the selected tubes are copied as plain jobs.
    pub(super) fn losses_as_plain_jobs(&self, tubes: &[TubeName]) -> Vec<String> {
        self.managed
            .losses(self.managed.selected(tubes), &self.jobs, |_| false)
    }
}

/// Refuses a list of `--tube` of which the source has none. One may be missing just because it was empty.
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

/// Where a body is, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyPosition {
    /// Of a log file, or of a backup's block.
    pub(super) file_or_block: u64,
    /// Byte in that file, or record of that block.
    pub(super) offset: u64,
    pub(super) crc: u32,
}

pub(super) enum BodyReader {
    Binlog(BinlogBodies),
    Backup(Box<BackupBodies>),
}

impl BodyReader {
    /// A job's body.
    pub(super) fn read(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(bodies) => bodies.read(job),
            Self::Backup(bodies) => Ok(bodies.read(job)?.0),
        }
    }

    /// The metadata behind a job's body.
    pub(super) fn trailer(&mut self, job: &LoggedJob<BodyPosition>) -> Result<Bytes, Failure> {
        match self {
            Self::Binlog(_) => Ok(Bytes::new()),
            Self::Backup(bodies) => Ok(bodies.read(job)?.1),
        }
    }
}

/// What jobs there are, by state.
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
