//! Lists the workers of all queues and plain tubes, with the messages that they are processing.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use trellis_api::{
    Problem, Request,
    fields::{check_range, message_id, parse_queue},
    permissions::Permission,
    routes,
    tokens::Access,
    workers::{
        ActiveWorker, HeldMessage, LISTED_PER_WORKER_MAX, LISTED_WORKERS_MAX, Worker, Workers,
    },
};
use trellis_queue::{Protocol, WorkerInfo};
use trellis_types::{JobId, SessionId, Timestamp, TubeName};

use super::in_flight::{EXAMINED_MAX, EXAMINED_PER_READ};
use crate::{calendar::Calendar, context::Context, routing::fan_out::GROUP_TIMEOUT};

const LIMIT_DEFAULT: usize = 100;

/// A worker, and whether the entry is for its connections that have ended.
type WorkerKey = (Option<Arc<WorkerInfo>>, bool);

/// A delivery. They sort by their start.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Delivery {
    since: Timestamp,
    job: JobId,
    queue: TubeName,
    orphaned_until: Option<Timestamp>,
}

#[derive(Default)]
struct WorkerActivity {
    queues: BTreeSet<TubeName>,
    waiting: u64,
    polling: u64,
    in_flight: u64,
    longest_running: BTreeSet<Delivery>,
}

impl WorkerActivity {
    fn add_queue(&mut self, queue: TubeName) {
        self.queues.insert(queue);
        if self.queues.len() > LISTED_PER_WORKER_MAX {
            self.queues.pop_last();
        }
    }
}

pub(crate) async fn list(
    cx: &Context<'_>,
    request: Request<routes::ListWorkers>,
) -> Result<Workers, Problem> {
    let query = request.query;
    let limit = check_range(
        "limit",
        query.limit.unwrap_or(LIMIT_DEFAULT),
        1..=LISTED_WORKERS_MAX,
    )?;
    let queue = query.queue.map(|queue| parse_queue("queue", &queue));
    let queue = queue.transpose()?;
    if let Some(queue) = &queue {
        cx.caller
            .check(Permission::Queue(Access::Read, queue.as_str()))?;
    }
    let (local_part, (others, silent_groups)) = tokio::join!(
        list_local(cx, queue, limit),
        cx.query_other_groups::<Workers>(GROUP_TIMEOUT)
    );
    let local_part = local_part?;
    let mut more = false;
    let mut merged: BTreeMap<(Worker, bool), ActiveWorker> = BTreeMap::new();
    for part in others.into_iter().chain([local_part]) {
        more |= part.more;
        for worker in part.workers {
            let key = (worker.worker.clone(), worker.disconnected);
            match merged.get_mut(&key) {
                Some(existing) => merge(existing, worker),
                None => drop(merged.insert(key, worker)),
            }
        }
    }
    let mut workers: Vec<_> = merged.into_values().collect();
    workers
        .sort_by_key(|active| Reverse(active.messages.first().map(|message| message.running_ms)));
    more |= workers.len() > limit;
    workers.truncate(limit);
    Ok(Workers {
        workers,
        more,
        silent_groups,
    })
}

fn merge(existing: &mut ActiveWorker, other: ActiveWorker) {
    existing.waiting += other.waiting;
    existing.polling += other.polling;
    existing.in_flight += other.in_flight;
    existing.queues.extend(other.queues);
    existing.queues.sort();
    existing.queues.dedup();
    existing.queues.truncate(LISTED_PER_WORKER_MAX);
    existing.messages.extend(other.messages);
    existing
        .messages
        .sort_by_key(|message| Reverse(message.running_ms));
    existing.messages.truncate(LISTED_PER_WORKER_MAX);
}

