use std::{
    io,
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::{sleep, sleep_until},
};
use trellis_node::{CloseReason, ReplySink, SessionReply};
use trellis_types::limits;

use crate::{
    allowance::Allowance,
    encode::{self, PendingBodyReply},
    error_replies::ErrorReplies,
    memory_budget::{BudgetEntry, Evictable, MemoryBudget},
    socket::Socket,
    write_buffer::{WriteBuffer, WriteChunk, WriteStep},
};

/// Bytes of replies that may wait for a client to read before its commands are not read any more.
/// With what was submitted before, this bounds what one slow client can make the node keep.
pub(crate) const BUFFERED_BYTES_MAX: usize = 64 * 1024;

/// How long the last replies may make no progress when the session is over already.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// One connection's way out: takes answers on whatever thread they come, encodes them, and writes
/// at once what the socket takes. The rest waits here, in order, for the connection's own task
/// ([`Outbox::write_rest`]).
pub(crate) struct Outbox {
    weak_self: Weak<Self>,
    /// Beside the one in the backlog, so that it can be asked without waiting for who writes.
    socket: Weak<Socket>,
    address: Option<IpAddr>,
    state: Mutex<OutboxState>,
    /// Wakes the task that writes.
    writer_wakeup: Notify,
    /// Wakes the task that reads, when it waits for the client to read.
    reader_wakeup: Notify,
    evicted: AtomicBool,
    /// How many connections may have a thread read bodies from disk at once.
    fetch_permits: Arc<Semaphore>,
    errors: Arc<ErrorReplies>,
}

struct OutboxState {
    buffer: WriteBuffer,
    /// Calls handed to the node and not answered.
    unanswered: usize,
    /// One of them can have an answer of any length.
    has_unbounded_reply: bool,
    /// The reader waits for `room`.
    reader_waits: bool,
    /// The client sends nothing more.
    input_ended: bool,
    /// The session is over; what waits is still written.
    close_reason: Option<CloseReason>,
    budget_entry: BudgetEntry<Outbox>,
    /// Calls that are unanswered, or whose replies are not written yet.
    pipeline: Allowance,
    /// The length of the watch list, as of the latest answer.
    watches: Allowance,
}

impl OutboxState {
    /// How many more calls may be submitted.
    fn available(&self) -> usize {
        if self.has_unbounded_reply || self.buffer.bytes() >= BUFFERED_BYTES_MAX {
            return 0;
        }
        let connection_limit = limits::CONNECTION_PIPELINE_MAX.saturating_sub(self.unanswered);
        connection_limit.min(self.pipeline.available())
    }

    fn update_pipeline(&mut self) {
        let depth = self.unanswered + self.buffer.chunk_count();
        self.pipeline.set(depth);
    }

    /// Whether nothing more will be said when the backlog is written.
    fn is_finished(&self) -> bool {
        self.close_reason.is_some() || self.input_ended && self.unanswered == 0
    }
}

/// How a connection's writing ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteEnd {
    /// All is answered and written: say goodbye.
    Graceful,
    /// The socket is dead, or the connection was told to go.
    Broken,
}

impl Outbox {
    pub(crate) fn new(
        socket: Arc<Socket>,
        address: Option<IpAddr>,
        budget: &Arc<MemoryBudget<Self>>,
        pipeline: Allowance,
        watches: Allowance,
        fetch_permits: Arc<Semaphore>,
        errors: Arc<ErrorReplies>,
    ) -> Arc<Self> {
        let budget_entry = budget.new_entry();
        Arc::new_cyclic(|weak_self| Self {
            weak_self: weak_self.clone(),
            socket: Arc::downgrade(&socket),
            address,
            state: Mutex::new(OutboxState {
                buffer: WriteBuffer::new(socket),
                unanswered: 0,
                has_unbounded_reply: false,
                reader_waits: false,
                input_ended: false,
                close_reason: None,
                budget_entry,
                pipeline,
                watches,
            }),
            writer_wakeup: Notify::new(),
            reader_wakeup: Notify::new(),
            evicted: AtomicBool::new(false),
            fetch_permits,
            errors,
        })
    }

    /// A handle for ledgers.
    pub(crate) fn evictable(&self) -> &Weak<Self> {
        &self.weak_self
    }

