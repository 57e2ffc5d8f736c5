//! Implements openraft's log storage on top of the writer thread, and runs a watchdog for writes
//! that hang.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use trellis_consensus::raft::TypeConfig;

use super::engine::LogEngine;
use super::pause_detector::PauseDetector;
use super::reader::LogReader;
use super::recovery::recover;
use super::view::index_after;
use super::writer::{LogContext, LogWriter, WriteRequest};
use super::{Entry, LogId, Vote};
use crate::Quarantine;
use crate::codec;
use crate::failure::FailureLatch;
use crate::metrics::LogMetrics;
use crate::options::LogOptions;
use crate::watermarks::Watermarks;

/// The watchdog also reports failed background work, which must not wait for a long timeout.
const WATCHDOG_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// This node's Raft log. Clones share the same log.
///
/// Appends, votes, truncations and purges pass through one queue to one writer thread, and complete
/// in order. Dropping the last clone blocks until the queue has been written.
#[derive(Clone)]
pub struct LogStore {
    context: Arc<LogContext>,
    _threads: Arc<LogThreads>,
}

/// Stops the writer and the watchdog when the last clone of the store is dropped.
struct LogThreads {
    context: Arc<LogContext>,
    writer: Mutex<Option<JoinHandle<()>>>,
    /// Dropping the sender stops the watchdog.
    watchdog: Mutex<Option<(Sender<()>, JoinHandle<()>)>>,
}

impl Drop for LogThreads {
    fn drop(&mut self) {
        self.context.close();
        if let Some(writer) = self.writer.lock().take() {
            // If the thread panicked, the panic hook has already reported it.
            let _ = writer.join();
        }
        if let Some((stop_sender, watchdog)) = self.watchdog.lock().take() {
            drop(stop_sender);
            let _ = watchdog.join();
        }
    }
}

impl LogStore {
    /// Recovers the log, and starts the writer and the watchdog.
    ///
    /// # Errors
    ///
    /// `InvalidData` if the log is damaged.
    pub(crate) fn open(
        engine: Arc<dyn LogEngine>,
        options: LogOptions,
        failure: FailureLatch,
        watermarks: Arc<Watermarks>,
    ) -> io::Result<Self> {
        let view = recover(engine.as_ref(), &options, &watermarks)?;
        let (last, committed) = (view.last, view.committed);
        let context = Arc::new(LogContext::new(options, engine, failure, watermarks, view));
        let weak_context = Arc::downgrade(&context);
        context.failure.on_stop(move || {
            if let Some(context) = weak_context.upgrade() {
                context.wake();
            }
        });
        let writer = LogWriter::new(context.clone(), last, committed);
        let writer = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || writer.run())?;
        let (stop_sender, stop_receiver) = channel();
        let watchdog_context = context.clone();
        let watchdog = std::thread::Builder::new()
            .name("log-watchdog".into())
            .spawn(move || {
                // With this interval, the watchdog notices a timeout at most 10% late.
                let interval =
                    WATCHDOG_INTERVAL_MAX.min(watchdog_context.options.write_timeout / 10);
                let mut pause_detector = PauseDetector::new(interval, Instant::now());
                while stop_receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    check_for_stall(&watchdog_context, &mut pause_detector);
                }
            })?;
        Ok(Self {
            _threads: Arc::new(LogThreads {
                context: context.clone(),
                writer: Mutex::new(Some(writer)),
                watchdog: Mutex::new(Some((stop_sender, watchdog))),
            }),
            context,
        })
    }

    /// Returns how long the current write has been running or waiting to start, or `None` if the
    /// writer is idle. A leader transfers leadership after 2 s, and the store stops after
    /// [`LogOptions::write_timeout`] (design 10.7).
    pub fn stalled_for(&self) -> Option<Duration> {
        self.context.stalled_for()
    }

    /// Returns the engine, for reads whose failure must not stop the store.
    pub(crate) fn engine(&self) -> &dyn LogEngine {
        self.context.engine.as_ref()
    }

    /// Returns the last index that is synced to this node's disk.
    pub fn synced_index(&self) -> Option<u64> {
        self.context.watermarks.synced_index()
    }

    /// Returns the index of the last entry, synced or not, or the purge point if the log is empty.
    pub fn last_index(&self) -> Option<u64> {
        self.context.view.read().last.as_ref().map(|id| id.index)
    }

    /// Returns the index of the last entry that was purged.
    pub fn purged_index(&self) -> Option<u64> {
        self.context.view.read().purged.as_ref().map(|id| id.index)
    }

    /// Returns the term of the latest synced vote, or 0 if there is none. This is the highest term
    /// that the node has acknowledged.
    pub fn vote_term(&self) -> u64 {
        self.context
            .view
            .read()
            .vote
            .as_ref()
            .map_or(0, |vote| vote.leader_id.term)
    }

    /// Returns the size of the entries after `index`, or of all entries for `None`, to within about
    /// 1 MiB. This is how much the log has grown since a snapshot at `index`. Each entry counts as
    /// at least 512 bytes.
    pub fn bytes_after(&self, index: Option<u64>) -> u64 {
        self.context.watermarks.bytes_after(index)
    }

    /// Returns a running total of the bytes appended. A truncation lowers it, but a purge does not.
    pub fn appended_bytes(&self) -> u64 {
        self.context.watermarks.appended_bytes()
    }

    /// Returns an index up to which the log can be purged while keeping at least `bytes` of it for
    /// lagging followers. Returns `None` if the log is too short for that.
    pub fn index_keeping(&self, bytes: u64) -> Option<u64> {
        self.context.watermarks.index_keeping(bytes)
    }

    /// Deletes the segments that purges have freed, except for one spare. This is for a node that
    /// is low on disk space. It blocks, and a failure stops the store.
    pub fn compact(&self) -> io::Result<()> {
        self.context.failure.check()?;
        self.context.engine.reclaim().map_err(|error| {
            let action = "cannot reclaim space in the raft log";
            self.context.failure.stop_on_error(action, &error)
        })
    }

    pub fn metrics(&self) -> &LogMetrics {
        &self.context.metrics
    }

    /// Whether the log has neither entries nor a purge point.
    pub(crate) fn is_pristine(&self) -> bool {
        self.context.view.read().is_pristine()
    }

    /// Stops the store if `entries` would leave a gap or their log IDs do not increase. Tolerating
    /// that would hide a lost entry until it is needed (design 10.8).
    fn check_contiguous(&self, entries: &[Entry]) -> io::Result<()> {
        let (mut last, is_pristine) = {
            let view = self.context.view.read();
            (view.last, view.is_pristine())
        };
        let mut may_start_anywhere = is_pristine && self.context.options.allow_any_first_index;
        for entry in entries {
            let id = codec::log_id(entry);
            let follows =
                index_after(&last) == id.index && last.as_ref().is_none_or(|last| *last < id);
            if !follows && !may_start_anywhere {
                return Err(self.context.failure.stop(format_args!(
                    "cannot append entry {id} to a log that ends with {}",
                    last.map_or("nothing".to_owned(), |last| last.to_string()),
                )));
            }
            may_start_anywhere = false;
            last = Some(id);
        }
        Ok(())
    }
}

