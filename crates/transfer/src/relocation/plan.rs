//! The checks before a move changes anything, and the plan that the user confirms.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use trellis_api::{
    Operation as _,
    admin::GroupsOverview,
    assessment::WarningKind,
    cluster::{Cluster, Group},
    queues::{ProposedChange, Queue, QueueSummary},
    routes::PreviewQueue,
};
use trellis_cli::{
    exit::{Exit, Failure},
    output::align_columns,
    queues::backlog,
};
use trellis_queue::Feature;
use trellis_types::{GroupId, SCHEDULE_QUEUE_PREFIX, TubeName, limits, manual_link};

use super::{
    estimate::describe_stop,
    failed_jobs, mark,
    reassignment::{Owners, Reassignment, Route},
    remote::{Remote, change_each, tube_name},
    room::{Fill, Need},
    schedules,
    state::{Directory, Stage},
};
use crate::report::{job_count_text, with_commas};

/// A move that nothing is known to prevent.
pub(super) struct Plan {
    /// The cluster ID of each shard that takes part.
    pub(super) clusters: BTreeMap<GroupId, String>,
    reassignment: Reassignment,
    queues: BTreeMap<TubeName, (Route, Queue)>,
    /// The schedules that send to these queues.
    schedules: Vec<String>,
    /// What the user must know about the time for which producers are refused.
    stop: String,
}

pub(super) fn job_total(tube: &QueueSummary) -> u64 {
    tube.ready + tube.delayed + tube.in_flight + tube.buried
}

fn refusal(reason: String) -> Failure {
    Failure::new(Exit::Failed, reason)
}

impl Plan {
    /// Returns `None` if the rule is already in effect.
    pub(super) fn check(
        remote: &Remote,
        reassignment: &Reassignment,
    ) -> Result<Option<Self>, Failure> {
        // This comes first, because an interrupted move may have left its placement pending.
        mark::check_no_other(&remote.overview()?, &reassignment.pattern, None)?;
        let overview = overview_with_levels(remote)?;
        mark::check_no_other(&overview, &reassignment.pattern, None)?;
        if reassignment.is_in_effect(&overview) {
            return Ok(None);
        }
        check_rule(reassignment, &overview)?;
        let cluster = read_cluster(remote, &overview)?;
        let owners = reassignment.owners(&overview);
        let tubes = remote.list("")?;
        let mut queues = BTreeMap::new();
        for (name, _) in &tubes {
            if let Some(route) = owners.route(name)
                && let Some(queue) = remote.api.queue(name.as_str())?
            {
                queues.insert(name.clone(), (route, queue));
            }
        }
        let sources: BTreeSet<_> = queues.values().map(|(route, _)| route.from).collect();
        let is_neighbor =
            |name| owners.route(name).is_none() && sources.contains(&owners.after(name));
        let neighbors = tubes.iter().filter(|(name, _)| is_neighbor(name));
        let scheduled = schedules::list(remote, |name| {
            queues.get(name).is_some_and(|(_, queue)| queue.managed)
        })?;
        let plan = Self {
            stop: describe_stop(
                queues.values().map(|(_, queue)| queue),
                neighbors.map(|(_, tube)| job_total(tube)).sum(),
            ),
            clusters: check_shards(&overview, |group| {
                sources.contains(&group) || reassignment.groups.contains(&group)
            })?,
            reassignment: reassignment.clone(),
            queues,
            schedules: scheduled
                .iter()
                .map(|schedule| schedule.name.clone())
                .collect(),
        };
        plan.check_queues(&owners)?;
        for (name, (route, queue)) in &plan.queues {
            check_failed_job_period(&overview, name, *route, queue)?;
        }
        for group in &cluster.groups {
            check_not_stranded(group)?;
            if !reassignment.groups.contains(&group.group) {
                continue;
            }
            let stays = |name| owners.route(name).is_none() && owners.after(name) == group.group;
            let staying = tubes
                .iter()
                .filter(|(name, tube)| tube.managed && stays(name));
            let other_moves = mark::count_others(&overview, group.group, None);
            plan.check_room(group, staying.count() as u64, other_moves)?;
        }
        check_admin_permissions(remote)?;
        // A preview needs the same permission as the changes to a queue.
        change_each(plan.queues.keys(), |name| {
            let request = PreviewQueue::request(name.clone(), ProposedChange::default());
            remote.call(&request).map(drop)
        })?;
        for (name, (_, queue)) in &plan.queues {
            if queue.failed_jobs > 0 {
                failed_jobs::check(remote, name)?;
            }
        }
        schedules::check(remote, &scheduled)?;
        for schedule in &scheduled {
            let (_, queue) = &plan.queues[&tube_name(&schedule.queue)?];
            if is_closed(queue) {
                schedules::check_closed(schedule)?;
            }
        }
        Ok(Some(plan))
    }

