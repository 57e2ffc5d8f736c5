//! The task of one client. It moves bytes between the sockets and the [`Session`], and finds a node
//! whenever the session asks for one.

use std::{future::poll_fn, io, net::IpAddr, pin::Pin, sync::Arc, task::Poll, time::Duration};

use bytes::{Buf as _, BytesMut};
use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _},
    task::coop::{consume_budget, unconstrained},
    time::{Instant, sleep, sleep_until, timeout},
};
use trellis_beanstalk::Socket;
use trellis_tls::HandshakeValidity;

use crate::{
    client_io,
    context::ProxyContext,
    dial::{Dialed, Dialer},
    nodes::{NodeStream, NodeUse},
    reuse::reuse_or_dial,
    session::{Failure, MoveReason, Session, Step},
    spares::Spare,
};

/// A read has room for the first number of bytes, or for the second if the previous read had too
/// little.
const READ_BYTES: (usize, usize) = (1024, 64 * 1024);

/// A client that has hung up is dropped once no node has been usable for this long. It may only
/// have half-closed, so a DNS lookup or one failure behind a load balancer must not suffice.
const ABANDON_DELAY: Duration = Duration::from_secs(1);

/// While TLS handshakes fail, a new client stays connected for at least this long. Such a
/// failure lasts until someone acts, and some libraries reconnect at once.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// How long a client may take to read its last replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a client until its session ends. `state` is from a handover, or empty.
pub(crate) async fn serve(
    context: &ProxyContext,
    client: Socket,
    address: Option<IpAddr>,
    state: &str,
) {
    let dialer = Dialer::new(context, address);
    let mut input = BytesMut::new();
    let dialing = Box::pin(async {
        // The commands of a handover must precede the client's input.
        if state.is_empty() {
            reuse_or_dial(context, &dialer, &client, &mut input).await
        } else {
            dialer.dial(None, true).await
        }
    });
    let Some(dialed) = Box::pin(find_first_node(context, &client, &dialer, dialing)).await else {
        return;
    };
    let mut connection = Connection::new(context, &client, &dialer, dialed, input);
    connection.session.take_over(state);
    if let Err(failure) = connection.run().await {
        connection.send_last_bytes();
        let limit = context.settings.resume_timeout;
        let errors = dialer.describe_errors(Some(connection.session.cluster()));
        report(context, &failure, limit, &errors);
    }
    let handover = connection.session.handover();
    let last_replies = connection.into_last_replies();
    if let Ok(Ok(())) = timeout(CLOSE_TIMEOUT, client_io::write_all(&client, &last_replies)).await {
        match context.handover.get().zip(handover) {
            Some((hand_over, state)) => hand_over(&client, &state),
            None => client.close_gracefully(),
        }
    }
}

/// Returns `None` if the client must be disconnected.
async fn find_first_node(
    context: &ProxyContext,
    client: &Socket,
    dialer: &Dialer<'_>,
    dialing: impl Future<Output = Dialed>,
) -> Option<Dialed> {
    let (nodes, settings) = (&context.nodes, context.settings);
    // The nodes may be starting together with the proxy, and a new machine may not resolve their
    // names yet.
    let first_limit = settings.resume_timeout.max(settings.outage_timeout);
    let has_left = async {
        drop(client.wait_hung_up().await);
        nodes.wait_for_outage(ABANDON_DELAY, first_limit).await;
    };
    let start = Instant::now();
    tokio::select! {
        biased;
        dialed = dialing => return Some(dialed),
        () = sleep(settings.resume_timeout) => {}
        () = nodes.wait_for_outage(settings.outage_timeout, first_limit) => {}
        () = has_left => return None,
    }
    // A client that connects during an outage does not wait at all.
    let limit = Duration::from_secs(start.elapsed().as_secs())
        .max(settings.outage_timeout.min(settings.resume_timeout));
    let errors = dialer.describe_errors(None);
    report(context, &Failure::NoNode, limit, &errors);
    if dialer.has_tls_failure() {
        sleep_until(start + REFUSAL_DELAY).await;
    }
    None
}

fn report(context: &ProxyContext, failure: &Failure, limit: Duration, errors: &str) {
    context.metrics.count_failure(failure);
    let reason = match failure {
        Failure::NoNode => format!("{failure} within {limit:?} ({errors})"),
        _ => failure.to_string(),
    };
    context.failure_log.record(&reason);
}

struct Connection<'a> {
    context: &'a ProxyContext,
    client: &'a Socket,
    dialer: &'a Dialer<'a>,
    session: Session,
    /// The connection that the session uses.
    link: Link,
    /// The earlier connections. Closing one would start its node's grace period, so they stay open
    /// until the session has been resumed.
    previous: Vec<Link>,
    search: Search<'a>,
    /// The search is for a node that can resume the session, and not for any node.
    seeks_own_cluster: bool,
    client_input: ReadBuffer,
}

