use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::{Notify, oneshot};
use trellis_consensus::raft::TypeConfig;
use trellis_types::seeded::{Bug, planted};

use super::engine::{LogEngine, LogOp};
use super::view::{LogView, index_after};
use super::{Entry, LogId, Vote, names};
use crate::codec;
use crate::failure::FailureLatch;
use crate::metrics::LogMetrics;
use crate::options::LogOptions;
use crate::watermarks::Watermarks;

/// What the store, its readers and its writer thread share.
pub(super) struct LogContext {
    pub(super) options: LogOptions,
    pub(super) engine: Arc<dyn LogEngine>,
    pub(super) failure: FailureLatch,
    pub(super) watermarks: Arc<Watermarks>,
    pub(super) metrics: LogMetrics,
    pub(super) view: RwLock<LogView>,
    queue: Mutex<WriteQueue>,
    work_available: Condvar,
    space_available: Notify,
}

/// What waits for the writer, in order: votes, appends, truncations and purges share it.
#[derive(Default)]
struct WriteQueue {
    requests: VecDeque<QueuedRequest>,
    bytes: usize,
    /// Since when a write is under way, if there is one.
    write_started_at: Option<Instant>,
    /// No more work comes; what is there is still written.
    closed: bool,
    /// The writer is gone: nothing would ever be written.
    writer_stopped: bool,
}

struct QueuedRequest {
    queued_at: Instant,
    bytes: usize,
    kind: WriteRequest,
}

/// One thing to write, and whom to tell when it is on disk.
pub(super) enum WriteRequest {
    Append {
        entries: Vec<Entry>,
        done: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes what is behind `after` and below `end`.
    Truncate {
        after: Option<LogId>,
        end: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes what is from `start` up to `upto`.
    Purge { start: u64, up_to: LogId },
}

impl LogContext {
    pub(super) fn new(
        options: LogOptions,
        engine: Arc<dyn LogEngine>,
        failure: FailureLatch,
        watermarks: Arc<Watermarks>,
        view: LogView,
    ) -> Self {
        Self {
            options,
            engine,
            failure,
            watermarks,
            metrics: LogMetrics::default(),
            view: RwLock::new(view),
            queue: Mutex::default(),
            work_available: Condvar::new(),
            space_available: Notify::new(),
        }
    }

    /// Queues one thing; it is written with everything else that waits then.
    pub(super) fn submit(&self, bytes: usize, request: WriteRequest) -> io::Result<()> {
        self.failure.check()?;
        let mut queue = self.queue.lock();
        if queue.writer_stopped || queue.closed {
            return Err(io::Error::other("the log is closed"));
        }
        queue.bytes += bytes;
        queue.requests.push_back(QueuedRequest {
            queued_at: Instant::now(),
            bytes,
            kind: request,
        });
        self.work_available.notify_one();
        Ok(())
    }

    /// Waits until the queue has room. One item of any size is let in when it is empty.
    pub(super) async fn wait_for_space(&self) -> io::Result<()> {
        loop {
            let freed = self.space_available.notified();
            self.failure.check()?;
            if self.queue.lock().bytes < self.options.queue_bytes {
                return Ok(());
            }
            freed.await;
        }
    }

    /// For how long nothing has come onto the disk although something waits for it. A long queue
    /// before a disk that moves is no hang.
    pub(super) fn stalled_for(&self) -> Option<Duration> {
        let queue = self.queue.lock();
        let since = queue
            .write_started_at
            .or_else(|| queue.requests.front().map(|request| request.queued_at))?;
        Some(since.elapsed())
    }

    /// Something failed: those who wait for room should not go on.
    pub(super) fn wake(&self) {
        self.space_available.notify_waiters();
        self.watermarks.wake();
    }

    /// What waits is still written; then the writer ends.
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.work_available.notify_all();
    }

    /// Takes what waits, as much as goes with one sync. `None` when there will be nothing more.
    fn next_batch(&self) -> Option<VecDeque<QueuedRequest>> {
        let mut queue = self.queue.lock();
        queue.write_started_at = None;
        while queue.requests.is_empty() {
            if queue.closed {
                queue.writer_stopped = true;
                return None;
            }
            self.work_available.wait(&mut queue);
        }
        let mut bytes = 0;
        let mut count = 0;
        for request in &queue.requests {
            if count > 0 && bytes + request.bytes > self.options.batch_bytes {
                break;
            }
            bytes += request.bytes;
            count += 1;
        }
        let rest = queue.requests.split_off(count);
        let batch = std::mem::replace(&mut queue.requests, rest);
        queue.write_started_at = batch.front().map(|_| Instant::now());
        queue.bytes -= bytes;
        self.space_available.notify_waiters();
        Some(batch)
    }

    /// Nothing will be written any more: says so to everybody who waits.
    fn fail_all(&self, requests: VecDeque<QueuedRequest>, reason: &str) {
        let queued = {
            let mut queue = self.queue.lock();
            queue.writer_stopped = true;
            queue.bytes = 0;
            std::mem::take(&mut queue.requests)
        };
        for request in requests.into_iter().chain(queued) {
            let error = io::Error::other(reason.to_owned());
            match request.kind {
                WriteRequest::Append { done, .. } => done.io_completed(Err(error)),
                // Who does not listen any more does not need to know.
                WriteRequest::Vote { done, .. } | WriteRequest::Truncate { done, .. } => {
                    let _ = done.send(Err(error));
                }
                WriteRequest::Purge { .. } => {}
            }
        }
    }
}

/// The only one who writes. Everything that was queued while the previous sync ran goes with the
/// next one.
pub(super) struct LogWriter {
    context: Arc<LogContext>,
    /// The last entry on disk.
    last_synced: Option<LogId>,
    /// What the disk says is committed.
    committed: Option<LogId>,
}

impl LogWriter {
    pub(super) fn new(
        context: Arc<LogContext>,
        last_synced: Option<LogId>,
        committed: Option<LogId>,
    ) -> Self {
        Self {
            context,
            last_synced,
            committed,
        }
    }

