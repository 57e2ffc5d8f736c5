//! A plain tube refuses failure reports. It then needs attention, and stays visible in the API even
//! if it has disappeared with its last job.

use trellis_api::{Code, Problem};
use trellis_queue::managed::{QueueView, Resolution};
use trellis_types::{Timestamp, TubeName};

use crate::local::LocalQueues;

/// Records a refused report, unless no tube of this name is known to have been in use.
pub(crate) async fn record(local: &LocalQueues, tube: &TubeName) {
    let Ok(node) = local.node() else { return };
    let data_plane = node.data_plane();
    let had_jobs = data_plane.tube_series(|series| {
        let mut steps = series.steps(tube, Resolution::Minute);
        steps.any(|step| step.puts > 0 || step.deletes > 0)
    });
    if had_jobs
        || local.backlog(tube).is_some()
        || !data_plane.pollers(Some(tube)).await.0.is_empty()
    {
        data_plane.record_refused_report(tube).await;
    }
}

/// Returns an empty tube and the cluster time if `problem` says that `name` does not exist, but it
/// has refused a report. Otherwise returns `problem`.
pub(crate) async fn vanished_tube(
    local: &LocalQueues,
    name: &TubeName,
    problem: Problem,
) -> Result<(QueueView, Timestamp), Problem> {
    if problem.code() != Code::QueueNotFound {
        return Err(problem);
    }
    let data_plane = local.node()?.data_plane();
    // This node may have been unreachable when the report was passed on.
    data_plane.count_workers().await;
    if !data_plane.tubes_with_refused_reports().contains(name) {
        return Err(problem);
    }
    let view = QueueView {
        name: name.clone(),
        managed: None,
        ready: 0,
        delayed: 0,
        delayed_retries: 0,
        in_flight: 0,
        buried: 0,
        bytes: 0,
        oldest: None,
        waiting: 0,
        paused: None,
    };
    Ok((view, local.read_local(|replica| replica.now)?))
}