struct Link {
    stream: Box<dyn NodeStream>,
    node: NodeUse,
    handshake: Option<HandshakeValidity>,
    input: ReadBuffer,
    /// TLS may have buffered some of the written bytes.
    needs_flush: bool,
}

/// The search for another node.
enum Search<'a> {
    None,
    Dialing {
        dialing: BoxFuture<'a, Dialed>,
        is_urgent: bool,
    },
    Found(Box<Dialed>),
}

impl<'a> Connection<'a> {
    fn new(
        context: &'a ProxyContext,
        client: &'a Socket,
        dialer: &'a Dialer<'a>,
        dialed: Dialed,
        input: BytesMut,
    ) -> Self {
        let now = Instant::now();
        let mut session =
            Session::new(dialed.welcome.clone(), context.settings.resume_timeout, now);
        session.on_client_bytes(&input, now);
        if dialed.has_first_command {
            session.on_first_command_sent(now);
        }
        session.on_node_bytes(&dialed.unread, now);
        Self {
            context,
            client,
            dialer,
            session,
            link: Link::new(dialed),
            previous: Vec::new(),
            search: Search::None,
            seeks_own_cluster: true,
            client_input: ReadBuffer::default(),
        }
    }

    async fn run(&mut self) -> Result<(), Failure> {
        let timer = sleep_until(Instant::now());
        let stopping = self.context.stopping.cancelled().fuse();
        let closing = self.context.closing.cancelled().fuse();
        tokio::pin!(timer, stopping, closing);
        let mut worker = None;
        let mut producer = None;
        loop {
            // A client whose socket is always readable must not keep the thread from the others.
            consume_budget().await;
            let now = Instant::now();
            if self.seeks_own_cluster != self.session.can_move() {
                (self.seeks_own_cluster, self.search) = (!self.seeks_own_cluster, Search::None);
            }
            self.session.wants_spare = self.context.spares.has_room();
            let step = self
                .session
                .advance(matches!(self.search, Search::Found(_)), now);
            self.report_move();
            let early_replies = self.session.take_early_reply_count();
            self.context.metrics.early_replies.inc_by(early_replies);
            if self.session.is_working() != worker.is_some() {
                worker = worker.is_none().then(|| self.context.workers.token());
            }
            if producer.is_none() && self.session.is_producer() {
                producer = Some(self.context.producers.add());
            }
            match step {
                Step::Close(result) => return result,
                Step::Stay => self.search = Search::None,
                Step::Search => self.start_search(now),
                Step::Switch => {
                    self.switch(now);
                    continue;
                }
            }
            // Most deadlines only move forward, and resetting a timer for each reply would be slow.
            let deadline = self.session.deadline(now);
            if timer.is_elapsed() || deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            tokio::select! {
                biased;
                () = &mut stopping => self.session.on_stopping(),
                () = &mut closing => {
                    let can_hand_over = self.context.handover.get().is_some();
                    self.session.on_closing(can_hand_over, Instant::now());
                }
                () = self.transfer() => {}
                () = &mut timer => {}
            }
        }
    }

    /// Performs the first I/O that is possible, and reports it to the session.
    async fn transfer(&mut self) {
        let Self {
            client,
            session,
            link,
            client_input,
            search,
            context,
            ..
        } = self;
        let is_stranded = matches!(
            search,
            Search::Dialing {
                is_urgent: true,
                ..
            }
        );
        let may_abandon = is_stranded && session.may_be_abandoned();
        let (is_linked, wants_input) = (session.is_linked(), session.wants_input());
        let (has_hung_up, is_client_lost) = (session.has_hung_up(), session.is_client_lost());
        let node_event = link.transfer(&session.to_node);
        tokio::select! {
            biased;
            written = client_io::write(client, &session.to_client), if !session.to_client.is_empty() => match written {
                Ok(count) => consume(&mut session.to_client, count),
                Err(_) => session.on_client_lost(),
            },
            event = node_event, if is_linked => match event {
                Ok(LinkEvent::Written(count)) => {
                    consume(&mut session.to_node, count);
                    session.on_written(count);
                }
                Ok(LinkEvent::Read(1..)) => session.on_node_bytes(&link.input.bytes, Instant::now()),
                Ok(LinkEvent::Read(0)) | Err(_) => session.on_node_lost(Instant::now()),
            },
            dialed = search.wait() => *search = Search::Found(Box::new(dialed)),
            read = client_io::read(client, client_input.prepare()), if wants_input => match read {
                Ok(0) => session.on_input_ended(),
                Ok(_) => {
                    session.on_client_bytes(&client_input.bytes, Instant::now());
                    client_input.on_read();
                }
                Err(_) => session.on_client_lost(),
            },
            // Unread input hides the end of the stream, but a blocked reserve must end when its
            // client goes away.
            is_broken = client.wait_hung_up(), if !wants_input && !has_hung_up => match is_broken {
                Ok(false) => session.on_hang_up(),
                Ok(true) | Err(_) => session.on_client_lost(),
            },
            _ = client.wait_broken(), if has_hung_up && !is_client_lost => session.on_client_lost(),
            () = context.nodes.wait_for_outage(ABANDON_DELAY, ABANDON_DELAY), if may_abandon => session.abandon(),
        }
    }

