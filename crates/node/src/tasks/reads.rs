//! Serves reads, such as `peek` and `stats`, without writing to the log.
//!
//! A linearizable read requests a read index from the leader, waits until this node has applied it,
//! and then reads the local state machine. All queued reads share one request. A read cannot join a
//! request that has already been sent, because that index could miss a write that completed before
//! the read began.
//!
//! A *poll*, which is a reserve or pull with a timeout of zero, is treated as a read while no job
//! is ready for it and its session has no reservation, so that idle workers write no entries. This
//! excludes a pull with an idempotency key, and a poll that is submitted while earlier requests of
//! its session are unanswered. With `reads = "local"`, reads skip the read index, but polls do not.
//! See design 6.2 and 8.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tracing::debug;
use trellis_consensus::{BodyStore, time};
use trellis_queue::{Machine, TubeCursor, TubeView};
use trellis_types::{JobId, Timestamp, TubeName, limits};

use super::{
    claims::await_holder, read_index::read_index, rights_checks, stats,
    unused_tubes::find_unused_tubes,
};
use crate::{
    ReadConsistency, SessionReply, TubeStats,
    context::{NodeContext, RunningParts, submit_ready_polls, wait_for_closing_sessions},
    session::{PendingRead, ReadQuery},
};

/// Queued reads wait only while this many times as many are in flight. Most reads thus take one
/// round trip, and the number of requests grows only with the logarithm of the number of readers.
const IN_FLIGHT_PER_QUEUED_READ: usize = 8;
/// A poll may name a thousand tubes, so only this many are executed in one piece.
const POLLS_PER_READ: usize = 128;
/// The timeout of one read index request.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Takes reads from the queue and serves them in batches, until the data plane shuts down.
pub(crate) async fn serve_reads(context: Arc<NodeContext>, running: RunningParts) {
    let in_flight = Arc::new(AtomicUsize::new(0));
    loop {
        context.reads.wakeup.notified().await;
        let reads = serve_local_reads(&context, &running, context.reads.take());
        let count = reads.len();
        if count == 0 || count * IN_FLIGHT_PER_QUEUED_READ < in_flight.load(Ordering::Relaxed) {
            context.reads.pending.lock().extend(reads);
            continue;
        }
        in_flight.fetch_add(count, Ordering::Relaxed);
        let (context, running, in_flight) = (context.clone(), running.clone(), in_flight.clone());
        tokio::spawn(async move {
            serve_read_batch(&context, &running, reads).await;
            in_flight.fetch_sub(count, Ordering::Relaxed);
            context.reads.wakeup.notify_one();
        });
    }
}

/// With `reads = "local"`, executes all reads at once, except those for commands. Returns the reads
/// that need a read index.
fn serve_local_reads(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    mut reads: Vec<PendingRead>,
) -> Vec<PendingRead> {
    rights_checks::start_local_checks(context, running, &mut reads);
    let now = time::now();
    if context.settings.reads == ReadConsistency::Local {
        let (polls, others): (Vec<_>, Vec<_>) = reads
            .into_iter()
            .partition(|pending| pending.query.is_for_command());
        execute_reads(
            context,
            running,
            others,
            context.clock.estimate_at(now).unwrap_or_default(),
        );
        return polls;
    }
    reads
}

/// Gets a read index, waits until it is applied, and executes the reads. Retries with backoff until
/// all of them have timed out or their sessions have ended.
async fn serve_read_batch(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    mut reads: Vec<PendingRead>,
) {
    let mut backoff = BACKOFF_MIN;
    loop {
        reads.retain(|pending| context.with_sessions(|sessions| sessions.is_read_pending(pending)));
        if reads.is_empty() {
            return;
        }
        let result = tokio::time::timeout(READ_INDEX_TIMEOUT, read_index(context, running)).await;
        let error = match result {
            Ok(Ok((index, timestamp))) => {
                match running
                    .consensus
                    .wait_applied(index, context.settings.commit_timeout)
                    .await
                {
                    Ok(()) => {
                        let polls =
                            |pending: &mut PendingRead| matches!(pending.query, ReadQuery::Poll(_));
                        let mut polls: Vec<_> = reads.extract_if(.., polls).collect();
                        execute_reads(context, running, reads, timestamp);
                        if !polls.is_empty() {
                            wait_for_closing_sessions(context, running).await;
                        }
                        while polls.len() > POLLS_PER_READ {
                            let first = polls.drain(..POLLS_PER_READ).collect();
                            execute_reads(context, running, first, timestamp);
                            tokio::task::yield_now().await;
                        }
                        execute_reads(context, running, polls, timestamp);
                        return;
                    }
                    Err(_) => "timed out waiting for entries to be applied".to_owned(),
                }
            }
            Ok(Err(error)) => error,
            Err(_) => "timed out waiting for a response".to_owned(),
        };
        debug!(error, reads = reads.len(), "no read index");
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
        // The next request has not been sent yet, so newly queued reads can share it.
        reads.extend(serve_local_reads(context, running, context.reads.take()));
    }
}

