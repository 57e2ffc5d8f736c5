//! Decides whether a progress file belongs to an import, and which jobs the import then skips.
//!
//! The first line of a progress file has only the source's path and the target's address. Either
//! may have been replaced since, as after a rehearsal, and job IDs then start at 1 again.

use std::collections::BTreeSet;

use trellis_cli::{
    exit::{Exit, Failure},
    output::notice,
};

use crate::{
    args::ImportArgs, progress_file::ProgressFile, server_error::ServerError, sink::server::Target,
    source::file::FileSource,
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
    Ok((total - source.jobs.len()) as u64)
}

/// Fails if the earlier runs, which have copied `copied` jobs, had another target. The absence of
/// those jobs proves nothing, because workers may have finished them. Returns the cluster IDs that
/// the progress file must get.
pub(crate) fn check_target(
    target: &mut Target,
    args: &ImportArgs,
    earlier_runs: &ProgressFile,
    copied: u64,
) -> Result<BTreeSet<String>, Failure> {
    if args.progress.is_none() {
        return Ok(BTreeSet::new());
    }
    let to = &args.to;
    let identity = target
        .client
        .identity()
        .map_err(ServerError::into_failure)?;
    let recorded = earlier_runs.clusters();
    let cause = if !recorded.is_subset(&identity.clusters) {
        if identity.is_partial {
            let reason = format!(
                "cannot check that the --progress file belongs to {to}, because a node or shard does not report its \
                 cluster ID: see `trellis status`. Nothing was imported"
            );
            return Err(Failure::new(Exit::Unreachable, reason));
        }
        "is another cluster, or has been restored or recovered"
    } else if !recorded.is_empty() {
        return Ok(identity.clusters);
    } else if identity.total_jobs.is_some_and(|total| total < copied) {
        "has never had that many jobs"
    } else {
        if copied > 0 {
            notice(
                "the --progress file names no cluster, so use a new file if the target was replaced",
            );
        }
        return Ok(identity.clusters);
    };
    let reason = format!(
        "the --progress file belongs to another target, because {to} {cause}: use a new file. Nothing was imported"
    );
    Err(Failure::new(Exit::Usage, reason))
}