    fn start_search(&mut self, now: Instant) {
        let is_urgent = self.session.has_failed(now);
        let must_start = match self.search {
            Search::None => true,
            Search::Dialing {
                is_urgent: was_urgent,
                ..
            } => was_urgent != is_urgent,
            Search::Found(_) => false,
        };
        if must_start {
            self.context.nodes.avoid(self.link.node.node(), now);
            let cluster = (self.seeks_own_cluster).then(|| self.session.cluster().to_owned());
            let dialing = Box::pin(self.dialer.dial(cluster, is_urgent));
            self.search = Search::Dialing { dialing, is_urgent };
        }
    }

    fn switch(&mut self, now: Instant) {
        if let Search::Found(dialed) = std::mem::replace(&mut self.search, Search::None) {
            self.session.switch(dialed.welcome.clone(), now);
            self.session.on_node_bytes(&dialed.unread, now);
            let previous = std::mem::replace(&mut self.link, Link::new(*dialed));
            self.previous.push(previous);
        }
    }

    /// Closes the earlier connections if the session has just been resumed.
    fn report_move(&mut self) {
        let Some((reason, pause)) = self.session.take_completed_move() else {
            return;
        };
        self.context.metrics.observe_move(pause);
        if let Some(first) = std::mem::take(&mut self.previous).first() {
            let (from, to) = (first.node.node(), self.link.node.node());
            let reason = match reason {
                MoveReason::Lost => "closed the connection",
                MoveReason::Silent => "is silent or has lost its leader",
                MoveReason::Draining => "wants a renewed certificate, is slow or is draining",
            };
            let milliseconds = pause.as_millis();
            let reason = format_args!("{from} {reason}; resumed on {to} after {milliseconds} ms");
            self.context.move_log.record(&reason);
        }
    }

    /// Sends what a failed session still has for its node, if that needs no waiting.
    fn send_last_bytes(&mut self) {
        let stream = &mut self.link.stream;
        let sending = async {
            stream.write_all(&self.session.to_node).await?;
            stream.flush().await
        };
        let _ = unconstrained(sending).now_or_never();
    }

    /// Gives up the connections to the nodes, and returns the replies that the client has not read.
    fn into_last_replies(self) -> BytesMut {
        if self.session.is_link_spare() {
            self.context.spares.add(Spare {
                stream: self.link.stream,
                node: Arc::clone(self.link.node.node()),
                handshake: self.link.handshake,
                idle_since: Instant::now(),
            });
        }
        self.session.to_client
    }
}

enum LinkEvent {
    Written(usize),
    /// This many bytes are in [`Link::input`].
    Read(usize),
}

impl Link {
    fn new(dialed: Dialed) -> Self {
        Self {
            stream: dialed.stream,
            node: dialed.node,
            handshake: dialed.handshake,
            input: ReadBuffer::default(),
            needs_flush: false,
        }
    }

    /// Writes some of `output` or reads some input, whichever is possible first.
    async fn transfer(&mut self, output: &[u8]) -> io::Result<LinkEvent> {
        poll_fn(|cx| {
            let mut stream = Pin::new(&mut self.stream);
            if !output.is_empty()
                && let Poll::Ready(count) = stream.as_mut().poll_write(cx, output)?
            {
                self.needs_flush = true;
                return Poll::Ready(Ok(LinkEvent::Written(count)));
            }
            if self.needs_flush && stream.poll_flush(cx)?.is_ready() {
                self.needs_flush = false;
            }
            let count = std::task::ready!(
                std::pin::pin!(self.stream.read_buf(self.input.prepare())).poll(cx)
            )?;
            self.input.on_read();
            Poll::Ready(Ok(LinkEvent::Read(count)))
        })
        .await
    }
}

impl Search<'_> {
    async fn wait(&mut self) -> Dialed {
        match self {
            Self::Dialing { dialing, .. } => dialing.await,
            Self::None | Self::Found(_) => std::future::pending().await,
        }
    }
}

/// The buffer for one read from a socket. It is large only while much data arrives.
#[derive(Default)]
struct ReadBuffer {
    bytes: BytesMut,
    is_busy: bool,
}

impl ReadBuffer {
    /// Discards the bytes of the previous read, and returns the buffer for the next.
    fn prepare(&mut self) -> &mut BytesMut {
        let capacity = if self.is_busy {
            READ_BYTES.1
        } else {
            READ_BYTES.0
        };
        self.bytes.clear();
        if self.bytes.capacity() != capacity {
            self.bytes = BytesMut::with_capacity(capacity);
        }
        &mut self.bytes
    }

    fn on_read(&mut self) {
        self.is_busy = self.bytes.len() == self.bytes.capacity();
    }
}

/// Removes the first `count` bytes, and frees the buffer if nothing is left.
fn consume(buffer: &mut BytesMut, count: usize) {
    buffer.advance(count);
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}
