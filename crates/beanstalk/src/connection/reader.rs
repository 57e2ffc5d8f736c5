//! The task of one connection. It reads, decodes and submits requests, and concurrently runs the
//! writer of its [`Outbox`].
//!
//! Backpressure leaves input in the kernel: the reader stops while the session's pipeline, the
//! outbox or the node's budget is full. It still watches for a half-close or reset meanwhile,
//! because a blocked reserve must end when its client goes away.

use std::{future::Future, io, net::IpAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{task::yield_now, time::timeout};
use tokio_util::sync::CancellationToken;
use trellis_node::{OpenSessionError, SessionRequest};
use trellis_types::limits;
use trellis_wire::beanstalk::{
    DecodeStep, Decoder, ForeignProtocol, ProtocolError, Request, proxy::ProxyMessage,
};

use super::{
    outbox::{Allowances, Outbox, WriteEnd},
    proxied::{Proxied, ProxyAction},
};
use crate::{
    context::FrontendContext,
    identity::Identity,
    limits::{
        large_bodies::{LargeBodyLimiter, LargeBodyPermit},
        memory_budget::BudgetEntry,
    },
    node_handle::{NodeHandle, SessionHandle},
    socket::Socket,
};

/// The initial read size. A connection returns to it whenever it has to wait for input.
const READ_BYTES_MIN: usize = 2 * 1024;

/// The limit to which the read size of a busy connection grows.
const READ_BYTES_MAX: usize = 64 * 1024;

/// How often a connection that is waiting for a large body checks whether that body is overdue.
const LARGE_BODY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a connection may hold a permit to read a large job body while it waits for memory for
/// that body. Without this limit, puts to a failed shard would hold all permits and block large
/// puts to every other shard.
const PERMIT_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long input is discarded after the node has closed a connection on its own initiative.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Buffered input up to this size is not charged to the input budget.
const UNCOUNTED_INPUT_BYTES: usize = 4 * 1024;

/// A connection that has a session.
pub(crate) struct Connection<B: NodeHandle> {
    node: B,
    socket: Arc<Socket>,
    outbox: Arc<Outbox>,
    session: B::Session,
    /// The client's address, for the log.
    address: Option<IpAddr>,
    /// The client's identity and rights, or `None` if the access file does not restrict the client.
    identity: Option<Box<Identity>>,
}

impl<B: NodeHandle> Connection<B> {
    /// Opens a session for a socket. If the node refuses, this logs the reason and closes the
    /// socket.
    pub(crate) fn open(
        node: &B,
        socket: Socket,
        address: Option<IpAddr>,
        identity: Option<Box<Identity>>,
        context: &FrontendContext,
    ) -> Option<Self> {
        let socket = Arc::new(socket);
        let fetch_permits = Arc::clone(&context.fetch_permits);
        let errors = Arc::clone(&context.errors);
        let allowances = Allowances {
            pipeline: context.pipelines.allowance(),
            pipelined_puts: context.pipelined_puts.allowance(),
            watches: context.watches.allowance(),
        };
        let outbox = Outbox::new(
            Arc::clone(&socket),
            address,
            &context.reply_budget,
            allowances,
            fetch_permits,
            errors,
        );
        match node.connect(outbox.clone()) {
            Ok(session) => Some(Self {
                node: node.clone(),
                socket,
                outbox,
                session,
                address,
                identity,
            }),
            // Clients and health checks keep connecting during every drain. The node already logs
            // why it has stopped serving.
            Err(OpenSessionError::NotServing) => {
                tracing::debug!("refused a connection, because this node is not serving clients");
                None
            }
            Err(error @ OpenSessionError::TooManySessions) => {
                context.refusal_log.record(&error);
                None
            }
        }
    }
}

/// Serves a connection until it ends or `closed` is canceled.
pub(crate) async fn serve<B: NodeHandle>(
    connection: Connection<B>,
    context: Arc<FrontendContext>,
    closed: CancellationToken,
) {
    let Connection {
        node,
        socket,
        outbox,
        session,
        address,
        identity,
    } = connection;
    if let Some(identity) = &identity {
        session.set_rights(identity.rights());
    }
    let mut decoder = Decoder::new(context.body_bytes_max);
    decoder.allow_hello();
    let reader = Reader {
        node: &node,
        session: &session,
        socket: &socket,
        outbox: &outbox,
        decoder,
        body_bytes_max: context.body_bytes_max,
        proxied: None,
        read_bytes: READ_BYTES_MIN,
        allocated: 0,
        requests: Vec::new(),
        input_budget: context.input_budget.new_entry(),
        large_bodies: &context.large_bodies,
        large_body_permit: None,
        hung_up: false,
        must_yield: false,
    };
    let write_end = {
        let reading = reader.run();
        let writing = outbox.run_writer(&socket);
        let following = async {
            match identity {
                // Boxing the future saves its memory in connections that have no `identity`.
                Some(identity) => {
                    Box::pin(identity.follow(|rights| session.set_rights(rights))).await
                }
                None => std::future::pending().await,
            }
        };
        tokio::pin!(writing, following);
        tokio::select! {
            biased;
            () = closed.cancelled() => WriteEnd::Broken,
            () = &mut following => WriteEnd::Broken,
            write_end = &mut writing => write_end,
            read_end = reading => match read_end {
                ReadEnd::Broken => WriteEnd::Broken,
                ReadEnd::Foreign(protocol) => {
                    context.refusal_log.record(&describe_foreign(protocol, address));
                    WriteEnd::Broken
                }
                // Earlier requests may still be unanswered, and one of them may be a blocked
                // reserve.
                ReadEnd::Quit => tokio::select! {
                    () = closed.cancelled() => WriteEnd::Broken,
                    () = following => WriteEnd::Broken,
                    write_end = writing => write_end,
                    () = wait_for_disconnect(&socket, &session) => WriteEnd::Broken,
                },
            },
        }
    };
    if outbox.is_evicted() {
        context.eviction_log.record(
            &"slow clients exceeded the limit of buffered bytes, and this one was the slowest",
        );
    }
    if write_end == WriteEnd::Graceful {
        socket.close_gracefully();
    }
    outbox.disconnect();
    drop(session);
    // The client may be sending its next command. A closed socket would respond with a reset, which
    // can destroy the last reply.
    if write_end == WriteEnd::Graceful && outbox.is_drained() {
        let lingering = timeout(LINGER_TIMEOUT, socket.discard_input());
        closed.run_until_cancelled(lingering).await;
    }
}

/// The log message for a client that speaks another protocol.
fn describe_foreign(protocol: ForeignProtocol, address: Option<IpAddr>) -> String {
    let client = address.map_or_else(|| "a local client".to_owned(), |ip| ip.to_string());
    match protocol {
        ForeignProtocol::Http => format!("{client} sent an HTTP request to the beanstalkd port"),
        ForeignProtocol::Tls => format!("{client} started TLS on a beanstalkd port without TLS"),
        ForeignProtocol::Proxy => {
            format!("{client} sent an unexpected PROXY header; see proxy_protocol_from")
        }
    }
}

/// Watches a client whose input is no longer read, and returns once its connection is broken. A
/// half-close is reported to the session.
async fn wait_for_disconnect<S: SessionHandle>(socket: &Socket, session: &S) {
    if let Ok(false) = socket.wait_hung_up().await {
        session.on_hang_up();
        // Both results mean that the connection is broken.
        drop(socket.wait_broken().await);
    }
}

/// Why the reader stopped.
enum ReadEnd {
    /// The client sent `quit`. Later input is ignored.
    Quit,
    /// The client speaks another protocol.
    Foreign(ForeignProtocol),
    /// The connection failed or timed out.
    Broken,
}

/// The half of a connection that reads, decodes and submits.
struct Reader<'a, B: NodeHandle> {
    node: &'a B,
    session: &'a B::Session,
    socket: &'a Socket,
    outbox: &'a Arc<Outbox>,
    decoder: Decoder,
    body_bytes_max: u32,
    /// Set if the client is `trellis proxy`.
    proxied: Option<Box<Proxied>>,
    /// The buffer space to provide for the next read.
    read_bytes: usize,
    /// The size of the input buffer's allocation, including the part that has been decoded.
    allocated: usize,
    /// The decoded requests to submit. The allocation is reused while the connection is busy.
    requests: Vec<SessionRequest>,
    /// Charges the input that is buffered and not yet submitted.
    input_budget: BudgetEntry<Outbox>,
    large_bodies: &'a Arc<LargeBodyLimiter>,
    /// Set while a large body is being received.
    large_body_permit: Option<LargeBodyPermit>,
    /// The session has already been told of a half-close.
    hung_up: bool,
    /// The last read did not have to wait, so the task must yield to give other connections a turn.
    must_yield: bool,
}