    /// Refuses the queues that would not work in their new shard.
    fn check_queues(&self, owners: &Owners) -> Result<(), Failure> {
        const SAME_SHARD: &str = "a queue and its dead-letter queue must be in the same shard. Choose a pattern that \
             matches both, or set another with `trellis queues set --dead-letter-queue`";
        let mut moving_sources = BTreeMap::<_, u32>::new();
        for (name, (route, queue)) in &self.queues {
            if let Some(schedule) = name.as_str().strip_prefix(SCHEDULE_QUEUE_PREFIX) {
                return Err(refusal(format!(
                    "{name} belongs to the schedule {schedule}, which cannot move: remove the schedule first"
                )));
            }
            let settings = queue.settings.as_ref();
            let Some(dead) = settings.and_then(|settings| settings.dead_letter_queue.as_ref())
            else {
                continue;
            };
            let shard = owners.after(&tube_name(dead)?);
            if shard != route.to {
                return Err(refusal(format!(
                    "{name} would move to shard {}, but its dead-letter queue {dead} would be in shard {shard}: {SAME_SHARD}",
                    route.to
                )));
            }
            *moving_sources.entry(dead.as_str()).or_default() += 1;
        }
        for (name, (_, queue)) in &self.queues {
            let moving = moving_sources.get(name.as_str()).copied().unwrap_or(0);
            if queue.dead_letter_sources.unwrap_or(0) > moving {
                return Err(refusal(format!(
                    "{name} is the dead-letter queue of a queue that would stay behind: {SAME_SHARD}"
                )));
            }
        }
        Ok(())
    }

    /// Refuses a new shard that certainly lacks room. The move repeats this with the copy.
    fn check_room(
        &self,
        group: &Group,
        staying_queues: u64,
        other_moves: u64,
    ) -> Result<(), Failure> {
        let mut queues = staying_queues;
        let mut need = Need::default();
        for (route, queue) in self.queues.values() {
            if route.to == group.group {
                queues += 1;
                need += Need::at_least(queue);
            }
        }
        if queues > limits::QUEUES_MAX {
            return Err(refusal(format!(
                "shard {} would need room for {} queues, but has room for only {}",
                group.group,
                with_commas(queues),
                with_commas(limits::QUEUES_MAX)
            )));
        }
        need.check(group, Fill::WithHeadroom { other_moves })
    }

    /// Returns what the user is asked to confirm.
    pub(super) fn action(&self) -> String {
        let jobs = self.queues.values().map(|(_, queue)| backlog(queue)).sum();
        format!(
            "move {}, and set {}",
            job_count_text(jobs),
            self.reassignment
        )
    }

    pub(super) fn text(&self) -> String {
        if self.queues.is_empty() {
            return "No existing tube changes its shard.\n".to_owned();
        }
        let mut rows = vec![["queue", "from", "to", "jobs", "notes"].map(str::to_owned)];
        for (name, (route, queue)) in &self.queues {
            rows.push([
                name.to_string(),
                route.from.to_string(),
                route.to.to_string(),
                with_commas(backlog(queue)),
                notes(queue).join("; "),
            ]);
        }
        let mut text = align_columns(&rows);
        text += &self.stop;
        text += "Workers get no jobs from these queues until the import ends.\n\
                 Plain tubes that appear meanwhile are converted too.\n\
                 These do not move: job IDs and ages, deduplication IDs, statistics, and history other than unresolved failed jobs.\n";
        if !self.schedules.is_empty() {
            text += &format!("These schedules move too: {}.\n", self.schedules.join(", "));
        }
        let is_stopped = |queue: &Queue| is_closed(queue) && queue.pause_left_s > 0;
        if self.queues.values().all(|(_, queue)| is_stopped(queue)) {
            text += "All these queues are closed and paused. If an interrupted move has left them so, use its --dir instead.\n";
        }
        text
    }
}

fn is_closed(queue: &Queue) -> bool {
    queue
        .settings
        .as_ref()
        .is_some_and(|settings| settings.closed)
}

fn notes(queue: &Queue) -> Vec<String> {
    let mut notes = Vec::new();
    if !queue.managed {
        notes.push("plain tube, will be converted".to_owned());
    }
    if is_closed(queue) {
        notes.push("stays closed".to_owned());
    }
    if queue.pause_left_s > 0 {
        notes.push("stays paused".to_owned());
    }
    if let Some(retention_s) = queue
        .settings
        .as_ref()
        .and_then(|settings| settings.retention_s)
    {
        notes.push(format!(
            "its retention of {retention_s}s is lifted during the move"
        ));
    }
    if queue.failed_jobs > 0 {
        notes.push(format!(
            "keeps unresolved failed jobs: {}",
            queue.failed_jobs
        ));
    }
    if queue.sqs.is_some() {
        notes.push("loses SQS tags, encryption attributes and RedriveAllowPolicy".to_owned());
    }
    if queue
        .consumer
        .as_ref()
        .is_some_and(|consumer| !consumer.url.is_empty())
    {
        notes.push(
            "its webhook needs push_allow in the new shard, and keeps only its newest secret"
                .to_owned(),
        );
    }
    notes
}

