//! Deleting, retrying, redriving and moving messages in bulk.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use trellis_api::{
    Code, Problem, Request,
    bulk::{self, Progress, Verb},
    fields::{parse_id, parse_queue},
    routes,
};
use trellis_queue::managed::{Act, Action, Before, Phase, Refusal};
use trellis_types::{JobId, TubeName, limits};

use super::selections::Selection;
use crate::{
    context::Context,
    local::{LocalQueues, StateView},
    routing::placement::check_same_group,
};

/// The most messages that one request changes, and how long it searches for them.
const CHANGED_MAX: u64 = 10_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The most messages that one read collects.
const PAGE: usize = 1_000;
/// An unfinished action pauses for as long as its command took, up to this limit, so that other clients make progress.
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
        Action::Move(to) => {
            cx.caller.check_send(to.as_str())?;
            check_same_group(cx.local, &queue, "to", to)?;
        }
        // A redrive can reach any queue. Callers with fewer permissions can use `retry`.
        Action::Redrive => cx.caller.check_send("*")?,
        Action::Delete { .. } | Action::Retry => {}
    }
    let mut selection = match (&body.selection, &body.ids, body.all) {
        (Some(text), None, false) => Selection::parse(cx.local, text, &queue)?,
        (None, Some(ids), false) => {
            let done = act_on_ids(cx.local, &queue, ids, action).await?;
            let (left, selection) = (0, None);
            return Ok(Progress {
                done,
                left,
                selection,
            });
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
    let done = act_on_selection(cx.local, &mut selection, &action, CHANGED_MAX).await?;
    Ok(Progress {
        done,
        left: selection.left(),
        selection: Some(selection.text()),
    })
}

fn parse_action(body: &bulk::Action) -> Result<Action, Problem> {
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
        (_, Some(to)) => Action::Move(to),
        (Verb::Delete, _) => Action::Delete {
            held: body.in_flight,
        },
        (Verb::Retry, _) => Action::Retry,
        (Verb::Redrive | Verb::Move, None) => Action::Redrive,
    })
}

async fn act_on_ids(
    local: &LocalQueues,
    queue: &TubeName,
    ids: &[String],
    action: Action,
) -> Result<u64, Problem> {
    let (found, max) = (ids.len(), limits::ACTED_ON_MAX);
    if found > max {
        let detail = format!("the request has {found} messages; the limit is {max}");
        return Err(Problem::new(Code::BatchTooLarge, detail).with_field("ids"));
    }
    let jobs = ids.iter().map(|id| parse_id("ids", id));
    let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    let name = queue.clone();
    let read = move |replica: &StateView<'_>| {
        let exists = replica.machine.queue(&name, replica.now).is_some();
        exists.then(|| replica.machine.before())
    };
    let before = local.read_linearizable(read).await?;
    let before = before.ok_or_else(|| Problem::no_queue(queue.as_str()))?;
    execute(local, queue, jobs, None, before, &action).await
}

async fn execute(
    local: &LocalQueues,
    queue: &TubeName,
    jobs: Vec<JobId>,
    phase: Option<Phase>,
    before: Before,
    action: &Action,
) -> Result<u64, Problem> {
    let act = Act {
        tube: queue.clone(),
        jobs,
        phase,
        before,
        action: action.clone(),
    };
    local
        .execute(act)
        .await
        .map(u64::from)
        .map_err(|problem| explain(problem, action))
}