/// Executes the reads on this node's state machine at the cluster time `timestamp`. The caller has
/// ensured that the state is recent enough.
fn execute_reads(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    mut reads: Vec<PendingRead>,
    timestamp: Timestamp,
) {
    if reads.is_empty() {
        return;
    }
    submit_ready_polls(context, running, &mut reads);
    rights_checks::check_jobs(context, running, &mut reads);
    reads.retain(|pending| {
        let ReadQuery::Holder(job, holder) = pending.query else {
            return true;
        };
        tokio::spawn(await_holder(
            context.clone(),
            running.clone(),
            pending.clone(),
            job,
            holder,
        ));
        false
    });
    let mut member_queries: BTreeMap<MemberQuery, Vec<PendingRead>> = BTreeMap::new();
    let mut other_reads = Vec::with_capacity(reads.len());
    for pending in reads {
        match MemberQuery::of(&pending.query) {
            Some(query) => member_queries.entry(query).or_default().push(pending),
            None => other_reads.push(pending),
        }
    }
    let replies: Vec<_> = running.consensus.with_machine(|machine| {
        let now = timestamp.max(machine.now());
        other_reads
            .iter()
            .map(|pending| read_machine(machine, now, &pending.query, &*context.bodies))
            .collect()
    });
    complete_reads(context, other_reads.into_iter().zip(replies));
    for (query, mut reads) in member_queries {
        let context = context.clone();
        let running = running.clone();
        tokio::spawn(async move {
            let _permit = context.reads.member_queries.acquire().await;
            context.with_sessions(|table| reads.retain(|pending| table.is_read_pending(pending)));
            if !reads.is_empty() {
                // Boxing the future saves its memory while the task waits for a permit.
                Box::pin(query.execute(&context, &running, reads, timestamp)).await;
            }
        });
    }
}

/// A read that needs the other members. Equal reads of one batch share a query.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MemberQuery {
    ListTubes,
    Stats,
    StatsTube(TubeName),
    BeforePause(TubeName),
}

impl MemberQuery {
    fn of(read: &ReadQuery) -> Option<Self> {
        match read {
            ReadQuery::ListTubes => Some(Self::ListTubes),
            ReadQuery::Stats => Some(Self::Stats),
            ReadQuery::StatsTube(tube) => Some(Self::StatsTube(tube.clone())),
            ReadQuery::BeforePause(tube) => Some(Self::BeforePause(tube.clone())),
            ReadQuery::Poll(_)
            | ReadQuery::Peek(_)
            | ReadQuery::PeekReady(_)
            | ReadQuery::PeekDelayed(_)
            | ReadQuery::PeekBuried(_)
            | ReadQuery::StatsJob(_)
            | ReadQuery::Rights(_)
            | ReadQuery::Holder(..) => None,
        }
    }

    async fn execute(
        self,
        context: &Arc<NodeContext>,
        running: &RunningParts,
        reads: Vec<PendingRead>,
        timestamp: Timestamp,
    ) {
        match self {
            Self::ListTubes => list_tubes(context, running, reads).await,
            Self::Stats => server_stats(context, running, reads).await,
            Self::StatsTube(tube) => {
                let stats = stats_tube(context, running, &tube, timestamp).await;
                let reply = || match &stats {
                    Some(stats) => SessionReply::TubeStats(Box::new(stats.clone())),
                    None => SessionReply::NotFound,
                };
                complete_reads(context, reads.into_iter().map(|read| (read, reply())));
            }
            Self::BeforePause(tube) if is_unused(context, running, &tube).await => {
                let replies = reads.into_iter().map(|read| (read, SessionReply::NotFound));
                complete_reads(context, replies);
            }
            Self::BeforePause(_) => {
                for pending in reads {
                    context.with_sessions(|table| table.submit_after_read(&pending, time::now()));
                }
            }
        }
    }
}