    /// How many more calls may be handed to the node now.
    pub(crate) fn submit_capacity(&self) -> usize {
        let state = self.state.lock();
        if state.close_reason.is_some() {
            0
        } else {
            state.available()
        }
    }

    /// Whether the watch list may grow. Unanswered commands can exceed the limit, but their number is bounded too.
    pub(crate) fn may_watch(&self) -> bool {
        self.state.lock().watches.available() > 0
    }

    /// Waits until [`Self::may_submit`] allows something.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            {
                let mut state = self.state.lock();
                let full = state.available() == 0;
                state.reader_waits = full;
                // When the session is over nothing is read any more; the writing half ends the
                // connection.
                if !full && state.close_reason.is_none() {
                    return;
                }
            }
            self.reader_wakeup.notified().await;
        }
    }

    /// Notes that `calls` are about to be handed to the node; `heavy` if the last of them can have
    /// an answer of any length: nothing is submitted behind it until it is answered.
    pub(crate) fn on_submit(&self, count: usize, has_unbounded_reply: bool) {
        let mut state = self.state.lock();
        state.unanswered += count;
        state.has_unbounded_reply |= has_unbounded_reply;
        state.update_pipeline();
    }

    /// Notes that the client sends nothing more: when everything is answered and written the
    /// connection is over.
    pub(crate) fn on_input_ended(&self) {
        self.state.lock().input_ended = true;
        self.writer_wakeup.notify_one();
    }

    /// Writes what the socket did not take at once, for as long as the connection lives. Returns
    /// how it ended. Runs in the connection's task, beside its reading.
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
                    // An eviction has to get through to one who never reads.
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

    /// Waits until there is room in memory for `bytes` that are to be fetched; false if the
    /// connection has to go instead. What it keeps meanwhile is not its client's fault.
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

    /// Reads owed bodies from disk on a thread that may block.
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

    /// Brings budget and reader up to date after anything was queued or written.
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

    /// Whether the connection was closed because others need its memory.
    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Drops the socket and what waits; the node may hold the outbox a little longer.
    pub(crate) fn disconnect(&self) {
        let mut state = self.state.lock();
        state.buffer.close();
        state.watches.set(0);
        self.update_accounting(&mut state);
    }
}

impl ReplySink for Outbox {
    fn address(&self) -> Option<IpAddr> {
        self.address
    }

    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        let mut state = self.state.lock();
        state.unanswered = state.unanswered.saturating_sub(replies.len());
        // Only the last call can be heavy, so when all are answered it is.
        state.has_unbounded_reply &= state.unanswered > 0;
        if state.buffer.is_closed() {
            replies.clear();
            return;
        }
        let written = SCRATCH.with_borrow_mut(|scratch| {
            scratch.clear();
            for reply in replies.drain(..) {
                self.errors.record(&reply);
                if let SessionReply::Watching(count) = &reply {
                    state.watches.set(*count);
                }
                state.buffer.push_reply(reply, scratch);
            }
            let written = match state.buffer.defer_write(scratch) {
                true => None,
                false => Some(state.buffer.flush_with(scratch)),
            };
            if scratch.capacity() > SCRATCH_BYTES_MAX {
                *scratch = BytesMut::new();
            }
            written
        });
        let wake = match written {
            // Whoever writes settles, too.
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

    fn close(&self, reason: CloseReason) {
        let mut state = self.state.lock();
        // A client that has shut its sending side may have left input that is not read yet; the
        // connection is over when that is answered too.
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
}

impl Evictable for Outbox {
    fn evict(&self) {
        self.evicted.store(true, Ordering::Relaxed);
        // The budget counts these bytes as free from now on, but one round of answers can evict thousands of
        // connections before any of their tasks runs. Waiting for the lock could deadlock.
        if let Some(mut state) = self.state.try_lock() {
            state.buffer.close();
        }
        self.writer_wakeup.notify_one();
    }
}

thread_local! {
    /// Where replies are encoded, so that a connection needs no buffer of its own while its client
    /// reads what it gets.
    static SCRATCH: std::cell::RefCell<BytesMut> = std::cell::RefCell::new(BytesMut::new());
}

/// What a thread keeps of [`SCRATCH`] between two rounds.
const SCRATCH_BYTES_MAX: usize = 1024 * 1024;
