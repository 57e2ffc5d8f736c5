//! The jobs of a backup or a binlog directory. Their metadata is in memory, and their bodies are
//! read on demand.

use std::{
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use trellis_cli::{
    exit::{Exit, Failure},
    output::notice,
};
use trellis_types::{Seconds, TubeName};
use trellis_wire::binlog::{LoggedJob, State};

use super::{
    bodies::{BodyPosition, BodyReader},
    managed::ManagedMetadata,
    server::JobCounts,
};
use crate::job::Job;

/// The jobs that were read from files. The files are not modified.
pub(crate) struct FileSource {
    /// Ordered for efficient transfer. The buried jobs of a tube follow its other jobs, in order of
    /// burial.
    pub(crate) jobs: Vec<LoggedJob<BodyPosition>>,
    /// A description of each part that could not be read.
    pub(crate) damages: Vec<String>,
    pub(crate) bodies: BodyReader,
    /// The queue settings and message attributes from a backup. Empty if the source is a binlog.
    pub(crate) managed: ManagedMetadata,
}

impl FileSource {
    /// Describes what is lost if the selected tubes are copied as plain jobs.
    pub(crate) fn losses_as_plain_jobs(&self, tubes: &[TubeName]) -> Vec<String> {
        self.managed
            .losses(self.managed.selected(tubes), &self.jobs, |_| false)
    }
}

/// Fails if none of the tubes named with `--tube` exists in the source. If only some are missing,
/// it prints a warning, because they may simply have been empty.
pub(crate) fn check_tubes(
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
        notice(&reason);
        return Ok(());
    }
    Err(Failure::new(Exit::Failed, reason))
}

pub(crate) fn count_by_state<'a>(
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

/// Reads a job's body, and computes what is left of its delay.
pub(crate) fn load_job(
    bodies: &mut BodyReader,
    logged: &LoggedJob<BodyPosition>,
) -> Result<Job, Failure> {
    let header = &logged.header;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let remaining_ns = match header.state {
        State::Delayed => {
            u128::from(header.deadline_ns).saturating_sub(now.unwrap_or_default().as_nanos())
        }
        _ => 0,
    };
    let seconds = |ns: u128| Seconds(u32::try_from(ns.div_ceil(1_000_000_000)).unwrap_or(u32::MAX));
    Ok(Job {
        id: header.job,
        tube: logged.tube.clone(),
        priority: header.priority,
        delay: seconds(remaining_ns),
        ttr: seconds(header.ttr_ns.into()),
        buried: header.state == State::Buried,
        body: bodies.read(logged)?,
    })
}
