//! The sending side of a connection.
//!
//! The node delivers replies on whichever thread produced them, usually in its apply task.
//! [`Outbox`] encodes them and writes to the socket right there, without blocking, which saves a
//! task switch. Anything that cannot be written at once is buffered for [`Outbox::run_writer`],
//! which runs in the connection's task and also fetches bodies from disk. On a TLS connection, that
//! task does all the writing.
//!
//! The outbox also counts unanswered requests and buffered bytes, and thereby tells the reader when
//! to stop. Lock order: outbox state, then memory budget.

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, Semaphore},
    time::{sleep, sleep_until},
};
use trellis_node::{CloseReason, ReplySink, SessionReply};
use trellis_types::limits;
use trellis_wire::beanstalk::proxy::Notice;

use super::write_buffer::{BUFFERED_BYTES_MAX, WriteBuffer, WriteChunk, WriteStep};
use crate::{
    encode::{self, PendingBodyReply},
    error_replies::ErrorReplies,
    limits::{
        allowance::Allowance,
        memory_budget::{BudgetEntry, Evictable, MemoryBudget},
        pipelined_puts::PipelinedPuts,
    },
    socket::Socket,
};

/// How long the last replies of a finished session may make no progress before the connection is
/// dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives the replies of one connection and writes them to its socket, in order.
pub(crate) struct Outbox {
    weak_self: Weak<Self>,
    /// A second reference to the socket, so that a hang-up can be checked without locking `state`.
    socket: Weak<Socket>,
    address: Option<IpAddr>,
    /// The address that a proxy has given for its client. It replaces `address`.
    proxied_address: OnceLock<IpAddr>,
    state: Mutex<OutboxState>,
    writer_wakeup: Notify,
    /// Wakes the reader when it may submit requests again.
    reader_wakeup: Notify,
    evicted: AtomicBool,
    /// The reader has input that it has not submitted.
    has_buffered_input: AtomicBool,
    /// Limits the number of connections that read bodies from disk at the same time.
    fetch_permits: Arc<Semaphore>,
    errors: Arc<ErrorReplies>,
}

/// A new connection's shares of the limits that apply to all connections together.
pub(crate) struct Allowances {
    pub pipeline: Allowance,
    pub pipelined_puts: Allowance,
    pub watches: Allowance,
}

struct OutboxState {
    buffer: WriteBuffer,
    /// The number of submitted requests that have no reply yet.
    unanswered: usize,
    /// Set while `list-tubes`, whose reply can have any size, is unanswered.
    has_unbounded_reply: bool,
    /// The reader is waiting for `reader_wakeup`.
    reader_waits: bool,
    /// The client's last request has been submitted.
    input_ended: bool,
    /// Set when the node has ended the session. Buffered replies are still written.
    close_reason: Option<CloseReason>,
    budget_entry: BudgetEntry<Outbox>,
    /// Counts the unanswered requests and the buffered chunks of replies.
    pipeline: Allowance,
    pipelined_puts: PipelinedPuts,
    /// The length of the watch list, as of the latest reply.
    watches: Allowance,
}

impl OutboxState {
    /// Returns how many more requests may be submitted.
    fn available(&self) -> usize {
        if self.has_unbounded_reply
            || self.pipelined_puts.is_blocked()
            || self.buffer.bytes() >= BUFFERED_BYTES_MAX
        {
            return 0;
        }
        let connection_limit = limits::CONNECTION_PIPELINE_MAX.saturating_sub(self.unanswered);
        connection_limit.min(self.pipeline.available())
    }

    fn update_pipeline(&mut self) {
        let depth = self.unanswered + self.buffer.chunk_count();
        self.pipeline.set(depth);
    }

    /// Returns whether no more replies will arrive.
    fn is_finished(&self) -> bool {
        self.close_reason.is_some() || self.input_ended && self.unanswered == 0
    }
}

/// Why the writer stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteEnd {
    /// The session has ended and all its replies are written.
    Graceful,
    /// The connection failed, timed out or was evicted, or the frontend is closing.
    Broken,
}

