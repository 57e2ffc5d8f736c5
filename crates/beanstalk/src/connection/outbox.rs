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
    sync::Notify,
    time::{Instant, sleep},
};
use trellis_node::{BodyPool, CloseReason, ReplySink, Reservation, SessionReply};
use trellis_tls::ClientCertificate;
use trellis_types::limits;
use trellis_wire::beanstalk::proxy::Notice;

use super::{
    fetch::{Owner, fetch},
    write_buffer::{BUFFERED_BYTES_MAX, WriteBuffer, WriteStep},
};
use crate::{
    allowance::Allowance, context::FrontendContext, identity::Identity, socket::Socket,
    watches::Watches,
};

/// How long the last replies of a finished session may make no progress before the connection is
/// dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a connection whose socket is full checks whether its client has stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A `RESERVED` that has waited this long for a fetch is not sent if the cluster has ended its
/// session. An earlier one is, because its worker can still finish the job on another connection
/// (design 7.10).
const STALE_RESERVATION_AGE: Duration = Duration::from_secs(1);

/// Receives the replies of one connection and writes them to its socket, in order.
pub(crate) struct Outbox {
    /// A second reference to the socket, so that a hang-up can be checked without locking `state`.
    socket: Weak<Socket>,
    address: Option<IpAddr>,
    /// The address that a proxy has given for its client. It replaces `address`.
    proxied_address: OnceLock<IpAddr>,
    state: Mutex<OutboxState>,
    writer_wakeup: Notify,
    /// Wakes the reader when it may submit requests again.
    reader_wakeup: Notify,
    /// The reader has input that it has not submitted.
    has_buffered_input: AtomicBool,
    context: Arc<FrontendContext>,
    body_pool: Arc<BodyPool>,
}

/// Why no request may be submitted until an earlier one has its reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// A list of tubes can have any size.
    UnboundedReply,
    /// A proxy has told its client that this `use` or `watch` has succeeded. If it fails, later
    /// commands would act on the wrong tubes, so the connection is closed.
    AnsweredByProxy,
}

struct OutboxState {
    buffer: WriteBuffer,
    /// The number of submitted requests that have no reply yet.
    unanswered: usize,
    /// Set until the last submitted request is answered, if later ones must wait for that.
    barrier: Option<Barrier>,
    /// A proxy wants to use the connection for another session.
    keeps_connection: bool,
    /// The reader is waiting for `reader_wakeup`.
    reader_waits: bool,
    /// The client's last request has been submitted.
    input_ended: bool,
    /// Set when the node has ended the session. Buffered replies are still written, unless one is
    /// a stale reservation.
    close_reason: Option<CloseReason>,
    /// Counts the unanswered requests and the buffered replies.
    pipeline: Allowance,
    watches: Watches,
}

impl OutboxState {
    /// Returns how many more requests may be submitted.
    fn available(&self) -> usize {
        if self.barrier.is_some()
            || self.buffer.is_over_allowance()
            || self.buffer.bytes() >= BUFFERED_BYTES_MAX
        {
            return 0;
        }
        let connection_limit = limits::CONNECTION_PIPELINE_MAX.saturating_sub(self.unanswered);
        connection_limit.min(self.pipeline.available())
    }

    fn update_pipeline(&mut self) {
        let depth = self.unanswered + self.buffer.reply_count();
        self.pipeline.set(depth);
    }

    /// Returns whether a buffered `RESERVED` is for a job that another worker may have by now.
    fn has_stale_reservation(&self) -> bool {
        let has_lost_jobs = match self.close_reason {
            Some(CloseReason::Fenced | CloseReason::OutcomeUnknown | CloseReason::Drained) => true,
            Some(CloseReason::Quit | CloseReason::HalfClosed) | None => false,
        };
        has_lost_jobs
            && self
                .buffer
                .has_reservation_older_than(STALE_RESERVATION_AGE)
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
        context: Arc<FrontendContext>,
        body_pool: Arc<BodyPool>,
    ) -> Arc<Self> {
        Arc::new(Self {
            socket: Arc::downgrade(&socket),
            address,
            proxied_address: OnceLock::new(),
            state: Mutex::new(OutboxState {
                buffer: WriteBuffer::new(socket, context.unsent_replies.allowance()),
                unanswered: 0,
                barrier: None,
                keeps_connection: false,
                reader_waits: false,
                input_ended: false,
                close_reason: None,
                pipeline: context.pipelines.allowance(),
                watches: Watches::new(context.watches.allowance()),
            }),
            writer_wakeup: Notify::new(),
            reader_wakeup: Notify::new(),
            has_buffered_input: AtomicBool::new(false),
            context,
            body_pool,
        })
    }