async fn list_local(
    cx: &Context<'_>,
    only_queue: Option<TubeName>,
    limit: usize,
) -> Result<Workers, Problem> {
    let is_wanted = |queue: &TubeName| match &only_queue {
        Some(only_queue) => only_queue == queue,
        None => cx
            .caller
            .may(Permission::Queue(Access::Read, queue.as_str())),
    };
    let mut activities: BTreeMap<WorkerKey, WorkerActivity> = BTreeMap::new();
    let (mut next_job, mut next_session) = (Some(JobId(0)), Some(SessionId::default()));
    let mut now = Timestamp::default();
    for _ in 0..EXAMINED_MAX / EXAMINED_PER_READ {
        let name = only_queue.clone();
        let read = cx.local.read_page(move |replica| {
            let machine = replica.machine;
            // Reservations and sessions have no index by queue, so an idle queue skips their scans.
            if let Some(tube) = name.and_then(|name| machine.tube(&name, replica.now)) {
                next_job.take_if(|_| tube.reserved == 0);
                next_session.take_if(|_| tube.waiting == 0);
            }
            let mut reserved = next_job
                .into_iter()
                .flat_map(|from| machine.reserved_jobs(from));
            let reservations = reserved.by_ref().take(EXAMINED_PER_READ).map(|running| {
                let delivery = Delivery {
                    since: running.since,
                    job: running.job,
                    queue: running.queue.clone(),
                    orphaned_until: running.orphaned_until,
                };
                (machine.worker_of(running.job).cloned(), delivery)
            });
            let reservations: Vec<_> = reservations.collect();
            let mut sessions = next_session
                .into_iter()
                .flat_map(|from| machine.sessions_from(from));
            let (mut waits, mut examined) = (Vec::new(), 0);
            while examined < EXAMINED_PER_READ
                && let Some((_, worker, tubes)) = sessions.next()
            {
                examined += tubes.len().max(1);
                waits.push((worker.cloned(), tubes.to_vec()));
            }
            let rest = (
                reserved.next().map(|running| running.job),
                sessions.next().map(|entry| entry.0),
            );
            (reservations, waits, rest, replica.now)
        });
        let (reservations, waits, rest, at) = read.await?;
        (next_job, next_session) = rest;
        now = at;
        for (worker, reservation) in reservations
            .into_iter()
            .filter(|(_, reservation)| is_wanted(&reservation.queue))
        {
            let key = (worker, reservation.orphaned_until.is_some());
            let activity = activities.entry(key).or_default();
            activity.in_flight += 1;
            activity.add_queue(reservation.queue.clone());
            activity.longest_running.insert(reservation);
            if activity.longest_running.len() > LISTED_PER_WORKER_MAX {
                activity.longest_running.pop_last();
            }
        }
        for (worker, mut tubes) in waits {
            tubes.retain(is_wanted);
            if !tubes.is_empty() {
                let activity = activities.entry((worker, false)).or_default();
                activity.waiting += 1;
                tubes.into_iter().for_each(|tube| activity.add_queue(tube));
            }
        }
        if rest == (None, None) {
            break;
        }
    }
    let (pollers, has_more_pollers) = cx
        .local
        .node()?
        .data_plane()
        .pollers(only_queue.as_ref())
        .await;
    for poller in pollers {
        let tubes = poller
            .tubes
            .iter()
            .filter_map(|tube| TubeName::parse(tube.as_bytes()).ok());
        let tubes: Vec<_> = tubes.filter(is_wanted).collect();
        if !tubes.is_empty() {
            let worker = WorkerInfo::from_address(Protocol::Beanstalk, poller.address);
            let activity = activities.entry((Some(worker), false)).or_default();
            activity.polling += poller.connections;
            tubes.into_iter().for_each(|tube| activity.add_queue(tube));
        }
    }
    let more = has_more_pollers
        || next_job.is_some()
        || next_session.is_some()
        || activities.len() > limit;
    let mut activities: Vec<_> = activities.into_iter().collect();
    activities.sort_by_key(|(_, entry)| {
        entry
            .longest_running
            .first()
            .map_or(u64::MAX, |delivery| delivery.since.0)
    });
    let calendar = cx.local.calendar(now)?;
    let workers = activities.into_iter().take(limit);
    Ok(Workers {
        workers: workers
            .map(|(key, entry)| render(key, entry, calendar))
            .collect(),
        more,
        silent_groups: Vec::new(),
    })
}

fn render(
    (worker, disconnected): WorkerKey,
    activity: WorkerActivity,
    calendar: Calendar,
) -> ActiveWorker {
    let now = calendar.now;
    let messages = activity.longest_running.into_iter().map(
        |Delivery {
             since,
             job,
             queue,
             orphaned_until,
         }| {
            // A reservation that was made below feature level 2 has no start time.
            let since = if since.0 == 0 { now } else { since };
            HeldMessage {
                id: message_id(job),
                queue: queue.to_string(),
                since: calendar.format(since),
                running_ms: now.ms_since(since),
                returns_in_ms: orphaned_until.map(|until| until.ms_since(now)),
            }
        },
    );
    ActiveWorker {
        worker: worker.as_deref().map_or(Worker::UNKNOWN, Into::into),
        disconnected,
        queues: activity.queues.iter().map(ToString::to_string).collect(),
        waiting: activity.waiting,
        polling: activity.polling,
        in_flight: activity.in_flight,
        messages: messages.collect(),
    }
}