impl Outbox {
    pub(crate) fn new(
        socket: Arc<Socket>,
        address: Option<IpAddr>,
        budget: &Arc<MemoryBudget<Self>>,
        allowances: Allowances,
        fetch_permits: Arc<Semaphore>,
        errors: Arc<ErrorReplies>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            socket: Arc::downgrade(&socket),
            address,
            proxied_address: OnceLock::new(),
            state: Mutex::new(OutboxState {
                buffer: WriteBuffer::new(socket),
                unanswered: 0,
                has_unbounded_reply: false,
                reader_waits: false,
                input_ended: false,
                close_reason: None,
                budget_entry: budget.new_entry(),
                pipeline: allowances.pipeline,
                pipelined_puts: PipelinedPuts::new(allowances.pipelined_puts),
                watches: allowances.watches,
            }),
            writer_wakeup: Notify::new(),
            reader_wakeup: Notify::new(),
            evicted: AtomicBool::new(false),
            has_buffered_input: AtomicBool::new(false),
            fetch_permits,
            errors,
        })
    }

    /// Returns the handle through which a memory budget can evict this connection.
    pub(crate) fn evictable(&self) -> &Weak<Self> {
        &self.weak_self
    }

    /// Returns how many more requests may be submitted now.
    pub(crate) fn submit_capacity(&self) -> usize {
        let state = self.state.lock();
        if state.close_reason.is_some() {
            0
        } else {
            state.available()
        }
    }

    /// Returns whether the reader may decode a put. `unsubmitted` is the number of earlier requests
    /// that the reader has decoded but not yet submitted. After a result of false, the outbox
    /// reports no capacity until the next reply.
    pub(crate) fn try_admit_put(&self, unsubmitted: usize, body_bytes: usize) -> bool {
        let mut state = self.state.lock();
        let unanswered = state.unanswered + unsubmitted;
        state.pipelined_puts.try_admit(unanswered, body_bytes)
    }

    /// Returns whether the watch list may grow. A `watch` is counted only once it is answered, so
    /// the list can exceed the limit by the length of the pipeline.
    pub(crate) fn may_watch(&self) -> bool {
        self.state.lock().watches.available() > 0
    }

    /// Waits until [`Self::submit_capacity`] is above zero.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            {
                let mut state = self.state.lock();
                let full = state.available() == 0;
                state.reader_waits = full;
                // Once the session has ended, this never returns. The writer then closes the
                // connection.
                if !full && state.close_reason.is_none() {
                    return;
                }
            }
            self.reader_wakeup.notified().await;
        }
    }

    /// Records that `count` requests are about to be submitted. If the last one has a reply of
    /// unbounded size, no more may be submitted until it is answered.
    pub(crate) fn on_submit(&self, count: usize, has_unbounded_reply: bool) {
        let mut state = self.state.lock();
        state.unanswered += count;
        state.has_unbounded_reply |= has_unbounded_reply;
        state.update_pipeline();
    }

    pub(crate) fn set_buffered_input(&self, has_input: bool) {
        self.has_buffered_input.store(has_input, Ordering::Relaxed);
    }

    /// Returns whether the node has ended the session although the client is still using it.
    pub(crate) fn is_drained(&self) -> bool {
        self.state.lock().close_reason == Some(CloseReason::Drained)
    }

    /// Records that the client has sent its last request. The connection closes once all replies
    /// are written.
    pub(crate) fn on_input_ended(&self) {
        self.state.lock().input_ended = true;
        self.writer_wakeup.notify_one();
    }

    /// Shows `address` as the worker's address from now on.
    pub(crate) fn set_proxied_address(&self, address: IpAddr) {
        self.proxied_address.get_or_init(|| address);
    }

    /// Sends a line to a proxy, after the replies so far. A heartbeat is dropped if other output is
    /// waiting, so that a proxy that does not read causes no growth.
    pub(crate) fn send_notice(&self, notice: &Notice) {
        let state = self.state.lock();
        if state.buffer.is_empty() || !matches!(notice, Notice::Heartbeat(..)) {
            self.write(state, |_, scratch| notice.encode(scratch));
        }
    }

    /// Lets `encode` append to the output, writes what the socket accepts, and leaves the rest to
    /// the writer.
    fn write(
        &self,
        mut state: MutexGuard<'_, OutboxState>,
        encode: impl FnOnce(&mut OutboxState, &mut BytesMut),
    ) {
        if state.buffer.is_closed() {
            return;
        }
        let written = SCRATCH.with_borrow_mut(|scratch| {
            scratch.clear();
            encode(&mut state, scratch);
            let written = if state.buffer.defer_write(scratch) {
                None
            } else {
                Some(state.buffer.flush_with(scratch))
            };
            if scratch.capacity() > SCRATCH_BYTES_MAX {
                *scratch = BytesMut::new();
            }
            written
        });
        let wake = match written {
            // The writer task sends the replies and updates the accounting.
            None => true,
            Some(written) => {
                self.update_accounting(&mut state);
                written.is_err() || !state.buffer.is_empty() || state.is_finished()
            }
        };
        drop(state);
        if wake {
            self.writer_wakeup.notify_one();
        }
    }

    /// Writes buffered replies, fetching their bodies from disk where necessary, until the
    /// connection ends.
    pub(crate) async fn run_writer(&self, socket: &Socket) -> WriteEnd {
        loop {
            let (step, is_finished) = {
                let mut state = self.state.lock();
                if state.buffer.flush().is_err() || self.evicted.load(Ordering::Relaxed) {
                    return WriteEnd::Broken;
                }
                self.update_accounting(&mut state);
                (state.buffer.next_step(), state.is_finished())
            };
            match step {
                WriteStep::Idle if is_finished => return WriteEnd::Graceful,
                WriteStep::Idle => self.writer_wakeup.notified().await,
                WriteStep::WaitWritable => {
                    // The wakeup lets an eviction end the wait even if the client never reads.
                    tokio::select! {
                        ready = socket.writable() => {
                            if ready.is_err() {
                                return WriteEnd::Broken;
                            }
                        }
                        () = self.writer_wakeup.notified() => {}
                        () = sleep(CLOSE_TIMEOUT), if is_finished => return WriteEnd::Broken,
                    }
                }
                WriteStep::Fetch(pending) => {
                    if !self
                        .wait_for_fetch_budget(pending.iter().map(PendingBodyReply::bytes).sum())
                        .await
                    {
                        return WriteEnd::Broken;
                    }
                    match self.fetch(pending).await {
                        Ok(chunks) => self.state.lock().buffer.complete_fetch(chunks),
                        Err(_) => return WriteEnd::Broken,
                    }
                }
            }
        }
    }

    /// Waits until the memory budget admits a fetch of `bytes`. Returns false if the connection is
    /// evicted first.
    async fn wait_for_fetch_budget(&self, bytes: usize) -> bool {
        let budget = {
            let mut state = self.state.lock();
            state.budget_entry.mark_waiting();
            self.update_accounting(&mut state);
            Arc::clone(state.budget_entry.budget())
        };
        let turn = budget.wait_for_turn();
        tokio::pin!(turn);
        let _turn = loop {
            tokio::select! {
                turn = &mut turn => break turn,
                () = self.writer_wakeup.notified() => if self.is_evicted() { return false },
            }
        };
        loop {
            if self.is_evicted() {
                return false;
            }
            let retry_at = {
                let mut state = self.state.lock();
                match state.budget_entry.try_grow(bytes, &self.weak_self) {
                    Ok(()) => {
                        state.buffer.admit_fetch();
                        self.update_accounting(&mut state);
                        return true;
                    }
                    Err(retry_at) => retry_at,
                }
            };
            tokio::select! {
                () = budget.wait_for_release() => {}
                () = sleep_until(retry_at) => {}
                () = self.writer_wakeup.notified() => {}
            }
        }
    }

    /// Reads bodies from disk on a blocking thread, and encodes their replies.
    async fn fetch(&self, pending: Vec<PendingBodyReply>) -> io::Result<Vec<WriteChunk>> {
        let _permit = self
            .fetch_permits
            .acquire()
            .await
            .map_err(io::Error::other)?;
        let read = tokio::task::spawn_blocking(move || {
            let mut chunks = Vec::new();
            let mut encoded = BytesMut::new();
            for pending in pending {
                let reply = pending.read().inspect_err(|error| {
                    tracing::error!(job = %pending.job(), %error, "cannot read a job body");
                })?;
                if let Some(body) = encode::append_reply(&reply, &mut encoded) {
                    chunks.push(WriteChunk::Encoded(encoded.split()));
                    chunks.push(WriteChunk::Body(body));
                    encoded.extend_from_slice(b"\r\n");
                }
            }
            chunks.push(WriteChunk::Encoded(encoded));
            Ok(chunks)
        });
        read.await.map_err(io::Error::other)?
    }

    /// Updates the pipeline count and the memory budget after a change to the buffer, and wakes the
    /// reader if it may continue.
    fn update_accounting(&self, state: &mut OutboxState) {
        state.update_pipeline();
        let (memory_bytes, progressed) =
            (state.buffer.memory_bytes(), state.buffer.take_progress());
        state
            .budget_entry
            .set(memory_bytes, progressed, &self.weak_self);
        if state.reader_waits && state.available() > 0 {
            state.reader_waits = false;
            self.reader_wakeup.notify_one();
        }
    }

    /// Returns whether the connection was evicted to free its memory.
    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Drops the socket and the buffered replies now, because the node may keep the outbox alive
    /// for longer.
    pub(crate) fn disconnect(&self) {
        let mut state = self.state.lock();
        state.buffer.close();
        state.watches.set(0);
        self.update_accounting(&mut state);
    }
}