    /// Returns how many more requests may be submitted now, and how many are unanswered.
    pub(crate) fn submit_capacity(&self) -> (usize, usize) {
        let state = self.state.lock();
        match state.close_reason {
            Some(_) => (0, state.unanswered),
            None => (state.available(), state.unanswered),
        }
    }

    /// See [`Watches::try_add`].
    pub(crate) fn try_add_watch(&self) -> bool {
        self.state.lock().watches.try_add()
    }

    /// Counts this connection's watches and fetched bodies toward the shares of its client.
    pub(crate) fn set_identity(&self, identity: Arc<Identity>) {
        self.state.lock().watches.identity = Some(identity);
    }

    pub(crate) fn identity(&self) -> Option<Arc<Identity>> {
        self.state.lock().watches.identity.clone()
    }

    /// See [`Identity::budget_owner`].
    pub(crate) fn budget_owner(&self) -> Option<usize> {
        self.identity()?.budget_owner()
    }

    pub(crate) fn client_certificate(&self) -> Option<Arc<ClientCertificate>> {
        self.socket.upgrade()?.client_certificate()
    }

    /// Waits until another request may be submitted, and at most `unanswered_max` are unanswered.
    pub(crate) async fn wait_for_capacity(&self, unanswered_max: usize) {
        loop {
            {
                let mut state = self.state.lock();
                let full = state.available() == 0 || state.unanswered > unanswered_max;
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

    /// Records that `count` requests are about to be submitted. `barrier` is that of the last one.
    pub(crate) fn on_submit(&self, count: usize, barrier: Option<Barrier>) {
        let mut state = self.state.lock();
        state.unanswered += count;
        state.barrier = barrier.or(state.barrier);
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

    /// Records that a proxy wants the connection to stay open after the session.
    pub(crate) fn keep_connection(&self) {
        self.state.lock().keeps_connection = true;
    }

    /// Returns whether a proxy has asked to keep the connection, and has ended the session itself.
    pub(crate) fn is_connection_kept(&self) -> bool {
        let state = self.state.lock();
        state.keeps_connection
            && matches!(
                state.close_reason,
                None | Some(CloseReason::Quit | CloseReason::HalfClosed)
            )
    }

    /// Shows `address` as the worker's address from now on.
    pub(crate) fn set_proxied_address(&self, address: IpAddr) {
        self.proxied_address.get_or_init(|| address);
    }

    /// Sends a line to a proxy, after the replies so far.
    pub(crate) fn send_notice(&self, notice: &Notice) {
        self.write(self.state.lock(), |_, scratch| notice.encode(scratch));
    }

    /// Sends a heartbeat unless other output is waiting, so that a proxy that does not read causes
    /// no growth.
    ///
    /// During a slow fetch, that silence moves the session to another node. A session with a job of
    /// another group cannot move and would lose the job, so its heartbeats continue.
    pub(crate) fn send_heartbeat(&self, heartbeat: &Notice, has_remote_jobs: bool) {
        let mut state = self.state.lock();
        if state.buffer.is_empty() {
            self.write(state, |_, scratch| heartbeat.encode(scratch));
        } else if has_remote_jobs {
            state.buffer.write_during_fetch(heartbeat);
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
                written.is_err()
                    || state.buffer.is_closed()
                    || !state.buffer.is_empty()
                    || state.is_finished()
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
        let mut stalled_since = None;
        loop {
            let (step, is_finished) = {
                let mut state = self.state.lock();
                let flushed = state.buffer.flush();
                self.update_accounting(&mut state);
                if flushed.is_err() || state.buffer.is_closed() {
                    return WriteEnd::Broken;
                }
                if state.buffer.take_progress() {
                    stalled_since = None;
                }
                let step = state.buffer.next_step(&self.context.fetched_bodies);
                (step, state.is_finished())
            };
            match step {
                WriteStep::Idle if is_finished => return WriteEnd::Graceful,
                WriteStep::Idle => self.writer_wakeup.notified().await,
                WriteStep::WaitWritable => {
                    let stalled_for = stalled_since.get_or_insert_with(Instant::now).elapsed();
                    if is_finished && stalled_for >= CLOSE_TIMEOUT {
                        return WriteEnd::Broken;
                    }
                    if stalled_for >= self.context.settings.stall_timeout && self.is_memory_wanted()
                    {
                        let reason = "a client stopped reading replies, and others need the memory";
                        self.context.eviction_log.record(&reason);
                        return WriteEnd::Broken;
                    }
                    tokio::select! {
                        biased;
                        ready = socket.writable() => {
                            if ready.is_err() {
                                return WriteEnd::Broken;
                            }
                        }
                        () = self.writer_wakeup.notified() => {}
                        () = sleep(STALL_CHECK_INTERVAL.min(self.context.settings.stall_timeout)) => {}
                    }
                }
                WriteStep::CloseStale => return self.close_stale(),
                WriteStep::Fetch(pending) => {
                    let reserved = pending.iter().filter_map(|reply| reply.reservation());
                    let reservations: Vec<_> = reserved.cloned().collect();
                    // Boxing the future saves its memory in connections that never fetch.
                    let fetching = Box::pin(fetch(&self.context, self.fetch_owner(), pending));
                    let Ok((chunks, permit)) = fetching.await else {
                        return WriteEnd::Broken;
                    };
                    let mut state = self.state.lock();
                    if state.has_stale_reservation()
                        || reservations.iter().any(Reservation::has_ended)
                    {
                        return self.close_stale();
                    }
                    state.buffer.complete_fetch(chunks, permit);
                }
            }
        }
    }

    /// No reply can take back a reservation, and a `TIMED_OUT` in its place would be false.
    fn close_stale(&self) -> WriteEnd {
        let reason = "a job's reservation ended before its worker had received it";
        self.context.eviction_log.record(&reason);
        WriteEnd::Broken
    }

    /// Returns whether other clients need the memory of this connection's replies.
    fn is_memory_wanted(&self) -> bool {
        let state = self.state.lock();
        let delays_fetch =
            state.buffer.has_fetch_permit() && self.context.fetched_bodies.has_waiters();
        delays_fetch || state.buffer.is_over_allowance() || self.body_pool.is_short()
    }

    fn fetch_owner(&self) -> Owner {
        let connection = Owner::Connection(std::ptr::from_ref(self).addr());
        self.budget_owner().map_or(connection, Owner::Client)
    }

    /// Updates the allowances after a change to the buffer, and wakes the reader if it may
    /// continue.
    fn update_accounting(&self, state: &mut OutboxState) {
        state.buffer.update_allowance();
        state.update_pipeline();
        // Lists, statistics and small bodies are in memory before they can be counted. Only closing
        // a connection frees them.
        if state.buffer.is_over_allowance() && self.body_pool.is_short() {
            let reason = "a client has unread replies, and this node is short of memory";
            self.context.eviction_log.record(&reason);
            state.buffer.close();
        }
        if state.reader_waits && state.available() > 0 {
            state.reader_waits = false;
            self.reader_wakeup.notify_one();
        }
    }

    /// Drops the socket and the buffered replies now, because the node may keep the outbox alive
    /// for longer.
    pub(crate) fn disconnect(&self) {
        let mut state = self.state.lock();
        state.buffer.close();
        state.watches.release();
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
        if state.unanswered == 0 {
            let barrier = state.barrier.take();
            let has_tube = matches!(
                replies.last(),
                Some(SessionReply::Using(_) | SessionReply::Watching(_))
            );
            if barrier == Some(Barrier::AnsweredByProxy) && !has_tube {
                state.close_reason.get_or_insert(CloseReason::Drained);
            }
        }
        let replies = replies.drain(..);
        self.write(state, |state, scratch| {
            for reply in replies {
                let reply = self.context.limit_list(reply);
                self.context.errors.record(&reply);
                if let SessionReply::Watching(count) = &reply {
                    state.watches.on_watching(*count);
                }
                state.buffer.push_reply(reply, scratch);
            }
            state.watches.on_replies(state.unanswered);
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

thread_local! {
    /// The buffer in which replies are encoded, so that a connection needs none of its own while
    /// its client keeps up.
    static SCRATCH: std::cell::RefCell<BytesMut> = std::cell::RefCell::new(BytesMut::new());
}

/// A scratch buffer that has grown beyond this size is freed after use.
const SCRATCH_BYTES_MAX: usize = 1024 * 1024;
