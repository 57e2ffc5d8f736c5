//! Deleting, retrying, redriving, moving and releasing messages in bulk.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use trellis_api::{
    Code, Problem, Request,
    bulk::{self, Progress, SkipReason, Skipped, Verb},
    fields::{parse_id, parse_queue},
    permissions::Permission,
    routes,
    tokens::Access,
};
use trellis_queue::{
    Feature,
    managed::{BulkCommand, BulkOperation, Cutoff, Phase, QueueError},
};
use trellis_types::{JobId, TubeName, limits};

use super::{
    selections::Selection,
    skipped::{one_message, remove_skipped, skipped_for},
};
use crate::{
    context::Context,
    local::{LocalQueues, StateView},
    routing::placement::check_same_group,
};

/// The maximum number of messages that one request changes. Its search for them also ends after
/// [`SEARCH_TIMEOUT`].
const CHANGED_PER_REQUEST_MAX: u64 = 10_000;
/// The limit for a selection that takes several requests anyway. Its commands then stay within the
/// time that one entry may take (ADR 0028).
const CHANGED_PER_STEP_MAX: u64 = 1_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The most messages that one read collects.
const PAGE_MESSAGES: usize = 1_000;
/// After a large command, a bulk action pauses for as long as the command took, up to this limit,
/// so that other clients make progress.
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(crate) async fn act(
    cx: &Context<'_>,
    request: Request<routes::ActOnMessages>,
) -> Result<Progress, Problem> {
    let Request {
        path: queue, body, ..
    } = request;
    let action = parse_action(&body)?;
    match &action {
        BulkOperation::Move(to) => {
            cx.caller.check_send(to.as_str())?;
            check_same_group(cx.local, &queue, "to", to)?;
        }
        // A redrive returns each dead letter to its source, which can be any queue.
        BulkOperation::Redrive => {
            let advice = "to return the dead letters of one queue, use `retry` on that queue";
            cx.caller
                .check(Permission::Queue(Access::Produce, "*"))
                .map_err(|denied| denied.with_advice(advice))?;
        }
        BulkOperation::Release => {
            if !Feature::LongOrphans.is_enabled_at(cx.local.feature_level()?) {
                let detail =
                    "releasing jobs needs the upgraded cluster; see `trellis upgrade finish`";
                return Err(Problem::new(Code::UpgradeUnfinished, detail));
            }
        }
        BulkOperation::Delete { .. } | BulkOperation::Retry => {}
    }
    // Generated API clients send an unset list as an empty one, so ignore empty `ids` if the
    // request selects messages in another way.
    let has_other_choice = body.selection.is_some() || body.all;
    let ids = body
        .ids
        .as_ref()
        .filter(|ids| !(ids.is_empty() && has_other_choice));
    if body.state.is_some() && ids.is_none() {
        let detail = "`state` applies only to `ids`";
        return Err(Problem::contradiction("state", detail));
    }
    let mut selection = match (&body.selection, ids, body.all) {
        (Some(text), None, false) => Selection::parse(cx.local, text, &queue)?,
        (None, Some(ids), false) => {
            let phase = body.state.map(Phase::from);
            return act_on_ids(cx.local, &queue, ids, phase, action).await;
        }
        (None, None, true) if matches!(body.action, Verb::Retry | Verb::Redrive) => {
            Selection::of_dead(cx.local, &queue, body.action == Verb::Redrive).await?
        }
        (None, None, true) => {
            let detail = "select the messages first (POST …/selections) and check their count";
            return Err(Problem::new(Code::SelectionNeeded, detail).with_field("selection"));
        }
        _ => {
            let detail = "specify exactly one of selection, ids and all";
            return Err(Problem::new(Code::SelectionNeeded, detail).with_field("selection"));
        }
    };
    let outcome =
        act_on_selection(cx.local, &mut selection, &action, CHANGED_PER_REQUEST_MAX).await?;
    Ok(Progress {
        done: outcome.done,
        left: selection.remaining(),
        selection: Some(selection.to_token()),
        skipped: outcome.skipped,
    })
}

fn parse_action(body: &bulk::Action) -> Result<BulkOperation, Problem> {
    let to = match (&body.to, body.action) {
        (Some(name), Verb::Move) => Some(parse_queue("to", name)?),
        (None, Verb::Move) => {
            return Err(Problem::contradiction(
                "to",
                "`move` requires a target queue in `to`",
            ));
        }
        (Some(_), _) => return Err(Problem::contradiction("to", "`to` applies only to `move`")),
        (None, _) => None,
    };
    if body.in_flight && body.action != Verb::Delete {
        let detail = "only `delete` can act on messages in flight";
        return Err(Problem::contradiction("in_flight", detail));
    }
    Ok(match (body.action, to) {
        (_, Some(to)) => BulkOperation::Move(to),
        (Verb::Delete, _) => BulkOperation::Delete {
            include_in_flight: body.in_flight,
        },
        (Verb::Release, _) => BulkOperation::Release,
        (Verb::Retry, _) => BulkOperation::Retry,
        (Verb::Redrive | Verb::Move, None) => BulkOperation::Redrive,
    })
}