/// Says that a refusal concerns the target queue.
fn explain(problem: Problem, action: &Action) -> Problem {
    match (problem.code(), action) {
        (Code::QueueNotFound, Action::Move(to)) => Problem::no_queue(to.as_str()).with_field("to"),
        (Code::QueueClosed, Action::Move(to)) => Problem::new(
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

/// Changes up to `limit` more messages with a single command, so that neither a refusal nor the death of this node leaves
/// a request half done.
pub async fn act_on_selection(
    local: &LocalQueues,
    selection: &mut Selection,
    action: &Action,
    limit: u64,
) -> Result<u64, Problem> {
    let in_flight = matches!(action, Action::Delete { held: true });
    let is_delete = matches!(action, Action::Delete { .. });
    let original = selection.clone();
    let begin = Instant::now();
    let (mut jobs, mut seen) = (Vec::new(), HashSet::new());
    let changed_max = limit.min(selection.allowance()) as usize;
    while jobs.len() < changed_max && begin.elapsed() < SEARCH_TIMEOUT {
        let capacity = changed_max - jobs.len();
        // A deletion searches again, so it can skip what does not fit; it also reads past what it has collected.
        let max = if is_delete { PAGE } else { PAGE.min(capacity) };
        match selection.next(local, max, in_flight).await? {
            Some(found) => {
                let known = jobs.len();
                let found = found
                    .iter()
                    .filter(|it| in_flight || it.phase != Phase::InFlight);
                jobs.extend(
                    found
                        .map(|it| it.job)
                        .filter(|job| seen.insert(*job))
                        .take(capacity),
                );
                selection.found(jobs.len() - known);
            }
            // A second search finds messages that changed their state during the first.
            None if is_delete && selection.search_again() => {}
            None => break,
        }
    }
    if is_delete && selection.left() == 0 {
        selection.search_again();
    }
    if jobs.is_empty() {
        return Ok(0);
    }
    if !is_delete && original.is_at_start() && selection.left() > 0 {
        check_targets(local, original, action).await?;
    }
    let start = Instant::now();
    let done = execute(
        local,
        selection.queue(),
        jobs,
        selection.phase(),
        selection.before(),
        action,
    )
    .await?;
    selection.done(done);
    if selection.left() > 0 {
        sleep(start.elapsed().min(PAUSE_MAX)).await;
    }
    Ok(done)
}

/// Refuses an operation of several requests before the first one, if a later one would not fit into its target.
async fn check_targets(
    local: &LocalQueues,
    mut selection: Selection,
    action: &Action,
) -> Result<(), Problem> {
    let mut added: BTreeMap<TubeName, (u64, u64)> = BTreeMap::new();
    let begin = Instant::now();
    while begin.elapsed() < SEARCH_TIMEOUT
        && let Some(found) = selection.next(local, PAGE, false).await?
    {
        for message in found {
            let target = match action {
                Action::Move(to) => Some(to.clone()),
                Action::Retry => Some(selection.queue().clone()),
                _ => message.death.map(|death| death.queue),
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
            replica.machine.move_refusal(to, *messages, *bytes) == Some(Refusal::QueueFull)
        })
    })?;
    match overflows {
        true => Err(explain(Refusal::QueueFull.into(), action)),
        false => Ok(()),
    }
}

/// Deletes all messages, those in flight only if `held`, and returns their number.
pub async fn purge_queue(
    local: &LocalQueues,
    queue: &TubeName,
    held: bool,
) -> Result<u64, Problem> {
    let mut selection = Selection::of_all(local, queue).await?;
    let mut done = 0;
    while selection.left() > 0 {
        done +=
            act_on_selection(local, &mut selection, &Action::Delete { held }, CHANGED_MAX).await?;
    }
    Ok(done)
}

/// Deletes the selected messages, including those in flight, before their queue is deleted.
pub(crate) async fn delete_selected(
    local: &LocalQueues,
    mut selection: Selection,
) -> Result<(), Problem> {
    let done = act_on_selection(
        local,
        &mut selection,
        &Action::Delete { held: true },
        CHANGED_MAX,
    )
    .await?;
    match selection.left() {
        0 => Ok(()),
        left => {
            let detail = format!(
                "{done} messages were deleted and {left} remain: repeat this request with `selection`"
            );
            Err(Problem::new(Code::NotEmpty, detail).with_selection(selection.text()))
        }
    }
}
