//! The log's writer thread and its queue.
//!
//! The writer takes the requests that were queued during the previous sync, up to `batch_bytes`,
//! and performs them as one atomic write (group commit). Unless the write includes a truncation, it
//! adds the latest commit position, which thus needs no sync of its own. It then advances the
//! synced watermark and completes the requests in order. After a failed write, it fails all queued
//! requests and exits.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::IOFlushed;
use parking_lot::{Condvar, Mutex, RwLock};
use tokio::sync::{Notify, oneshot};
use trellis_consensus::raft::TypeConfig;

use super::engine::{LogEngine, LogOp};
use super::view::{LogView, index_after};
use super::{Entry, LogId, Vote, names};
use crate::codec;
use crate::failure::FailureLatch;
use crate::metrics::LogMetrics;
use crate::options::LogOptions;
use crate::watermarks::Watermarks;

/// The state that the log store, its readers and its threads share.
pub(super) struct LogContext {
    pub(super) options: LogOptions,
    pub(super) engine: Arc<dyn LogEngine>,
    pub(super) failure: FailureLatch,
    pub(super) watermarks: Arc<Watermarks>,
    pub(super) metrics: LogMetrics,
    pub(super) view: RwLock<LogView>,
    queue: Mutex<WriteQueue>,
    /// Wakes the writer when a request is queued or the queue is closed.
    work_available: Condvar,
    /// Wakes appends that wait for the queue to shrink.
    space_available: Notify,
}

/// The requests that wait for the writer, in order of submission.
#[derive(Default)]
struct WriteQueue {
    requests: VecDeque<QueuedRequest>,
    bytes: usize,
    /// When the writer took the batch that it is currently writing.
    write_started_at: Option<Instant>,
    /// No new requests are accepted, but the queued ones are still written.
    closed: bool,
    /// The writer has exited, so a new request would never be written.
    writer_stopped: bool,
}

struct QueuedRequest {
    queued_at: Instant,
    bytes: usize,
    kind: WriteRequest,
}

/// A change to the log. `done` receives the result once the change is synced or has failed.
pub(super) enum WriteRequest {
    Append {
        entries: Vec<Entry>,
        done: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes the entries that follow `after`, up to but excluding index `end`.
    Truncate {
        after: Option<LogId>,
        end: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Removes the entries from `start` up to and including `up_to`, and stores the new purge
    /// point.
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

    /// Queues a request whose entries have a size of `bytes`. This does not wait for space in the
    /// queue.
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

    /// Waits until the queue is below its size limit. The next append may then have any size.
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

    /// Returns how long the current write has been running or, if there is none, how long the
    /// oldest request has been queued. A long queue in front of a disk that makes progress is not a
    /// stall.
    pub(super) fn stalled_for(&self) -> Option<Duration> {
        let queue = self.queue.lock();
        let since = queue
            .write_started_at
            .or_else(|| queue.requests.front().map(|request| request.queued_at))?;
        Some(since.elapsed())
    }

    /// Wakes the appends that wait for space and the threads that wait for a sync, so that they
    /// notice a failure.
    pub(super) fn wake(&self) {
        self.space_available.notify_waiters();
        self.watermarks.wake();
    }

    /// Makes the writer exit after it has written the queued requests.
    pub(super) fn close(&self) {
        self.queue.lock().closed = true;
        self.work_available.notify_all();
    }

    /// Blocks until requests are queued, and removes as many as fit in one write. Returns `None`
    /// once the queue is closed and empty.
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

    /// Fails `requests` and everything that is still queued, and rejects future requests.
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
                // The caller may have stopped waiting.
                WriteRequest::Vote { done, .. } | WriteRequest::Truncate { done, .. } => {
                    let _ = done.send(Err(error));
                }
                WriteRequest::Purge { .. } => {}
            }
        }
    }
}

/// The state of the writer thread.
pub(super) struct LogWriter {
    context: Arc<LogContext>,
    /// The last entry that is synced, or the purge point if the log on disk is empty.
    last_synced: Option<LogId>,
    /// The commit position that is stored on disk.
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
            match self.write(&requests) {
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

    /// Performs all `requests` as one atomic write with one sync.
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

    /// Returns the commit position to store with a log that ends at `last`. It is limited to
    /// `last`, because openraft cannot start from a commit position beyond its log.
    ///
    /// That entry really is committed: a truncation returns only after it is synced, and committed
    /// entries are never truncated, so up to the commit position the log on disk is the committed
    /// log.
    fn storable_committed(&self, last: &Option<LogId>) -> Option<LogId> {
        let committed = self.context.view.read().committed?;
        let last = (*last)?;
        Some(if committed.index <= last.index {
            committed
        } else {
            last
        })
    }

    /// Publishes the new synced index and vote, and then completes `requests` in order.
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
                // The caller may have stopped waiting.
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

fn as_gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