async fn act_on_ids(
    local: &LocalQueues,
    queue: &TubeName,
    ids: &[String],
    phase: Option<Phase>,
    action: BulkOperation,
) -> Result<Progress, Problem> {
    let (count, max) = (ids.len(), limits::BULK_MESSAGES_MAX);
    if count > max {
        let detail = format!("the request has {count} messages; the limit is {max}");
        return Err(Problem::new(Code::BatchTooLarge, detail).with_field("ids"));
    }
    let jobs = ids.iter().map(|id| parse_id("ids", id));
    let jobs = jobs.collect::<Result<BTreeSet<_>, _>>()?;
    let name = queue.clone();
    let checked_action = action.clone();
    let read = move |replica: &StateView<'_>| {
        replica.machine.tube_id(&name)?;
        let mut eligible = Vec::new();
        let mut skipped = Vec::new();
        for &job in &jobs {
            if phase.is_some_and(|phase| is_in_other_phase(replica, &name, job, phase)) {
                one_message(SkipReason::OtherState, None, job).add_to(&mut skipped);
                continue;
            }
            match replica.machine.bulk_obstacle(&name, job, &checked_action) {
                Some(obstacle) => skipped_for(obstacle, job).add_to(&mut skipped),
                None => eligible.push(job),
            }
        }
        Some((eligible, skipped, replica.machine.cutoff()))
    };
    let (eligible, mut skipped, cutoff) = local.read_queue(queue, read).await?;
    let expected = eligible.len() as u64;
    let done = execute(local, queue, eligible, phase, cutoff, &action).await?;
    Skipped::counted(SkipReason::Changed, expected.saturating_sub(done)).add_to(&mut skipped);
    Ok(Progress {
        done,
        left: 0,
        selection: None,
        skipped,
    })
}

/// Whether a message or dead letter of `queue` is not in `phase`, as the queue's lists show it.
fn is_in_other_phase(replica: &StateView<'_>, queue: &TubeName, job: JobId, phase: Phase) -> bool {
    match replica.machine.message(job) {
        Some(view) if view.queue == *queue => view.phase != phase,
        Some(view) => view.belongs_to(queue) && phase != Phase::Dead,
        None => false,
    }
}

async fn execute(
    local: &LocalQueues,
    queue: &TubeName,
    jobs: Vec<JobId>,
    phase: Option<Phase>,
    cutoff: Cutoff,
    action: &BulkOperation,
) -> Result<u64, Problem> {
    let _slot = match jobs.len() {
        0 | 1 => None,
        _ => Some(local.bulk_slot().await?),
    };
    let (start, is_large) = (Instant::now(), jobs.len() > limits::BULK_MESSAGES_MAX);
    let command = BulkCommand {
        tube: queue.clone(),
        jobs,
        phase,
        cutoff,
        action: action.clone(),
    };
    let result = local.execute(command).await;
    if is_large {
        sleep(start.elapsed().min(PAUSE_MAX)).await;
    }
    result
        .map(u64::from)
        .map_err(|problem| blame_target_queue(problem, action))
}

/// Rewords an error so that it names the target queue, if that is the cause.
fn blame_target_queue(problem: Problem, action: &BulkOperation) -> Problem {
    match (problem.code(), action) {
        (Code::QueueNotFound, BulkOperation::Move(to)) => {
            Problem::no_queue(to.as_str()).with_field("to")
        }
        (Code::QueueClosed, BulkOperation::Move(to)) => Problem::new(
            Code::QueueClosed,
            format!("the target queue {to} is closed"),
        )
        .with_field("to"),
        (Code::QueueFull, _) => {
            let detail = "the messages exceed max_messages or max_bytes of the target queue: select fewer or raise the limit";
            Problem::new(Code::QueueFull, detail)
        }
        _ => problem,
    }
}

/// What one step of an action on a selection has done.
#[derive(Debug, Default)]
pub struct StepOutcome {
    /// The number of messages that were changed.
    pub done: u64,
    pub(crate) skipped: Vec<Skipped>,
}