impl ReplySink for Outbox {
    fn address(&self) -> Option<IpAddr> {
        self.proxied_address.get().copied().or(self.address)
    }

    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        let mut state = self.state.lock();
        state.unanswered = state.unanswered.saturating_sub(replies.len());
        state.pipelined_puts.on_replies(replies.len());
        // Only the last request can have an unbounded reply, so the flag clears when all are
        // answered.
        state.has_unbounded_reply &= state.unanswered > 0;
        let replies = replies.drain(..);
        self.write(state, |state, scratch| {
            for reply in replies {
                self.errors.record(&reply);
                if let SessionReply::Watching(count) = &reply {
                    state.watches.set(*count);
                }
                state.buffer.push_reply(reply, scratch);
            }
        });
    }

    fn close(&self, reason: CloseReason) {
        let mut state = self.state.lock();
        // After a half-close, some input may still be unread. The connection ends once that has
        // been answered too.
        if reason == CloseReason::HalfClosed && !state.input_ended {
            return;
        }
        state.close_reason.get_or_insert(reason);
        drop(state);
        self.writer_wakeup.notify_one();
    }

    fn has_hung_up(&self) -> bool {
        let socket = self.socket.upgrade();
        socket.is_none_or(|socket| socket.has_hung_up())
    }

    fn has_unsubmitted_input(&self) -> bool {
        self.has_buffered_input.load(Ordering::Relaxed)
            || (self.socket.upgrade()).is_some_and(|socket| socket.has_input())
    }
}

impl Evictable for Outbox {
    fn evict(&self) {
        self.evicted.store(true, Ordering::Relaxed);
        // The budget counts these bytes as free from now on, but one round of replies can evict
        // thousands of connections before any of their tasks runs. The buffer is therefore freed
        // here if possible. Waiting for the lock could deadlock.
        if let Some(mut state) = self.state.try_lock() {
            state.buffer.close();
        }
        self.writer_wakeup.notify_one();
    }
}

thread_local! {
    /// The buffer in which replies are encoded, so that a connection needs none of its own while
    /// its client keeps up.
    static SCRATCH: std::cell::RefCell<BytesMut> = std::cell::RefCell::new(BytesMut::new());
}

/// A scratch buffer that has grown beyond this size is freed after use.
const SCRATCH_BYTES_MAX: usize = 1024 * 1024;