/// A node that has just started does not know the levels of the other shards yet.
fn overview_with_levels(remote: &Remote) -> Result<GroupsOverview, Failure> {
    let has_levels = |overview: &GroupsOverview| {
        let mut groups = overview.groups.iter();
        groups.all(|listed| listed.feature_level.is_some())
    };
    match remote.wait_for_overview(has_levels)? {
        Some(overview) => Ok(overview),
        None => remote.settled_overview(),
    }
}

/// Asks for a backup of no shard, and for a placement without a pattern. A node checks the
/// permission before it rejects such a request.
fn check_admin_permissions(remote: &Remote) -> Result<(), Failure> {
    let backup = remote.admin.get("/v1/backup?group=none")?;
    let placement = remote.admin.post("/v1/routing", &json!({}))?;
    for (action, response) in [("take a backup", backup), ("reassign tubes", placement)] {
        if matches!(response.status, 401 | 403) {
            let denied = response.into_result();
            denied.map_err(|failure| failure.context(format!("cannot {action}")))?;
        }
    }
    Ok(())
}

/// Refuses a rule that the cluster would refuse only after the jobs are deleted.
fn check_rule(reassignment: &Reassignment, overview: &GroupsOverview) -> Result<(), Failure> {
    let exists = |group: &&GroupId| overview.groups.iter().any(|listed| listed.group == **group);
    if let Some(group) = reassignment.groups.iter().find(|group| !exists(group)) {
        return Err(refusal(format!(
            "shard {group} does not exist; see `trellis group list`"
        )));
    }
    if overview.groups.len() < 2 {
        return Err(refusal("the cluster has only one shard".to_owned()));
    }
    let is_new = reassignment.listed_rule(overview).is_none();
    // The mark and the hold are rules too.
    if overview.rules.len() + usize::from(is_new) + 2 > limits::ROUTING_RULES_MAX {
        return Err(refusal(format!(
            "the move would exceed the limit of {} placement rules",
            limits::ROUTING_RULES_MAX
        )));
    }
    Ok(())
}

/// Refuses to move a queue whose failed jobs have no period to a shard that would delete them with
/// the rest of its history.
fn check_failed_job_period(
    overview: &GroupsOverview,
    name: &TubeName,
    route: Route,
    queue: &Queue,
) -> Result<(), Failure> {
    let keeps_failed_jobs = |group| {
        let listed = overview.groups.iter().find(|listed| listed.group == group);
        let level = listed.and_then(|listed| listed.feature_level);
        level.is_some_and(|level| Feature::LastingFailedJobs.is_enabled_at(level))
    };
    let settings = queue.settings.as_ref();
    let has_no_period = settings.is_some_and(|settings| {
        settings.history_s.is_some() && settings.failed_history_s.is_none()
    });
    if has_no_period && keeps_failed_jobs(route.from) && !keeps_failed_jobs(route.to) {
        let reason = format!(
            "shard {} cannot keep the failed jobs of {name} until they are resolved: first run `trellis upgrade finish` there",
            route.to
        );
        return Err(Failure::new(Exit::Failed, reason));
    }
    Ok(())
}

/// Returns the cluster IDs of the shards that take part. Each must support every setting that
/// another can have.
fn check_shards(
    overview: &GroupsOverview,
    takes_part: impl Fn(GroupId) -> bool,
) -> Result<BTreeMap<GroupId, String>, Failure> {
    let mut clusters = BTreeMap::new();
    for listed in overview
        .groups
        .iter()
        .filter(|listed| takes_part(listed.group))
    {
        let group = listed.group;
        // A shard reports its level only while it serves clients.
        if listed.feature_level.is_none() {
            let reason = format!("shard {group} is unreachable, or serves no clients");
            return Err(Failure::new(Exit::Temporary, reason));
        }
        clusters.insert(group, listed.cluster.clone());
    }
    Ok(clusters)
}

/// Reads the shards through the API, and checks that `overview` describes the same ones.
fn read_cluster(remote: &Remote, overview: &GroupsOverview) -> Result<Cluster, Failure> {
    let cluster = remote.cluster()?;
    let addresses: BTreeSet<_> = overview
        .groups
        .iter()
        .flat_map(|listed| &listed.addresses)
        .collect();
    if !cluster
        .members
        .iter()
        .any(|member| addresses.contains(&member.address))
    {
        let reason = "--api and --addr (TRELLIS_API and TRELLIS_ADDR) belong to different clusters";
        return Err(Failure::new(Exit::Usage, reason));
    }
    Ok(cluster)
}