/// Why a round of decoding stopped.
enum DecodeOutcome {
    /// All complete requests are submitted.
    NeedMore,
    /// A limit was reached. More complete requests may be buffered.
    Full,
    /// `quit` was submitted.
    Quit,
    /// A proxy has reported the end of its client's input.
    End,
    /// The client speaks another protocol.
    Foreign(ForeignProtocol),
}

impl<B: NodeHandle> Reader<'_, B> {
    /// Reads and submits requests until the input ends. After that it returns only if the
    /// connection breaks; otherwise the writer ends the connection once all requests are answered.
    async fn run(mut self) -> ReadEnd {
        loop {
            match self.submit_buffered() {
                DecodeOutcome::Quit => return ReadEnd::Quit,
                DecodeOutcome::End => break,
                DecodeOutcome::Foreign(protocol) => return ReadEnd::Foreign(protocol),
                DecodeOutcome::Full => {
                    self.count_input();
                    self.shrink();
                    if self.wait_for_capacity().await.is_err() {
                        return ReadEnd::Broken;
                    }
                    continue;
                }
                DecodeOutcome::NeedMore => self.count_input(),
            }
            // A client that always has more to send must not monopolize its thread. Yielding
            // between a read and its submission would let every connection fill its buffer before
            // the node has counted any of them.
            if std::mem::take(&mut self.must_yield) {
                self.shrink();
                yield_now().await;
            }
            match self.read().await {
                // A proxy reports the end of its client's input explicitly.
                Ok(0) if self.proxied.is_some() => return ReadEnd::Broken,
                Ok(0) => break,
                Ok(_) => {}
                Err(_) => return ReadEnd::Broken,
            }
        }
        self.input_budget.set(0, false, self.outbox.evictable());
        self.large_body_permit = None;
        self.session.on_input_ended();
        self.outbox.on_input_ended();
        // If the connection does not break, the writer finishes and this future is dropped.
        drop(self.socket.wait_broken().await);
        ReadEnd::Broken
    }

    /// Decodes and submits the complete requests in the input buffer, as far as the limits allow.
    fn submit_buffered(&mut self) -> DecodeOutcome {
        loop {
            let available = self.outbox.submit_capacity();
            if available == 0 || !self.session.may_read() {
                self.report_buffered_input();
                return DecodeOutcome::Full;
            }
            let mut outcome = None;
            let mut has_hung_up = false;
            let mut has_unbounded_reply = false;
            while self.requests.len() < available && !has_unbounded_reply && outcome.is_none() {
                if let Some(bytes) = self.decoder.peek_body_bytes()
                    && !self
                        .outbox
                        .try_admit_put(self.requests.len(), bytes as usize)
                {
                    self.read_bytes = READ_BYTES_MIN;
                    outcome = Some(DecodeOutcome::Full);
                    break;
                }
                let request = match self.decoder.step() {
                    DecodeStep::NeedMore => {
                        outcome = Some(DecodeOutcome::NeedMore);
                        break;
                    }
                    DecodeStep::Foreign(protocol) => return DecodeOutcome::Foreign(protocol),
                    DecodeStep::Error { error, counter } => {
                        SessionRequest::Invalid { error, counter }
                    }
                    DecodeStep::Request(request @ Request::Watch(_))
                        if !self.outbox.may_watch() =>
                    {
                        SessionRequest::Invalid {
                            error: ProtocolError::OutOfMemory,
                            counter: request.stats_counter(),
                        }
                    }
                    DecodeStep::Request(request) => {
                        outcome = matches!(request, Request::Quit).then_some(DecodeOutcome::Quit);
                        has_unbounded_reply = matches!(request, Request::ListTubes);
                        SessionRequest::Beanstalk(request)
                    }
                    DecodeStep::Proxy(message) => match self.on_proxy_message(*message) {
                        ProxyAction::Submit(request) => request,
                        action => {
                            has_hung_up |= matches!(action, ProxyAction::HangUp);
                            outcome =
                                matches!(action, ProxyAction::End).then_some(DecodeOutcome::End);
                            continue;
                        }
                    },
                };
                self.requests.push(match &mut self.proxied {
                    Some(proxied) => proxied.number(request),
                    None => request,
                });
            }
            self.report_buffered_input();
            if !self.requests.is_empty() {
                // `quit` has no reply.
                let has_quit = matches!(outcome, Some(DecodeOutcome::Quit));
                let replies_expected = self.requests.len() - usize::from(has_quit);
                self.outbox.on_submit(replies_expected, has_unbounded_reply);
                self.session.submit(&mut self.requests);
                self.requests.clear();
                // Release the permit to read a large job body. If a permit is held, its put has
                // just been submitted, and the next large body needs a new permit.
                self.large_body_permit = None;
            }
            if has_hung_up {
                self.session.on_hang_up();
            }
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }

    fn report_buffered_input(&self) {
        let has_input = !self.decoder.is_between_commands();
        self.outbox.set_buffered_input(has_input);
    }

    fn on_proxy_message(&mut self, message: ProxyMessage) -> ProxyAction {
        let connection = (self.node, self.session, self.outbox);
        let action =
            Proxied::on_message(&mut self.proxied, message, connection, self.body_bytes_max);
        if self.proxied.is_some() {
            self.decoder.allow_proxy_messages();
        }
        action
    }

    /// Waits until both the outbox and the session accept more requests.
    async fn wait_for_capacity(&mut self) -> io::Result<()> {
        let (session, outbox) = (self.session, self.outbox);
        self.while_connected(async {
            outbox.wait_for_capacity().await;
            while !session.may_read() {
                session.wait_readable().await;
            }
        })
        .await
    }

    /// Awaits `future` without reading, and fails if the connection breaks first. It watches for a
    /// half-close explicitly, because unread input would hide the end of the stream.
    async fn while_connected<T>(&mut self, future: impl Future<Output = T>) -> io::Result<T> {
        tokio::pin!(future);
        if !self.hung_up {
            tokio::select! {
                biased;
                future = &mut future => return Ok(future),
                is_broken = self.socket.wait_hung_up() => {
                    if is_broken? || self.proxied.is_some() {
                        return Err(io::ErrorKind::ConnectionReset.into());
                    }
                    // A blocked reserve ends now (protocol 1.10). The unread requests are still
                    // read and executed later.
                    self.hung_up = true;
                    self.session.on_hang_up();
                }
            }
        }
        tokio::select! {
            biased;
            future = future => Ok(future),
            broken = self.socket.wait_broken() => broken.and(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }

    /// Reads once into the decoder's buffer. Returns 0 at the end of the input.
    async fn read(&mut self) -> io::Result<usize> {
        let missing = self.decoder.pending_body_bytes();
        let wanted = match missing {
            None => self.read_bytes,
            Some(remaining) => remaining.min(READ_BYTES_MAX).max(self.read_bytes),
        };
        let mut waited = false;
        loop {
            // The node may have filled up since the last round. Until it has capacity, input stays
            // in the kernel.
            if !self.session.may_read() {
                self.shrink();
                self.wait_for_capacity().await?;
            }
            if missing.is_some() {
                self.admit_body().await?;
            }
            if wanted > READ_BYTES_MIN && self.input_budget.budget().has_pending_evictions() {
                let budget = Arc::clone(self.input_budget.budget());
                self.while_connected(budget.evictions_finished()).await?;
                continue;
            }
            let buffer = self.decoder.buffer_mut();
            // Reserving more than the rest of a long body would double its buffer.
            let spare = buffer.capacity() - buffer.len();
            if buffer.len() <= UNCOUNTED_INPUT_BYTES
                || missing.is_none_or(|remaining| remaining > spare)
            {
                buffer.reserve(wanted);
            }
            self.allocated = self.allocated.max(buffer.capacity());
            match self.socket.try_read_buf(buffer) {
                Ok(count) => {
                    if count >= self.read_bytes {
                        self.read_bytes = if self.input_budget.budget().is_half_used() {
                            READ_BYTES_MIN
                        } else {
                            (self.read_bytes * 2).min(READ_BYTES_MAX)
                        };
                    }
                    // After a short read of a body, the next read waits anyway. A waiting task also
                    // frees its buffer sooner when it is evicted.
                    let is_short =
                        missing.is_some_and(|remaining| count < remaining.min(READ_BYTES_MAX));
                    self.must_yield = !waited && !is_short;
                    if let Some(proxied) = &mut self.proxied {
                        proxied.on_read(count);
                    }
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            self.release_idle_memory();
            waited = true;
            if let Some(proxied) = &self.proxied {
                proxied.on_wait();
            }
            self.readable().await?;
            // Input has arrived, even if the node has no capacity to read it yet.
            if let Some(proxied) = &mut self.proxied {
                proxied.on_read(0);
            }
        }
    }

    /// Charges the input that is still buffered to the input budget.
    fn count_input(&mut self) {
        let bytes = match self.decoder.buffered() {
            ..=UNCOUNTED_INPUT_BYTES => 0,
            bytes => bytes,
        };
        self.input_budget.set(bytes, true, self.outbox.evictable());
    }

    /// Waits until the node has capacity for the body that is being received. A large body also
    /// needs a permit.
    async fn admit_body(&mut self) -> io::Result<()> {
        let (session, body_bytes) = (
            self.session,
            self.decoder.announced_body_bytes().unwrap_or(0) as usize,
        );
        if body_bytes < limits::LARGE_BODY_BYTES_MIN {
            return self.while_connected(session.wait_for_capacity(0)).await;
        }
        while self.large_body_permit.is_none() {
            self.while_connected(session.wait_for_capacity(body_bytes))
                .await?;
            let permit = Arc::clone(self.large_bodies).acquire(body_bytes);
            let permit = self.while_connected(permit).await?;
            // Check the capacity again, because other connections may have used it up while this
            // one waited for the permit.
            let capacity = timeout(PERMIT_WAIT_MAX, session.wait_for_capacity(body_bytes));
            if self.while_connected(capacity).await?.is_ok() {
                self.large_body_permit = permit;
                break;
            }
        }
        Ok(())
    }

    /// Waits until the socket is readable. Fails if a large body is overdue while other connections
    /// are waiting for a permit.
    async fn readable(&self) -> io::Result<()> {
        let Some(permit) = &self.large_body_permit else {
            return self.socket.readable().await;
        };
        loop {
            if permit.is_overdue() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if let Ok(ready) = timeout(LARGE_BODY_CHECK_INTERVAL, self.socket.readable()).await {
                return ready;
            }
        }
    }

    /// Shrinks the buffers before a wait for input, which may last for hours.
    fn release_idle_memory(&mut self) {
        self.shrink();
        self.read_bytes = READ_BYTES_MIN;
    }

    /// Shrinks a mostly empty input buffer, because the budget counts only its contents. The buffer
    /// of a partly received body is kept, since the rest will fill it.
    fn shrink(&mut self) {
        let is_body = self.decoder.pending_body_bytes().is_some();
        let buffer = self.decoder.buffer_mut();
        if buffer.len() <= UNCOUNTED_INPUT_BYTES || !is_body && buffer.len() < self.allocated / 2 {
            *buffer = BytesMut::from(&buffer[..]);
            self.allocated = buffer.capacity();
        }
        if self.requests.capacity() > 16 {
            self.requests = Vec::new();
        }
    }
}