/// Applies `action` to up to `limit` more messages of the selection.
///
/// All of them are changed by a single command, so neither a refusal nor a crash of this node
/// leaves a request half done.
pub async fn act_on_selection(
    local: &LocalQueues,
    selection: &mut Selection,
    action: &BulkOperation,
    limit: u64,
) -> Result<StepOutcome, Problem> {
    let in_flight = matches!(
        action,
        BulkOperation::Delete {
            include_in_flight: true
        } | BulkOperation::Release
    );
    let is_delete = matches!(action, BulkOperation::Delete { .. });
    let original = selection.clone();
    let search_start = Instant::now();
    let (mut jobs, mut seen) = (Vec::new(), HashSet::new());
    let mut outcome = StepOutcome::default();
    let limit = if selection.has_started_or_exceeds(CHANGED_PER_REQUEST_MAX) {
        limit.min(CHANGED_PER_STEP_MAX)
    } else {
        limit
    };
    let changed_max = limit.min(selection.changes_allowed()) as usize;
    while jobs.len() < changed_max && search_start.elapsed() < SEARCH_TIMEOUT {
        let capacity = changed_max - jobs.len();
        // A deletion reads whole pages and skips the messages over its limit, because its next pass
        // finds them again. Other actions make one pass, so they must not skip any.
        let max = if is_delete {
            PAGE_MESSAGES
        } else {
            PAGE_MESSAGES.min(capacity)
        };
        match selection.next_page(local, max, in_flight).await? {
            Some(mut found) => {
                found.retain(|view| {
                    (in_flight || view.phase != Phase::InFlight) && !seen.contains(&view.job)
                });
                found.truncate(capacity);
                seen.extend(found.iter().map(|view| view.job));
                selection.record_found(found.len());
                // A deletion's next pass would report the same messages again.
                if !is_delete {
                    let count = found.len();
                    remove_skipped(local, selection, action, &mut found, &mut outcome.skipped)?;
                    selection.record_skipped((count - found.len()) as u64);
                }
                jobs.extend(found.iter().map(|view| view.job));
            }
            // A deletion makes another pass, to find the messages that changed their state during
            // this one.
            None if is_delete && selection.search_again() => {}
            None => break,
        }
    }
    if is_delete && selection.remaining() == 0 {
        selection.search_again();
    }
    if jobs.is_empty() {
        return Ok(outcome);
    }
    if !is_delete && original.is_at_start() && selection.remaining() > 0 {
        check_targets(local, original, action).await?;
    }
    outcome.done = execute(
        local,
        selection.queue(),
        jobs,
        selection.phase(),
        selection.cutoff(),
        action,
    )
    .await?;
    selection.record_changed(outcome.done);
    Ok(outcome)
}

/// Checks that the selected messages fit into their target queues. This runs before the first step
/// of an action that takes several, so that it is refused up front instead of halfway. Only the
/// messages found within [`SEARCH_TIMEOUT`] are counted.
async fn check_targets(
    local: &LocalQueues,
    mut selection: Selection,
    action: &BulkOperation,
) -> Result<(), Problem> {
    let mut added: BTreeMap<TubeName, (u64, u64)> = BTreeMap::new();
    let refuses_keys = local.read_local(
        |replica| matches!(action, BulkOperation::Move(to) if replica.machine.refuses_keys(to)),
    )?;
    let start = Instant::now();
    while start.elapsed() < SEARCH_TIMEOUT
        && let Some(mut found) = selection.next_page(local, PAGE_MESSAGES, false).await?
    {
        remove_skipped(local, &selection, action, &mut found, &mut Vec::new())?;
        for message in found {
            if refuses_keys && message.key.is_some() && message.phase != Phase::InFlight {
                return Err(QueueError::KeyWouldBeLost.into());
            }
            let target = match action {
                BulkOperation::Move(to) => Some(to.clone()),
                BulkOperation::Retry => Some(selection.queue().clone()),
                _ => message.dead_letter.map(|dead_letter| dead_letter.queue),
            };
            if let Some(target) = target.filter(|target| *target != message.queue) {
                let (messages, bytes) = added.entry(target).or_default();
                *messages += 1;
                *bytes += u64::from(message.body_bytes);
            }
        }
    }
    let overflows = local.read_local(|replica| {
        added.iter().any(|(to, (messages, bytes))| {
            replica.machine.move_error(to, *messages, *bytes) == Some(QueueError::QueueFull)
        })
    })?;
    if overflows {
        Err(blame_target_queue(QueueError::QueueFull.into(), action))
    } else {
        Ok(())
    }
}

/// Deletes all messages of a queue and returns their number. Messages in flight are deleted only
/// with `include_in_flight`.
pub async fn purge_queue(
    local: &LocalQueues,
    queue: &TubeName,
    include_in_flight: bool,
) -> Result<u64, Problem> {
    let mut selection = Selection::of_all(local, queue).await?;
    let mut done = 0;
    while selection.remaining() > 0 {
        done += act_on_selection(
            local,
            &mut selection,
            &BulkOperation::Delete { include_in_flight },
            CHANGED_PER_STEP_MAX,
        )
        .await?
        .done;
    }
    Ok(done)
}
