use std::{future::Future, io, net::IpAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{task::yield_now, time::timeout};
use tokio_util::sync::CancellationToken;
use trellis_node::SessionRequest;
use trellis_types::limits;
use trellis_wire::beanstalk::{DecodeStep, Decoder, ForeignProtocol, ProtocolError, Request};

use crate::{
    frontend::FrontendContext,
    large_bodies::{LargeBodyLimiter, LargeBodyPermit},
    memory_budget::BudgetEntry,
    node_handle::{NodeHandle, SessionHandle},
    outbox::{Outbox, WriteEnd},
    socket::Socket,
};

/// Bytes that a connection reads at first, and keeps a buffer for while it is idle.
const READ_BYTES_MIN: usize = 2 * 1024;

/// Bytes that one read takes at most; reads of a busy connection grow up to here.
const READ_BYTES_MAX: usize = 64 * 1024;

/// How often a large body's sender is looked at.
const LARGE_BODY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes of input up to which a connection needs no place in the budget.
const UNCOUNTED_INPUT_BYTES: usize = 4 * 1024;

/// A connection that the node has let in.
pub(crate) struct Connection<S> {
    socket: Arc<Socket>,
    outbox: Arc<Outbox>,
    session: S,
    /// The client's address, for the log.
    address: Option<IpAddr>,
}

impl<S> Connection<S> {
    /// Asks the node to let a connection in; one that it refuses is closed at once.
    pub(crate) fn open<B: NodeHandle<Session = S>>(
        node: &B,
        socket: Socket,
        address: Option<IpAddr>,
        context: &FrontendContext,
    ) -> Option<Self> {
        let socket = Arc::new(socket);
        let fetch_permits = Arc::clone(&context.fetch_permits);
        let errors = Arc::clone(&context.errors);
        let (pipeline, watches) = (context.pipelines.allowance(), context.watches.allowance());
        let outbox = Outbox::new(
            Arc::clone(&socket),
            address,
            &context.reply_budget,
            pipeline,
            watches,
            fetch_permits,
            errors,
        );
        match node.connect(outbox.clone()) {
            Ok(session) => Some(Self {
                socket,
                outbox,
                session,
                address,
            }),
            Err(error) => {
                context.refusal_log.record(&error);
                None
            }
        }
    }
}

/// Serves one connection until it is over, or until `closed`.
pub(crate) async fn serve<S: SessionHandle>(
    connection: Connection<S>,
    context: Arc<FrontendContext>,
    closed: CancellationToken,
) {
    let Connection {
        socket,
        outbox,
        session,
        address,
    } = connection;
    let reader = Reader {
        session: &session,
        socket: &socket,
        outbox: &outbox,
        decoder: Decoder::new(context.body_bytes_max),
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
        tokio::pin!(writing);
        tokio::select! {
            biased;
            () = closed.cancelled() => WriteEnd::Broken,
            write_end = &mut writing => write_end,
            read_end = reading => match read_end {
                ReadEnd::Broken => WriteEnd::Broken,
                ReadEnd::Foreign(protocol) => {
                    context.refusal_log.record(&describe_foreign(protocol, address));
                    WriteEnd::Broken
                }
                // Answers to what stands before it are on their way, or a reserve waits there.
                ReadEnd::Quit => tokio::select! {
                    () = closed.cancelled() => WriteEnd::Broken,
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
}

/// The log message for a client that speaks another protocol.
fn describe_foreign(protocol: ForeignProtocol, address: Option<IpAddr>) -> String {
    let client = address.map_or_else(|| "a local client".to_owned(), |ip| ip.to_string());
    match protocol {
        ForeignProtocol::Http => format!("{client} sent an HTTP request to the beanstalkd port"),
        ForeignProtocol::Proxy => {
            format!("{client} sent an unexpected PROXY header; see proxy_protocol_from")
        }
    }
}

/// Watches a client that is not read any more: returns when it is gone, and ends its wait when it
/// shuts its sending side.
async fn wait_for_disconnect<S: SessionHandle>(socket: &Socket, session: &S) {
    if let Ok(false) = socket.wait_hung_up().await {
        session.on_hang_up();
        // Returns with an error or never.
        drop(socket.wait_broken().await);
    }
}

/// How reading ends.
enum ReadEnd {
    /// The client said `quit`: nothing behind it counts.
    Quit,
    /// The client speaks another protocol.
    Foreign(ForeignProtocol),
    /// The connection is dead.
    Broken,
}

/// The half of a connection that reads, decodes and submits.
struct Reader<'a, S> {
    session: &'a S,
    socket: &'a Socket,
    outbox: &'a Outbox,
    decoder: Decoder,
    /// Bytes that the next read asks for.
    read_bytes: usize,
    /// The size of the input buffer's allocation, including the part that has been decoded.
    allocated: usize,
    /// Kept between rounds while the connection is busy.
    requests: Vec<SessionRequest>,
    /// The place in the budget of input that is not submitted yet.
    input_budget: BudgetEntry<Outbox>,
    large_bodies: &'a Arc<LargeBodyLimiter>,
    /// The place of a large body that is being read in.
    large_body_permit: Option<LargeBodyPermit>,
    /// The node has been told that the client shut its sending side, before the end of its input.
    hung_up: bool,
    /// The last read did not have to wait, so other connections have not had a turn.
    must_yield: bool,
}

/// What a round of decoding came to.
enum DecodeOutcome {
    /// Everything whole is submitted.
    NeedMore,
    /// A bound is reached; there may be more.
    Full,
    /// `quit` is submitted.
    Quit,
    /// The client speaks another protocol.
    Foreign(ForeignProtocol),
}

impl<S: SessionHandle> Reader<'_, S> {
    /// Reads for as long as there is something to read. When the client has shut its sending side
    /// it only waits for the connection to break: the writing half knows when all is answered.
    async fn run(mut self) -> ReadEnd {
        loop {
            match self.submit_buffered() {
                DecodeOutcome::Quit => return ReadEnd::Quit,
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
            // A client that always has more to send must not monopolize its thread. Yielding between a read and its
            // submission would let every connection fill its buffer before the node has counted any of them.
            if std::mem::take(&mut self.must_yield) {
                self.shrink();
                yield_now().await;
            }
            match self.read().await {
                Ok(0) => break,
                Ok(_) => {}
                Err(_) => return ReadEnd::Broken,
            }
        }
        self.input_budget.set(0, false, self.outbox.evictable());
        self.large_body_permit = None;
        self.session.on_input_ended();
        self.outbox.on_input_ended();
        // Returns at once with an error, or never: then the writing half ends the connection.
        drop(self.socket.wait_broken().await);
        ReadEnd::Broken
    }

    /// Decodes everything whole that has arrived and submits it at once.
    fn submit_buffered(&mut self) -> DecodeOutcome {
        loop {
            let available = self.outbox.submit_capacity();
            if available == 0 || !self.session.may_read() {
                return DecodeOutcome::Full;
            }
            let mut quit = false;
            let mut has_unbounded_reply = false;
            let mut replies_expected = 0;
            let mut needs_input = false;
            while replies_expected < available && !has_unbounded_reply {
                match self.decoder.step() {
                    DecodeStep::NeedMore => {
                        needs_input = true;
                        break;
                    }
                    DecodeStep::Foreign(protocol) => return DecodeOutcome::Foreign(protocol),
                    DecodeStep::Error { error, counter } => {
                        self.requests
                            .push(SessionRequest::Invalid { error, counter });
                        replies_expected += 1;
                    }
                    DecodeStep::Request(request @ Request::Watch(_))
                        if !self.outbox.may_watch() =>
                    {
                        self.requests.push(SessionRequest::Invalid {
                            error: ProtocolError::OutOfMemory,
                            counter: request.stats_counter(),
                        });
                        replies_expected += 1;
                    }
                    DecodeStep::Request(request) => {
                        quit = matches!(request, Request::Quit);
                        has_unbounded_reply = matches!(request, Request::ListTubes);
                        self.requests.push(SessionRequest::Beanstalk(request));
                        if quit {
                            break;
                        }
                        replies_expected += 1;
                    }
                }
            }
            if !self.requests.is_empty() {
                self.outbox.on_submit(replies_expected, has_unbounded_reply);
                self.session.submit(&mut self.requests);
                self.requests.clear();
            }
            if quit {
                return DecodeOutcome::Quit;
            }
            if needs_input {
                return DecodeOutcome::NeedMore;
            }
        }
    }

    /// Waits until more may be submitted.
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

    /// Waits for `room` without reading, and notices when the client hangs up meanwhile: unread
    /// input would hide it.
    async fn while_connected<T>(&mut self, future: impl Future<Output = T>) -> io::Result<T> {
        tokio::pin!(future);
        if !self.hung_up {
            tokio::select! {
                biased;
                future = &mut future => return Ok(future),
                is_broken = self.socket.wait_hung_up() => {
                    if is_broken? {
                        return Err(io::ErrorKind::ConnectionReset.into());
                    }
                    // Whoever waits in a reserve is answered now (protocol 1.10); what is still
                    // unread is read, carried out and answered all the same.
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

    /// Reads once; 0 is the end of the input.
    async fn read(&mut self) -> io::Result<usize> {
        let missing = self.decoder.pending_body_bytes();
        let wanted = match missing {
            None => {
                self.large_body_permit = None;
                self.read_bytes
            }
            Some(remaining) => {
                self.admit_body().await?;
                remaining.min(READ_BYTES_MAX).max(self.read_bytes)
            }
        };
        let mut waited = false;
        loop {
            // The node may have filled up since the last round. Until it has room, input stays in the kernel.
            if !self.session.may_read() {
                self.shrink();
                self.wait_for_capacity().await?;
            }
            if wanted > READ_BYTES_MIN && self.input_budget.budget().has_pending_evictions() {
                let budget = Arc::clone(self.input_budget.budget());
                self.while_connected(budget.evictions_finished()).await?;
                continue;
            }
            let buffer = self.decoder.buffer_mut();
            // Making room for more than the rest of a long body would double its buffer.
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
                        self.read_bytes = match self.input_budget.budget().is_half_used() {
                            true => READ_BYTES_MIN,
                            false => (self.read_bytes * 2).min(READ_BYTES_MAX),
                        };
                    }
                    // After a short read of a body, the next read waits anyway. A waiting task also frees its buffer
                    // sooner when it is evicted.
                    let is_short =
                        missing.is_some_and(|remaining| count < remaining.min(READ_BYTES_MAX));
                    self.must_yield = !waited && !is_short;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            self.release_idle_memory();
            waited = true;
            self.readable().await?;
        }
    }

    /// Counts the input that a round has left in the buffer.
    fn count_input(&mut self) {
        let bytes = match self.decoder.buffered() {
            ..=UNCOUNTED_INPUT_BYTES => 0,
            bytes => bytes,
        };
        self.input_budget.set(bytes, true, self.outbox.evictable());
    }

    /// Waits until more of the body under way may be read in.
    async fn admit_body(&mut self) -> io::Result<()> {
        let (session, body_bytes) = (
            self.session,
            self.decoder.announced_body_bytes().unwrap_or(0) as usize,
        );
        if body_bytes < limits::LARGE_BODY_BYTES_MIN {
            return self.while_connected(session.wait_for_capacity(0)).await;
        }
        if self.large_body_permit.is_none() {
            let permit = Arc::clone(self.large_bodies).acquire(body_bytes);
            self.large_body_permit = self.while_connected(permit).await?;
            self.while_connected(session.wait_for_capacity(body_bytes))
                .await?;
        }
        Ok(())
    }

    /// Waits for more to read. A large body that comes too slowly ends the connection if others
    /// wait for its place.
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

    /// Gives memory back before a wait that may last for hours.
    fn release_idle_memory(&mut self) {
        self.shrink();
        self.read_bytes = READ_BYTES_MIN;
    }

    /// Frees a mostly empty input buffer, because the budget counts only its contents. A body will fill its buffer.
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
