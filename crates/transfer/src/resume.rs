//! Decides which jobs of a file an import skips, because its progress file lists them.
//!
//! The first line of a progress file has only the source's path and the target's address. Either
//! may have been replaced since, as after a rehearsal, and job IDs then start at 1 again.

use trellis_cli::{
    exit::{Exit, Failure},
    output::notice,
};

use crate::{
    progress_file::ProgressFile, report::job_count_text, server_error::ServerError,
    sink::server::Target, source::file::FileSource,
};

/// Removes the jobs that earlier runs have copied from `source`, and returns their number. Fails if
/// those runs had another source.
pub(crate) fn skip_copied_jobs(
    source: &mut FileSource,
    earlier_runs: &ProgressFile,
) -> Result<u64, Failure> {
    for job in &source.jobs {
        let id = job.header.job;
        if earlier_runs.has_other_job(id, job.body.crc) {
            let reason = format!(
                "the --progress file belongs to another source, in which job {id} had another body: use a \
                 new file. Nothing was imported"
            );
            return Err(Failure::new(Exit::Usage, reason));
        }
    }
    let total = source.jobs.len();
    source
        .jobs
        .retain(|job| !earlier_runs.is_copied(job.header.job));
    let skipped = (total - source.jobs.len()) as u64;
    if skipped > 0 {
        notice(&format!(
            "skipping {} that the --progress file lists as imported; use a new file if the target was replaced",
            job_count_text(skipped)
        ));
    }
    Ok(skipped)
}

/// Fails if the target cannot have received the skipped jobs. Their absence alone proves nothing,
/// because workers may have finished them.
pub(crate) fn check_target(target: &mut Target, to: &str) -> Result<(), Failure> {
    let is_unused = target.client.has_never_had_jobs();
    if is_unused.map_err(ServerError::into_failure)? {
        let reason = format!(
            "the --progress file belongs to another target, because {to} has never had a job: use a new file. \
             Nothing was imported"
        );
        return Err(Failure::new(Exit::Usage, reason));
    }
    Ok(())
}
