use std::path::Path;

use bytes::Bytes;
use trellis_types::TubeName;
use trellis_wire::binlog::{Logged, State};

use super::{backup_file::BackupBodies, folder::FolderBodies, managed::Managed, source::Counts};
use crate::exit::{Exit, Failure};

/// Jobs that lie in files, and stay there.
pub(super) struct Store {
    /// In the order in which their bodies are read best; the buried last, in the order of their burial.
    pub(super) jobs: Vec<Logged<Place>>,
    /// What can't be read, one sentence each.
    pub(super) damages: Vec<String>,
    pub(super) bodies: Bodies,
    /// Empty for a beanstalkd log.
    pub(super) managed: Managed,
}

impl Store {
    /// What is lost if the selected tubes are copied as plain jobs.
    pub(super) fn lost_as_plain(&self, tubes: &[TubeName]) -> Vec<String> {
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
    let why = format!(
        "{} has no tube or queue {unknown}; `trellis import --dry-run` without --tube lists its contents",
        source.display()
    );
    if wanted.iter().any(exists) {
        crate::telemetry::say(&why, None);
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, why))
}

/// Where a body is, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// Of a log file, or of a backup's block.
    pub(super) number: u64,
    /// Byte in that file, or record of that block.
    pub(super) at: u64,
    pub(super) crc: u32,
}

pub(super) enum Bodies {
    Folder(FolderBodies),
    Backup(Box<BackupBodies>),
}

impl Bodies {
    /// A job's body.
    pub(super) fn read(&mut self, job: &Logged<Place>) -> Result<Bytes, Failure> {
        match self {
            Self::Folder(bodies) => bodies.read(job),
            Self::Backup(bodies) => Ok(bodies.read(job)?.0),
        }
    }

    /// The metadata behind a job's body.
    pub(super) fn trailer(&mut self, job: &Logged<Place>) -> Result<Bytes, Failure> {
        match self {
            Self::Folder(_) => Ok(Bytes::new()),
            Self::Backup(bodies) => Ok(bodies.read(job)?.1),
        }
    }
}

/// What jobs there are, by state.
pub(super) fn count<'a>(jobs: impl Iterator<Item = &'a Logged<Place>>) -> Counts {
    let mut counts = Counts::default();
    for job in jobs {
        match job.header.state {
            State::Buried => counts.buried += 1,
            State::Delayed => counts.delayed += 1,
            State::Ready | State::Deleted => counts.ready += 1,
        }
    }
    counts
}
