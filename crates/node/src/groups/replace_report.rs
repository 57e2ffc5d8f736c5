//! Finds out what a `group replace` has achieved, and what the operator must do next.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use trellis_cluster::{AdminError, ClusterContext};
use trellis_queue::GroupEntry;
use trellis_types::GroupId;

use super::{
    adopt::stranded_in_group,
    merge::{GroupView, Views, changes},
    reunion::{AWAITS_SHARDS, Survey, introduction},
    stranded,
    table::lists,
};

/// How long to wait for group 0 to distribute its table. The whole command must end before a node
/// that has forwarded it gives up.
const DISTRIBUTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the lines of the report. `group_0` and `other` are the two clusters as they were before
/// the command connected them.
pub(super) async fn report(
    context: &ClusterContext,
    group_0: &GroupView,
    other: &GroupView,
) -> Result<Vec<String>, AdminError> {
    let deadline = Instant::now() + DISTRIBUTION_TIMEOUT;
    let (views, mut steps) = loop {
        let survey = Survey::take(context, &group_0.entry).await?;
        let mut steps = survey.remaining_steps();
        let views = survey.views;
        if !lists(&views.merged(), other.entry.number, other.entry.cluster_id) {
            let step = introduction(&other.entry, GroupId(0));
            return Ok(vec![format!("not finished: {step}")]);
        }
        if !views.group_0.is_up_to_date() && !steps.is_empty() {
            steps.insert(0, format!("not finished: {AWAITS_SHARDS}"));
            return Ok(steps);
        }
        if is_distributed(&views) || Instant::now() >= deadline {
            break (views, steps);
        }
        sleep(POLL_INTERVAL).await;
    };
    let table = views.merged();
    let mut lines = changes(group_0, &table);
    lines.extend(changes(other, &table));
    if !is_distributed(&views) {
        steps.push(
            "the shards do not have the same routing table yet: repeat this command".to_owned(),
        );
    }
    let checks: Vec<_> = views
        .all()
        .filter(|view| !view.reports_other_than(&table))
        .map(|view| check_stranded(context, &view.entry))
        .collect();
    steps.extend(join_all(checks).await.into_iter().flatten());
    if steps.is_empty() {
        lines.push("all shards have the same routing table, and no jobs are stranded".to_owned());
    }
    lines.extend(steps.iter().map(|step| format!("not finished: {step}")));
    Ok(lines)
}

/// Whether group 0 has a table without pending rules, and so has every group that accepts it.
fn is_distributed(views: &Views) -> bool {
    let group_0 = &views.group_0;
    let mut accepting = views.others.iter().filter(|view| view.accepts(group_0));
    group_0.is_up_to_date()
        && group_0.table.rules().all(|rule| rule.from.is_none())
        && accepting.all(|view| !view.reports_other_than(&group_0.table))
}

/// Returns `None` only if the group confirms that it has no stranded tubes.
async fn check_stranded(context: &ClusterContext, group: &GroupEntry) -> Option<String> {
    match stranded_in_group(context, group).await {
        Ok(tubes) => stranded::describe(group.number, &tubes),
        Err(error) => Some(error.reason),
    }
}