fn complete_reads(
    context: &NodeContext,
    replies: impl IntoIterator<Item = (PendingRead, SessionReply)>,
) {
    let now = time::now();
    context.with_sessions(|sessions| {
        for (pending, reply) in replies {
            sessions.complete_read(&pending, reply, now);
        }
    });
}

fn read_machine(
    machine: &Machine,
    now: Timestamp,
    read: &ReadQuery,
    bodies: &dyn BodyStore,
) -> SessionReply {
    let found = |job: Option<JobId>| match job.and_then(|job| machine.job(job, now)) {
        Some(view) => SessionReply::Found {
            job: view.id,
            body: bodies
                .pin_body(view.id, view.body_bytes)
                .without_trailer(machine.trailer_bytes(view.id)),
        },
        None => SessionReply::NotFound,
    };
    match read {
        // `submit_ready_polls` has just found no job for this poll.
        ReadQuery::Poll(_) => SessionReply::TimedOut,
        ReadQuery::Peek(job) => found(Some(*job)),
        ReadQuery::PeekReady(tube) => found(machine.peek_ready(tube)),
        ReadQuery::PeekDelayed(tube) => found(machine.peek_delayed(tube)),
        ReadQuery::PeekBuried(tube) => found(machine.peek_buried(tube)),
        ReadQuery::StatsJob(job) => machine
            .job(*job, now)
            .map_or(SessionReply::NotFound, |view| {
                SessionReply::JobStats(Box::new(view))
            }),
        // These need other nodes or the session, so `execute_reads` handles them separately.
        ReadQuery::ListTubes
        | ReadQuery::Stats
        | ReadQuery::StatsTube(_)
        | ReadQuery::BeforePause(_)
        | ReadQuery::Rights(_)
        | ReadQuery::Holder(..) => SessionReply::InternalError,
    }
}

async fn list_tubes(context: &Arc<NodeContext>, running: &RunningParts, reads: Vec<PendingRead>) {
    let unused = find_unused_tubes(context, running, None).await;
    // Each reply lists every tube, and only the reply budget limits their total size, so they are
    // built and delivered one at a time.
    for pending in reads {
        let (mut tubes, mut next) = (Vec::new(), Some(TubeCursor::default()));
        while let Some(start) = next {
            next = running.consensus.with_machine(|machine| {
                let (page, next) = machine.tube_page(start, limits::TUBES_PER_READ);
                let visible = page.into_iter().filter(|tube| !unused.hides(machine, tube));
                tubes.extend(visible.cloned());
                next
            });
            tokio::task::yield_now().await;
        }
        complete_reads(context, [(pending, SessionReply::Tubes(tubes))]);
    }
}

async fn is_unused(context: &NodeContext, running: &RunningParts, tube: &TubeName) -> bool {
    let unused = find_unused_tubes(context, running, Some(tube)).await;
    let consensus = &running.consensus;
    consensus.with_machine(|machine| unused.hides(machine, tube))
}

/// Executes `stats`, which combines the state machine with the counters of all members.
async fn server_stats(context: &Arc<NodeContext>, running: &RunningParts, reads: Vec<PendingRead>) {
    let (counters, unused) = tokio::join!(
        stats::collect_counters(context, running, None),
        find_unused_tubes(context, running, None),
    );
    let view = running.consensus.with_machine(|machine| {
        let mut view = machine.server();
        view.tubes -= unused.count(machine);
        view
    });
    let stats = Box::new(counters.into_server_stats(context, running, view));
    let replies = reads
        .into_iter()
        .map(|read| (read, SessionReply::ServerStats(stats.clone())));
    complete_reads(context, replies);
}

/// Executes `stats-tube`, which combines the state machine with the counters of all members.
/// Returns `None` if the tube does not exist.
async fn stats_tube(
    context: &Arc<NodeContext>,
    running: &RunningParts,
    tube: &TubeName,
    timestamp: Timestamp,
) -> Option<TubeStats> {
    let view = |machine: &Machine| machine.tube(tube, timestamp.max(machine.now()));
    running.consensus.with_machine(view)?;
    let (counters, is_unused) = tokio::join!(
        stats::collect_counters(context, running, Some(tube)),
        is_unused(context, running, tube),
    );
    match running.consensus.with_machine(view) {
        Some(view) if !is_unused => Some(TubeStats {
            view: TubeView {
                waiting: view.waiting.saturating_add(counters.waiting),
                ..view
            },
            using: counters.using,
            watching: counters.watching,
        }),
        _ => None,
    }
}