    pub(super) fn run(mut self) {
        let context = self.context.clone();
        while let Some(requests) = context.next_batch() {
            if context.failure.has_failed() {
                context.fail_all(requests, "an earlier write failed");
                break;
            }
            let mut result = self.write(&requests);
            if result.is_err() && planted(Bug::FsyncErrorTrusted) {
                result = self.write(&requests);
            }
            match result {
                Ok(()) => self.acknowledge(requests),
                Err(error) => {
                    let error = context
                        .failure
                        .stop_on_error("cannot write the raft log", &error);
                    context.fail_all(requests, &error.to_string());
                    break;
                }
            }
        }
    }

    /// One write with one sync for all of `ops`.
    fn write(&mut self, requests: &VecDeque<QueuedRequest>) -> io::Result<()> {
        let frames: Vec<(u64, Bytes)> = requests
            .iter()
            .filter_map(|request| match &request.kind {
                WriteRequest::Append { entries, .. } => Some(entries),
                _ => None,
            })
            .flatten()
            .map(|entry| (codec::index(entry), entry.to_bytes()))
            .collect();
        let mut next_frame = frames.iter();

        let mut ops = Vec::with_capacity(frames.len() + 4);
        let mut last = self.last_synced;
        let mut truncated = false;
        for request in requests {
            match &request.kind {
                WriteRequest::Append { entries, .. } => {
                    for (index, frame) in next_frame.by_ref().take(entries.len()) {
                        ops.push(LogOp::Put {
                            index: *index,
                            frame,
                        });
                    }
                    if let Some(entry) = entries.last() {
                        last = Some(codec::log_id(entry));
                    }
                }
                WriteRequest::Vote { vote, .. } => ops.push(LogOp::SetValue {
                    name: names::VOTE,
                    value: codec::encode_vote(vote),
                }),
                WriteRequest::Truncate { after, end, .. } => {
                    truncated = true;
                    last = *after;
                    ops.push(LogOp::Remove {
                        range: index_after(after)..*end,
                    });
                }
                WriteRequest::Purge { start, up_to } => {
                    if up_to.index >= index_after(&last) {
                        last = Some(*up_to);
                    }
                    if *start <= up_to.index {
                        ops.push(LogOp::Remove {
                            range: *start..up_to.index + 1,
                        });
                    }
                    ops.push(LogOp::SetValue {
                        name: names::PURGED,
                        value: codec::encode_log_id(up_to),
                    });
                }
            }
        }
        if !truncated
            && let Some(committed) = self.storable_committed(&last)
            && self.committed.as_ref() != Some(&committed)
        {
            ops.push(LogOp::SetValue {
                name: names::COMMITTED,
                value: codec::encode_log_id(&committed),
            });
            self.committed = Some(committed);
        }
        if !ops.is_empty() {
            let started_at = Instant::now();
            self.context.engine.write(&ops)?;
            let metrics = &self.context.metrics;
            metrics
                .sync_seconds
                .observe(started_at.elapsed().as_secs_f64());
            metrics.entries_per_sync.observe(frames.len() as f64);
            metrics.entries.inc_by(frames.len() as u64);
            metrics
                .bytes
                .inc_by(frames.iter().map(|(_, frame)| frame.len() as u64).sum());
        }
        self.last_synced = last;
        Ok(())
    }

    /// What may be stored as committed together with a log that ends with `last`: a node that
    /// starts with a `committed` beyond its log can't start at all.
    ///
    /// A truncation returns only when it is on disk and nothing is committed that is truncated
    /// later, so below `committed` the log on disk is the committed one.
    fn storable_committed(&self, last: &Option<LogId>) -> Option<LogId> {
        let committed = self.context.view.read().committed?;
        let last = (*last)?;
        Some(if committed.index <= last.index {
            committed
        } else {
            last
        })
    }

    /// Tells everybody in order that what they asked for is on disk.
    fn acknowledge(&self, requests: VecDeque<QueuedRequest>) {
        let context = self.context.clone();
        let end = index_after(&self.last_synced);
        {
            let mut view = context.view.write();
            view.tail.evict(context.options.tail_bytes, end);
            for request in &requests {
                if let WriteRequest::Vote { vote, .. } = &request.kind {
                    view.vote = Some(*vote);
                }
            }
            context
                .metrics
                .tail_bytes
                .set(as_gauge(view.tail.bytes() as u64));
        }
        context.watermarks.set_synced(end.checked_sub(1));
        context
            .metrics
            .synced_index
            .set(as_gauge(end.saturating_sub(1)));
        for request in requests {
            match request.kind {
                WriteRequest::Append { done, .. } => done.io_completed(Ok(())),
                // Who does not listen any more does not need to know.
                WriteRequest::Vote { done, .. } | WriteRequest::Truncate { done, .. } => {
                    let _ = done.send(Ok(()));
                }
                WriteRequest::Purge { .. } => {}
            }
        }
        context
            .metrics
            .log_bytes
            .set(as_gauge(context.watermarks.log_bytes()));
    }
}

/// Gauges are signed.
fn as_gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