/// A stranded tube that matches the pattern would make the placement fail.
fn check_not_stranded(group: &Group) -> Result<(), Failure> {
    let mut warnings = group
        .assessment
        .iter()
        .flat_map(|assessment| &assessment.warnings);
    match warnings.find(|warning| warning.name == WarningKind::JobsStranded.name()) {
        Some(warning) => Err(refusal(format!(
            "shard {} has stranded jobs ({}): {}",
            group.group, warning.cause, warning.next_step
        ))),
        None => Ok(()),
    }
}

/// Checks that an existing directory belongs to this command and this cluster.
pub(super) fn check_resumable(
    remote: &Remote,
    reassignment: &Reassignment,
    directory: &Directory,
    is_abort: bool,
) -> Result<(), Failure> {
    let state = &directory.state;
    let path = directory.path().display();
    let mismatch = |reason: String| Err(Failure::new(Exit::Usage, reason));
    if state.reassignment != *reassignment {
        return mismatch(format!(
            "{path} belongs to the move that sets {}: give each move its own directory",
            state.reassignment
        ));
    }
    let overview = remote.overview()?;
    if state.stage == Stage::Finished && !reassignment.is_in_effect(&overview) {
        return mismatch(format!(
            "{path} belongs to a move that has finished: give each move its own directory"
        ));
    }
    for (group, cluster) in &state.clusters {
        // An old shard no longer matters once it is empty, and may have been removed.
        if state.stage != Stage::Emptying && !reassignment.groups.contains(group) {
            continue;
        }
        let mut listed = overview.groups.iter();
        if !listed.any(|listed| listed.group == *group && listed.cluster == *cluster) {
            return mismatch(format!(
                "{path} belongs to another cluster, or shard {group} was replaced during the move; see {}",
                manual_link("docs/operations/sharding.md#if-a-shard-is-lost")
            ));
        }
    }
    if state.stage != Stage::Finished {
        check_mark(remote, directory)?;
    }
    if state.stage != Stage::Finished && !is_abort {
        check_admin_permissions(remote)?;
    }
    read_cluster(remote, &overview).map(drop)
}

/// Refuses a move whose mark is missing, if someone may have handled its jobs by other means.
fn check_mark(remote: &Remote, directory: &Directory) -> Result<(), Failure> {
    let state = &directory.state;
    let own = state.mark.as_ref();
    let is_listed = |overview: &GroupsOverview| own.is_some_and(|mark| mark.is_listed(overview));
    let overview = remote.overview()?;
    if is_listed(&overview) {
        return Ok(());
    }
    mark::check_no_other(&overview, &state.reassignment.pattern, own)?;
    if state.is_marked && !state.is_abortable() && remote.wait_for_overview(is_listed)?.is_none() {
        return Err(refusal(format!(
            "the mark of this move was removed from the placement rules, so its jobs may have been imported by \
             hand. If they were not, import the copies in {} as in {}",
            directory.path().display(),
            manual_link("docs/operations/sharding.md#if-a-shard-is-lost")
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_without_room_is_refused() {
        let queue = json!({
            "name": "a", "managed": false, "ready": 10, "delayed": 0, "in_flight": 0, "buried": 0,
            "waiting": 0, "bytes": 400, "pause_left_s": 0,
        });
        let route = Route {
            from: GroupId(0),
            to: GroupId(1),
        };
        let queue = serde_json::from_value(queue).expect("a queue");
        let plan = Plan {
            clusters: BTreeMap::new(),
            reassignment: Reassignment::parse("a", &[1]).expect("a pattern"),
            queues: BTreeMap::from([(tube_name("a").expect("a name"), (route, queue))]),
            schedules: Vec::new(),
            stop: String::new(),
        };
        let jobs = 10 * limits::JOB_MEMORY_BYTES;
        for (job_bytes_free, memory, queues, expected) in [
            (500, 2 * jobs, 0, None),
            (499, 2 * jobs, 0, Some("400 bytes of jobs")),
            (500, jobs, 0, Some("bytes of memory")),
            (500, 2 * jobs, limits::QUEUES_MAX, Some("queues")),
        ] {
            let group = json!({
                "group": 1, "queues": [], "silent": false, "members": [],
                "job_bytes_free": job_bytes_free,
                "memory": { "used": 0, "allowed": memory },
            });
            let group = serde_json::from_value(group).expect("a shard");
            match (plan.check_room(&group, queues, 0), expected) {
                (Ok(()), None) => {}
                (Err(failure), Some(reason)) if failure.message.contains(reason) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}
