//! The checks that a live import makes before it moves a job. A dry run makes them too.

use trellis_api::tokens::Access;
use trellis_cli::output::notice;
use trellis_types::Seconds;
use trellis_wire::beanstalk::{Reply, Request};

use crate::{
    endpoint::Endpoint,
    report::job_count_text,
    server_error::ServerError,
    sink::server::Target,
    source::server::{Source, SourceTube},
};

/// Warns and returns true unless the source is known to list all its tubes. The probe has its own
/// connection, so that its failure does not stop the import.
pub(super) fn warn_of_hidden_tubes(from: &Endpoint<'_>) -> bool {
    let is_restricted =
        Source::connect(from).and_then(|mut source| source.client.is_restricted(""));
    let warning = match is_restricted {
        Ok(false) => return false,
        Ok(true) => format!("{from} lists only the tubes on which the import has a permission"),
        Err(error) => format!("cannot check whether {from} lists all its tubes: {error}"),
    };
    notice(&warning);
    true
}

/// Returns warnings about data that the import may lose and jobs that may be too large for the
/// target. They are based on the servers' `stats`, because the protocol cannot list a tube's jobs.
pub(super) fn find_risks(source: &mut Source, target: &Target, to: &str) -> Vec<String> {
    let mut risks = Vec::new();
    let (source_max, target_max) = (source.body_bytes_max, target.body_bytes_max);
    if source_max > target_max {
        risks.push(format!(
            "the source accepts jobs of {source_max} bytes, but {to} only of {target_max}. The import is slower, \
             and stops at the first larger job, unless you raise body_bytes_max on all target nodes (beanstalkd: -z)"
        ));
    }
    if source.client.stat("trellis-members").is_ok() {
        let omission =
            "the import does not copy the settings of queues; an import from a backup does";
        risks.push(omission.to_owned());
    }
    risks
}

/// Returns whether both connections lead to the same server or cluster. It creates a tube with a
/// random name on the target, and looks for that tube on the source.
pub(super) fn is_same_server(
    source: &mut Source,
    target: &mut Target,
) -> Result<bool, ServerError> {
    let stats = Request::StatsTube(target.client.use_marker_tube()?);
    let (source, target) = (&mut source.client, &mut target.client);
    let (restricted, other) = match source.call(stats.clone())? {
        Reply::Ok(_) => return Ok(true),
        Reply::UnknownCommand => (source, target),
        // Check that the tube exists on the target. If the import has no permission on the tube,
        // `use` succeeds without creating it.
        Reply::NotFound => match target.call(stats)? {
            Reply::NotFound | Reply::UnknownCommand => (target, source),
            _ => return Ok(false),
        },
        reply => return Err(source.unexpected("stats-tube", &reply)),
    };
    // A server that restricts clients is a Trellis node. If the other server is a beanstalkd, the
    // two must be different.
    if !other.is_trellis()? {
        return Ok(false);
    }
    let purpose = "check that the source and the target are different clusters";
    Err(restricted.refusal(Access::Produce, &"trellis-import-*", purpose))
}

/// Checks that the import may take the jobs of `tubes`, and that the target accepts them now.
/// `before_tube` can end the checks, which take a few round trips per tube.
pub(super) fn check_access<E: From<ServerError>>(
    tubes: &[SourceTube],
    source: &mut Source,
    target: &mut Target,
    before_tube: impl Fn() -> Result<(), E>,
) -> Result<(), E> {
    if tubes.iter().all(|tube| tube.counts.total() == 0) {
        return Ok(());
    }
    for tube in tubes.iter().filter(|tube| tube.counts.total() > 0) {
        before_tube()?;
        source.check_rights(tube)?;
        target.check_rights(&tube.name, tube.counts.buried > 0)?;
        // The probe has only the same prefix as the tube, so its result is no reason to refuse.
        if tube.pause_remaining > Seconds(0) && target.client.is_restricted(tube.name.as_str())? {
            notice(&format!(
                "{} is paused, and the import stops there unless it has `admin` on that tube in the target",
                tube.name
            ));
        }
    }
    Ok(target.client.check_not_draining()?)
}

/// Fails if there are buried jobs, and the target cannot bury their copies.
pub(super) fn check_burial(buried: u64, target: &Target, to: &str) -> Result<(), ServerError> {
    if buried == 0 || target.supports_bury {
        return Ok(());
    }
    Err(ServerError::refused(format!(
        "cannot move {}: {to} does not support reserve-job. Kick or delete them",
        job_count_text(buried)
    )))
}