/// Stops the store if a write has exceeded its timeout, or the engine's background work has failed.
fn check_for_stall(context: &LogContext, pause_detector: &mut PauseDetector) {
    if context.failure.has_failed() {
        return;
    }
    let timeout = context.options.write_timeout;
    let outstanding = context.stalled_for().unwrap_or_default();
    let outstanding = pause_detector.exclude_pauses(outstanding, Instant::now());
    if outstanding >= timeout {
        context.failure.stop(format_args!(
            "a write to the raft log has not completed within {} s",
            outstanding.as_secs()
        ));
    } else if let Err(error) = context.engine.check_health() {
        context.failure.stop_on_error("the raft log failed", &error);
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let view = self.context.view.read();
        Ok(LogState {
            last_purged_log_id: view.purged,
            last_log_id: view.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader {
            context: self.context.clone(),
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        let vote = *vote;
        self.context.submit(0, WriteRequest::Vote { vote, done })?;
        synced.await.map_err(io::Error::other)?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The writer stores this with a later write, so it needs no sync of its own.
        self.context.view.write().committed = committed;
        self.context.failure.check()
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let view = self.context.view.read();
        Ok(match (&view.committed, &view.last) {
            (Some(committed), Some(last)) if committed.index > last.index => Some(*last),
            (Some(committed), Some(_)) => Some(*committed),
            _ => None,
        })
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut entries: Vec<Entry> = entries.into_iter().collect();
        self.check_contiguous(&entries)?;
        self.context.wait_for_space().await?;
        // Each entry is encoded only once. The disk write, replication and `apply` share the bytes.
        let sizes: Vec<usize> = entries.iter_mut().map(|entry| entry.seal().len()).collect();
        if let Some(last) = entries.last() {
            let mut view = self.context.view.write();
            if let Some(first) = entries.first()
                && view.is_pristine()
            {
                view.first = codec::index(first);
                view.tail.reset_if_empty(codec::index(first));
            }
            view.last = Some(codec::log_id(last));
            for (entry, size) in entries.iter().zip(&sizes) {
                view.tail.push(entry.clone(), *size);
                self.context
                    .watermarks
                    .on_append(codec::index(entry), *size);
            }
        }
        self.context.submit(
            sizes.iter().sum(),
            WriteRequest::Append {
                entries,
                done: callback,
            },
        )
    }

    async fn truncate_after(&mut self, after: Option<LogId>) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        let end = {
            let mut view = self.context.view.write();
            let (first_removed, end) = (index_after(&after).max(view.first), view.end());
            if first_removed >= end {
                return Ok(());
            }
            if let Some(committed) = view
                .committed
                .filter(|commit| commit.index >= first_removed)
            {
                drop(view);
                return Err(self.context.failure.quarantine(&Quarantine::ahead(format!(
                    "the cluster has lost committed entries that this node still has: entry {} is committed, but the \
                     leader's log differs from entry {first_removed} on",
                    committed.index
                ))));
            }
            view.tail.truncate(first_removed);
            view.last = if first_removed == view.first {
                view.purged
            } else {
                after
            };
            view.removal_count += 1;
            end
        };
        self.context
            .watermarks
            .on_truncate(after.as_ref().map(|id| id.index));
        self.context
            .submit(0, WriteRequest::Truncate { after, end, done })?;
        synced.await.map_err(io::Error::other)?
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        if !self.context.watermarks.may_purge(up_to.index) {
            return Err(self.context.failure.stop(format_args!(
                "cannot purge the log up to {up_to}, which the state on disk does not cover"
            )));
        }
        let start = {
            let mut view = self.context.view.write();
            let start = view.first;
            if view
                .purged
                .is_some_and(|purged| purged.index >= up_to.index)
            {
                return Ok(());
            }
            if up_to.index >= view.end() {
                view.last = Some(up_to);
            }
            view.tail.purge(up_to.index);
            view.purged = Some(up_to);
            view.first = start.max(up_to.index + 1);
            view.removal_count += 1;
            start
        };
        self.context.watermarks.on_purge(up_to.index);
        // The purge is not awaited. If a crash loses it, a later purge removes the same entries.
        self.context.submit(0, WriteRequest::Purge { start, up_to })
    }
}
