//! The task of one connection. It reads, decodes and submits requests, and concurrently runs the
//! writer of its [`Outbox`].
//!
//! Backpressure leaves input in the kernel: the reader stops while the session's pipeline or the
//! outbox is full, or a put waits for its permit. It still watches for a half-close or reset
//! meanwhile, because a blocked reserve must end when its client goes away.

use std::{future::Future, io, net::IpAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{task::yield_now, time::timeout};
use tokio_util::sync::CancellationToken;
use trellis_node::{OpenSessionError, SessionRequest};
use trellis_service::ClientOrigin;
use trellis_types::limits;
use trellis_wire::beanstalk::{
    DecodeStep, Decoder, ForeignProtocol, ProtocolError, Request, proxy::ProxyMessage,
};

use super::{
    admission::PutAdmission,
    credentials,
    outbox::{Barrier, Outbox, WriteEnd},
    proxied::{Proxied, ProxyAction},
};
use crate::{
    allowance::Allowance,
    context::{FrontendContext, READ_BYTES_MIN},
    identity::Identity,
    node_handle::{NodeHandle, SessionHandle},
    socket::Socket,
};

/// The limit to which the read size of a busy connection grows.
const READ_BYTES_MAX: usize = 64 * 1024;

/// How long input is discarded after the node has closed a connection on its own initiative.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that has a session.
pub(crate) struct Connection<B: NodeHandle> {
    node: B,
    socket: Arc<Socket>,
    outbox: Arc<Outbox>,
    session: B::Session,
    /// The client's address, for the log.
    address: Option<IpAddr>,
    /// The client's identity and rights, or `None` if the access file does not restrict the client.
    identity: Option<Arc<Identity>>,
    /// What was read from the socket before the session was opened.
    pub early_input: BytesMut,
}

/// All that remains of a proxy's connection between two sessions.
pub(super) struct SpareConnection<B> {
    pub node: B,
    pub socket: Arc<Socket>,
    pub address: Option<IpAddr>,
    /// `None` if the access file does not restrict the proxy.
    pub origin: Option<ClientOrigin>,
}

impl<B: NodeHandle> Connection<B> {
    /// Opens a session for a socket. If the node refuses, this logs the reason and closes the
    /// socket.
    pub(crate) fn open(
        node: &B,
        socket: Arc<Socket>,
        address: Option<IpAddr>,
        identity: Option<Arc<Identity>>,
        context: &Arc<FrontendContext>,
    ) -> Option<Self> {
        let body_pool = Arc::clone(node.body_pool());
        let outbox = Outbox::new(Arc::clone(&socket), address, Arc::clone(context), body_pool);
        match node.connect(outbox.clone()) {
            Ok(session) => Some(Self {
                node: node.clone(),
                socket,
                outbox,
                session,
                address,
                identity,
                early_input: BytesMut::new(),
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

/// Serves a session until it ends or `closed` is canceled. Returns the connection if it stays open.
pub(super) async fn serve_session<B: NodeHandle>(
    connection: Connection<B>,
    context: &FrontendContext,
    closed: &CancellationToken,
) -> Option<SpareConnection<B>> {
    let Connection {
        node,
        socket,
        outbox,
        session,
        address,
        identity,
        early_input,
    } = connection;
    if let Some(identity) = &identity {
        session.set_rights(identity.rights());
        outbox.set_identity(Arc::clone(identity));
    }
    let mut decoder = Decoder::new(context.settings.body_bytes_max);
    decoder.allow_hello();
    decoder.feed(&early_input);
    let reader = Reader {
        node: &node,
        session: &session,
        socket: &socket,
        outbox: &outbox,
        decoder,
        context,
        proxied: None,
        read_ahead: context.read_ahead.allowance(),
        allocated: 0,
        requests: Vec::new(),
        puts: PutAdmission::new(outbox.budget_owner()),
        hung_up: false,
        must_yield: false,
    };
    let write_end = {
        let reading = reader.run();
        let writing = outbox.run_writer(&socket);
        let following = credentials::follow(identity, &socket, &session, context);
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
    if write_end == WriteEnd::Graceful && outbox.is_connection_kept() {
        let origin = outbox.identity().map(|identity| identity.origin().clone());
        outbox.disconnect();
        return Some(SpareConnection {
            node,
            socket,
            address,
            origin,
        });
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
    None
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
    context: &'a FrontendContext,
    /// Set if the client is `trellis proxy`.
    proxied: Option<Box<Proxied>>,
    /// The size of the next read, if it has grown beyond [`READ_BYTES_MIN`].
    read_ahead: Allowance,
    /// The size of the input buffer's allocation, including the part that has been decoded.
    allocated: usize,
    /// The decoded requests to submit. The allocation is reused while the connection is busy.
    requests: Vec<SessionRequest>,
    puts: PutAdmission,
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
    /// The next request is a put that has no permit. It follows this many unanswered requests.
    NeedPermit(usize),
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
                    self.shrink();
                    if self.wait_for_capacity().await.is_err() {
                        return ReadEnd::Broken;
                    }
                    continue;
                }
                DecodeOutcome::NeedPermit(unanswered) => {
                    self.shrink();
                    // Boxing the future saves its memory in connections that never wait.
                    if Box::pin(self.wait_for_permit(unanswered)).await.is_err() {
                        return ReadEnd::Broken;
                    }
                    continue;
                }
                DecodeOutcome::NeedMore => {}
            }
            // A client that always has more to send must not monopolize its thread.
            let must_yield = std::mem::take(&mut self.must_yield);
            if self.decoder.bytes_to_discard() > 0 {
                self.shrink();
                self.context.wait_for_discard_turn().await;
            } else if must_yield {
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
        // An incomplete body will never be submitted.
        self.puts.set_permit(None);
        *self.decoder.buffer_mut() = BytesMut::new();
        self.release_idle_memory();
        self.session.on_input_ended();
        self.outbox.on_input_ended();
        // If the connection does not break, the writer finishes and this future is dropped.
        drop(self.socket.wait_broken().await);
        ReadEnd::Broken
    }

    /// Decodes and submits the complete requests in the input buffer, as far as the limits allow.
    fn submit_buffered(&mut self) -> DecodeOutcome {
        loop {
            let (mut available, unanswered) = self.outbox.submit_capacity();
            if available == 0 || !self.session.may_read() {
                // Pausing within a body would keep its permit or its socket buffer in use.
                if !self.puts.has_permit() && self.decoder.bytes_to_discard() == 0 {
                    self.report_buffered_input();
                    return DecodeOutcome::Full;
                }
                available = 1;
            }
            if unanswered == 0 {
                self.puts.on_all_answered();
            }
            let pool = self.node.body_pool();
            let target = self.session.put_target();
            let mut outcome = None;
            let mut has_hung_up = false;
            let mut barrier = None;
            while self.requests.len() < available && barrier.is_none() && outcome.is_none() {
                let Some(step) = self.puts.step(&mut self.decoder, pool, target) else {
                    outcome = Some(DecodeOutcome::NeedPermit(unanswered + self.requests.len()));
                    break;
                };
                let request = match step {
                    DecodeStep::NeedMore => {
                        outcome = Some(DecodeOutcome::NeedMore);
                        break;
                    }
                    DecodeStep::Foreign(protocol) => return DecodeOutcome::Foreign(protocol),
                    DecodeStep::Error { error, counter } => {
                        SessionRequest::Invalid { error, counter }
                    }
                    DecodeStep::Request(request @ Request::Watch(_))
                        if !self.outbox.try_add_watch() =>
                    {
                        SessionRequest::Invalid {
                            error: ProtocolError::OutOfMemory,
                            counter: request.stats_counter(),
                        }
                    }
                    DecodeStep::Request(request) => {
                        outcome = matches!(request, Request::Quit).then_some(DecodeOutcome::Quit);
                        if matches!(request, Request::ListTubes | Request::ListTubesWatched) {
                            barrier = Some(Barrier::UnboundedReply);
                        }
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
                if self
                    .proxied
                    .as_deref_mut()
                    .is_some_and(Proxied::take_answered)
                {
                    barrier = Some(Barrier::AnsweredByProxy);
                }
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
                self.outbox.on_submit(replies_expected, barrier);
                self.session.submit(&mut self.requests);
                self.requests.clear();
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
        let action = Proxied::on_message(
            &mut self.proxied,
            message,
            connection,
            self.context.settings.body_bytes_max,
        );
        if let (ProxyMessage::Hello { .. }, Some(proxied)) = (message, &mut self.proxied) {
            self.decoder.allow_proxy_messages();
            // On a spare connection, the first command arrives together with the hello.
            proxied.on_read(self.decoder.buffered());
        }
        action
    }

    /// Waits until both the outbox and the session accept more requests.
    async fn wait_for_capacity(&mut self) -> io::Result<()> {
        let (session, outbox) = (self.session, self.outbox);
        self.while_connected(async {
            outbox.wait_for_capacity(usize::MAX).await;
            while !session.may_read() {
                session.wait_readable().await;
            }
        })
        .await
    }

    /// Waits until the next put has its permit or is refused. If the put follows `unanswered`
    /// requests, this waits only for one of their replies.
    async fn wait_for_permit(&mut self, unanswered: usize) -> io::Result<()> {
        let pool = self.node.body_pool();
        let result = if unanswered > 0 {
            let reply = self.outbox.wait_for_capacity(unanswered - 1);
            self.while_connected(pool.unless_short(reply)).await?
        } else {
            let bytes = self.decoder.announced_body_bytes().unwrap_or(0) as usize;
            let target = self.session.put_target();
            let reserving = PutAdmission::reserve(
                pool,
                self.puts.client(),
                target,
                bytes,
                self.proxied.is_some(),
            );
            let reserved = self.while_connected(reserving).await?;
            reserved.map(|permit| self.puts.set_permit(Some(permit)))
        };
        if let Err(refusal) = result {
            self.decoder.refuse_body(refusal.into());
        }
        Ok(())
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
        let discarded = self.decoder.bytes_to_discard().min(READ_BYTES_MAX as u64) as usize;
        // The rest of a body is read at once if it has a permit or is not kept.
        let missing = match self.decoder.pending_body_bytes() {
            Some(missing) if self.puts.has_permit() => missing,
            _ => discarded,
        };
        let read_bytes = self.read_ahead.count().max(READ_BYTES_MIN);
        let wanted = missing.max(read_bytes);
        // A read fills all spare space, so the buffer of an earlier body must not be reused.
        if self.allocated > 2 * (self.decoder.buffered() + wanted) {
            self.shrink();
        }
        let mut waited = false;
        loop {
            let buffer = self.decoder.buffer_mut();
            // Reserving more than the rest of a long body would double its buffer.
            let spare = buffer.capacity() - buffer.len();
            if !self.puts.has_permit() || missing > spare {
                buffer.reserve(wanted);
            }
            self.allocated = self.allocated.max(buffer.capacity());
            match self.socket.try_read_buf(buffer) {
                Ok(count) => {
                    if count >= read_bytes {
                        let allowed = self
                            .read_ahead
                            .available()
                            .saturating_add(self.read_ahead.count());
                        self.read_ahead
                            .set(allowed.min(2 * read_bytes).min(READ_BYTES_MAX));
                    }
                    // After a short read of a body, the next read waits anyway.
                    let is_short = count < missing.min(READ_BYTES_MAX);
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
        }
    }

    /// Waits until the socket is readable. Fails if the client stalls within a body while others
    /// wait for its memory.
    async fn readable(&mut self) -> io::Result<()> {
        tokio::select! {
            biased;
            ready = self.socket.readable() => ready,
            () = self.puts.stalled(&self.decoder, self.context.settings.stall_timeout) => {
                let reason = "a client stalled within a put, and others need the memory";
                self.context.eviction_log.record(&reason);
                Err(io::ErrorKind::TimedOut.into())
            }
        }
    }

    /// Shrinks the buffers before a wait for input, which may last for hours.
    fn release_idle_memory(&mut self) {
        self.shrink();
        self.read_ahead.set(0);
    }

    /// Shrinks a mostly empty input buffer. The buffer of a body with a permit is kept, since the
    /// rest will fill it.
    fn shrink(&mut self) {
        let buffer = self.decoder.buffer_mut();
        let is_mostly_empty = buffer.len() <= limits::UNBUDGETED_BYTES.max(self.allocated / 2);
        if is_mostly_empty && !self.puts.has_permit() {
            *buffer = BytesMut::from(&buffer[..]);
            self.allocated = buffer.capacity();
        }
        if self.requests.capacity() > 16 {
            self.requests = Vec::new();
        }
    }
}
