//! The workers of all queues and plain tubes, and what they hold.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_api::{
    Problem, Request,
    fields::{message_id, parse_queue, within},
    routes,
    tokens::Access,
    workers::{ActiveWorker, HeldMessage, Worker, Workers},
};
use trellis_queue::WorkerInfo;
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use super::in_flight::{EXAMINED_MAX, EXAMINED_PER_READ};
use crate::{
    auth::permissions::Permission, calendar::Calendar, context::Context,
    routing::fan_out::GROUP_TIMEOUT,
};

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// The most messages, and the most queues, that are listed for one worker.
const LISTED_MAX: usize = 20;

#[derive(Default)]
struct Activity {
    queues: BTreeSet<TubeName>,
    waiting: u64,
    in_flight: u64,
    longest: BTreeSet<(Timestamp, JobId, TubeName)>,
}

impl Activity {
    fn add_queue(&mut self, queue: TubeName) {
        self.queues.insert(queue);
        if self.queues.len() > LISTED_MAX {
            self.queues.pop_last();
        }
    }
}

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListWorkers>,
) -> Result<Workers, Problem> {
    let query = request.query;
    let limit = within("limit", query.limit.unwrap_or(LIMIT_DEFAULT), 1..=LIMIT_MAX)?;
    let queue = query.queue.map(|queue| parse_queue("queue", &queue));
    let queue = queue.transpose()?;
    if let Some(queue) = &queue {
        cx.caller
            .check(Permission::Queue(Access::Read, queue.as_str()))?;
    }
    let (own, (others, silent_groups)) = tokio::join!(
        list_local(cx, queue, limit),
        cx.other_groups::<Workers>(GROUP_TIMEOUT)
    );
    let own = own?;
    let mut more = false;
    let mut merged: BTreeMap<Worker, ActiveWorker> = BTreeMap::new();
    for part in others.into_iter().chain([own]) {
        more |= part.more;
        for worker in part.workers {
            match merged.get_mut(&worker.worker) {
                Some(known) => merge(known, worker),
                None => drop(merged.insert(worker.worker.clone(), worker)),
            }
        }
    }
    let mut workers: Vec<_> = merged.into_values().collect();
    workers.sort_by_key(|it| Reverse(it.messages.first().map(|message| message.running_ms)));
    more |= workers.len() > limit;
    workers.truncate(limit);
    Ok(Workers {
        workers,
        more,
        silent_groups,
    })
}

fn merge(known: &mut ActiveWorker, other: ActiveWorker) {
    known.waiting += other.waiting;
    known.in_flight += other.in_flight;
    known.queues.extend(other.queues);
    known.queues.sort();
    known.queues.dedup();
    known.queues.truncate(LISTED_MAX);
    known.messages.extend(other.messages);
    known.messages.sort_by_key(|it| Reverse(it.running_ms));
    known.messages.truncate(LISTED_MAX);
}

async fn list_local(
    cx: &Context<'_>,
    only: Option<TubeName>,
    limit: usize,
) -> Result<Workers, Problem> {
    let is_wanted = |queue: &TubeName| match &only {
        Some(only) => only == queue,
        None => cx
            .caller
            .may(Permission::Queue(Access::Read, queue.as_str())),
    };
    let mut all: BTreeMap<Option<Arc<WorkerInfo>>, Activity> = BTreeMap::new();
    let (mut next_job, mut next_session) = (Some(JobId(0)), Some(SessionId::default()));
    let mut now = Timestamp::default();
    for _ in 0..EXAMINED_MAX / EXAMINED_PER_READ {
        let read = cx.local.read_linearizable(move |replica| {
            let machine = replica.machine;
            let mut held = next_job.into_iter().flat_map(|from| machine.held(from));
            let holds = held
                .by_ref()
                .take(EXAMINED_PER_READ)
                .map(|(job, queue, since)| {
                    (machine.worker_of(job).cloned(), (since, job, queue.clone()))
                });
            let holds: Vec<_> = holds.collect();
            let mut sessions = next_session
                .into_iter()
                .flat_map(|from| machine.waiters(from));
            let (mut waits, mut examined) = (Vec::new(), 0);
            while examined < EXAMINED_PER_READ
                && let Some((_, worker, tubes)) = sessions.next()
            {
                examined += tubes.len().max(1);
                waits.push((worker.cloned(), tubes.to_vec()));
            }
            let rest = (held.next().map(|it| it.0), sessions.next().map(|it| it.0));
            (holds, waits, rest, replica.now)
        });
        let (holds, waits, rest, at) = read.await?;
        (next_job, next_session) = rest;
        now = at;
        for (worker, hold) in holds.into_iter().filter(|(_, hold)| is_wanted(&hold.2)) {
            let activity = all.entry(worker).or_default();
            activity.in_flight += 1;
            activity.add_queue(hold.2.clone());
            activity.longest.insert(hold);
            if activity.longest.len() > LISTED_MAX {
                activity.longest.pop_last();
            }
        }
        for (worker, mut tubes) in waits {
            tubes.retain(is_wanted);
            if !tubes.is_empty() {
                let activity = all.entry(worker).or_default();
                activity.waiting += 1;
                tubes.into_iter().for_each(|tube| activity.add_queue(tube));
            }
        }
        if rest == (None, None) {
            break;
        }
    }
    let more = next_job.is_some() || next_session.is_some() || all.len() > limit;
    let mut all: Vec<_> = all.into_iter().collect();
    all.sort_by_key(|(_, it)| it.longest.first().map_or(u64::MAX, |(since, ..)| since.0));
    let workers = all.into_iter().take(limit);
    Ok(Workers {
        workers: workers
            .map(|(who, it)| render(who.as_deref(), it, now))
            .collect(),
        more,
        silent_groups: Vec::new(),
    })
}

fn render(worker: Option<&WorkerInfo>, activity: Activity, now: Timestamp) -> ActiveWorker {
    let calendar = Calendar::at(now);
    let messages = activity.longest.into_iter().map(|(since, job, queue)| {
        // A hold from before feature level 2 has no start.
        let since = if since.0 == 0 { now } else { since };
        HeldMessage {
            id: message_id(job),
            queue: queue.to_string(),
            since: calendar.text(since),
            running_ms: now.ms_since(since),
        }
    });
    ActiveWorker {
        worker: worker.map_or(Worker::UNKNOWN, Into::into),
        queues: activity.queues.iter().map(ToString::to_string).collect(),
        waiting: activity.waiting,
        in_flight: activity.in_flight,
        messages: messages.collect(),
    }
}
