use std::{future::Future, io, net::IpAddr, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{task::yield_now, time::timeout};
use tokio_util::sync::CancellationToken;
use trellis_node::Call;
use trellis_types::limits;
use trellis_wire::beanstalk::{Decoder, Foreign, Refusal, Request, Step};

use crate::{
    backing::{Backing, Talk},
    door::Shared,
    large::{LargeBodies, Place},
    memory_budget::Reservation,
    outbox::{Finish, Outbox},
    socket::Socket,
};

/// Bytes that a connection reads at first, and keeps a buffer for while it is idle.
const READ_BYTES_MIN: usize = 2 * 1024;

/// Bytes that one read takes at most; reads of a busy connection grow up to here.
const READ_BYTES_MAX: usize = 64 * 1024;

/// How often a large body's sender is looked at.
const LOOK: Duration = Duration::from_secs(5);

/// Bytes of input up to which a connection needs no place in the budget.
const INPUT_BYTES_FREE: usize = 4 * 1024;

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
    pub(crate) fn let_in<B: Backing<Session = S>>(
        backing: &B,
        socket: Socket,
        address: Option<IpAddr>,
        shared: &Shared,
    ) -> Option<Self> {
        let socket = Arc::new(socket);
        let fetches = Arc::clone(&shared.fetches);
        let errors = Arc::clone(&shared.errors);
        let (pipeline, watches) = (shared.pipelines.allowance(), shared.watches.allowance());
        let outbox = Outbox::new(
            Arc::clone(&socket),
            address,
            &shared.owed,
            pipeline,
            watches,
            fetches,
            errors,
        );
        match backing.connect(outbox.clone()) {
            Ok(session) => Some(Self {
                socket,
                outbox,
                session,
                address,
            }),
            Err(refused) => {
                shared.refusals.note(&refused);
                None
            }
        }
    }
}

/// Serves one connection until it is over, or until `closed`.
pub(crate) async fn serve<S: Talk>(
    connection: Connection<S>,
    shared: Arc<Shared>,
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
        decoder: Decoder::new(shared.body_bytes_max),
        read_bytes: READ_BYTES_MIN,
        allocated: 0,
        calls: Vec::new(),
        arriving: shared.arriving.reservation(),
        large_bodies: &shared.large,
        large: None,
        hung_up: false,
        must_yield: false,
    };
    let finish = {
        let reading = reader.run();
        let writing = outbox.write_rest(&socket);
        tokio::pin!(writing);
        tokio::select! {
            biased;
            () = closed.cancelled() => Finish::Broken,
            finish = &mut writing => finish,
            end = reading => match end {
                End::Broken => Finish::Broken,
                End::Foreign(protocol) => {
                    shared.refusals.note(&describe_foreign(protocol, address));
                    Finish::Broken
                }
                // Answers to what stands before it are on their way, or a reserve waits there.
                End::Quit => tokio::select! {
                    () = closed.cancelled() => Finish::Broken,
                    finish = writing => finish,
                    () = end_of(&socket, &session) => Finish::Broken,
                },
            },
        }
    };
    if outbox.is_evicted() {
        shared.evictions.note(
            &"slow clients exceeded the limit of buffered bytes, and this one was the slowest",
        );
    }
    if finish == Finish::Orderly {
        socket.farewell();
    }
    outbox.hang_up();
}

/// The log message for a client that speaks another protocol.
fn describe_foreign(protocol: Foreign, address: Option<IpAddr>) -> String {
    let client = address.map_or_else(|| "a local client".to_owned(), |ip| ip.to_string());
    match protocol {
        Foreign::Http => format!("{client} sent an HTTP request to the beanstalkd port"),
        Foreign::Proxy => {
            format!("{client} sent an unexpected PROXY header; see proxy_protocol_from")
        }
    }
}

/// Watches a client that is not read any more: returns when it is gone, and ends its wait when it
/// shuts its sending side.
async fn end_of<S: Talk>(socket: &Socket, session: &S) {
    if let Ok(false) = socket.hung_up().await {
        session.hung_up();
        // Returns with an error or never.
        drop(socket.broken().await);
    }
}

/// How reading ends.
enum End {
    /// The client said `quit`: nothing behind it counts.
    Quit,
    /// The client speaks another protocol.
    Foreign(Foreign),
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
    calls: Vec<Call>,
    /// The place in the budget of input that is not submitted yet.
    arriving: Reservation<Outbox>,
    large_bodies: &'a Arc<LargeBodies>,
    /// The place of a large body that is being read in.
    large: Option<Place>,
    /// The node has been told that the client shut its sending side, before the end of its input.
    hung_up: bool,
    /// The last read did not have to wait, so other connections have not had a turn.
    must_yield: bool,
}

/// What a round of decoding came to.
enum Round {
    /// Everything whole is submitted.
    NeedMore,
    /// A bound is reached; there may be more.
    Full,
    /// `quit` is submitted.
    Quit,
    /// The client speaks another protocol.
    Foreign(Foreign),
}

impl<S: Talk> Reader<'_, S> {
    /// Reads for as long as there is something to read. When the client has shut its sending side
    /// it only waits for the connection to break: the writing half knows when all is answered.
    async fn run(mut self) -> End {
        loop {
            match self.submit_whole() {
                Round::Quit => return End::Quit,
                Round::Foreign(protocol) => return End::Foreign(protocol),
                Round::Full => {
                    self.count_input();
                    self.shrink();
                    if self.wait_for_room().await.is_err() {
                        return End::Broken;
                    }
                    continue;
                }
                Round::NeedMore => self.count_input(),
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
                Err(_) => return End::Broken,
            }
        }
        self.arriving.set(0, false, self.outbox.evictable());
        self.large = None;
        self.session.half_closed();
        self.outbox.input_is_over();
        // Returns at once with an error, or never: then the writing half ends the connection.
        drop(self.socket.broken().await);
        End::Broken
    }

    /// Decodes everything whole that has arrived and submits it at once.
    fn submit_whole(&mut self) -> Round {
        loop {
            let room = self.outbox.may_submit();
            if room == 0 || !self.session.may_read() {
                return Round::Full;
            }
            let mut quit = false;
            let mut heavy = false;
            let mut answers = 0;
            let mut over = false;
            while answers < room && !heavy {
                match self.decoder.step() {
                    Step::NeedMore => {
                        over = true;
                        break;
                    }
                    Step::Foreign(protocol) => return Round::Foreign(protocol),
                    Step::Refuse { refusal, counts } => {
                        self.calls.push(Call::Refused { refusal, counts });
                        answers += 1;
                    }
                    Step::Request(request @ Request::Watch(_)) if !self.outbox.may_watch() => {
                        self.calls.push(Call::Refused {
                            refusal: Refusal::OutOfMemory,
                            counts: request.counted(),
                        });
                        answers += 1;
                    }
                    Step::Request(request) => {
                        quit = matches!(request, Request::Quit);
                        heavy = matches!(request, Request::ListTubes);
                        self.calls.push(Call::Request(request));
                        if quit {
                            break;
                        }
                        answers += 1;
                    }
                }
            }
            if !self.calls.is_empty() {
                self.outbox.submitting(answers, heavy);
                self.session.submit(&mut self.calls);
                self.calls.clear();
            }
            if quit {
                return Round::Quit;
            }
            if over {
                return Round::NeedMore;
            }
        }
    }

    /// Waits until more may be submitted.
    async fn wait_for_room(&mut self) -> io::Result<()> {
        let (session, outbox) = (self.session, self.outbox);
        self.while_connected(async {
            outbox.room().await;
            while !session.may_read() {
                session.wait_readable().await;
            }
        })
        .await
    }

    /// Waits for `room` without reading, and notices when the client hangs up meanwhile: unread
    /// input would hide it.
    async fn while_connected<T>(&mut self, room: impl Future<Output = T>) -> io::Result<T> {
        tokio::pin!(room);
        if !self.hung_up {
            tokio::select! {
                biased;
                room = &mut room => return Ok(room),
                gone = self.socket.hung_up() => {
                    if gone? {
                        return Err(io::ErrorKind::ConnectionReset.into());
                    }
                    // Whoever waits in a reserve is answered now (protocol 1.10); what is still
                    // unread is read, carried out and answered all the same.
                    self.hung_up = true;
                    self.session.hung_up();
                }
            }
        }
        tokio::select! {
            biased;
            room = room => Ok(room),
            broken = self.socket.broken() => broken.and(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }

    /// Reads once; 0 is the end of the input.
    async fn read(&mut self) -> io::Result<usize> {
        let missing = self.decoder.pending_body();
        let wanted = match missing {
            None => {
                self.large = None;
                self.read_bytes
            }
            Some(left) => {
                self.admit_body().await?;
                left.min(READ_BYTES_MAX).max(self.read_bytes)
            }
        };
        let mut waited = false;
        loop {
            // The node may have filled up since the last round. Until it has room, input stays in the kernel.
            if !self.session.may_read() {
                self.shrink();
                self.wait_for_room().await?;
            }
            if wanted > READ_BYTES_MIN && self.arriving.budget().has_pending_evictions() {
                let budget = Arc::clone(self.arriving.budget());
                self.while_connected(budget.evictions_finished()).await?;
                continue;
            }
            let buffer = self.decoder.buffer_mut();
            // Making room for more than the rest of a long body would double its buffer.
            let spare = buffer.capacity() - buffer.len();
            if buffer.len() <= INPUT_BYTES_FREE || missing.is_none_or(|left| left > spare) {
                buffer.reserve(wanted);
            }
            self.allocated = self.allocated.max(buffer.capacity());
            match self.socket.try_read_buf(buffer) {
                Ok(count) => {
                    if count >= self.read_bytes {
                        self.read_bytes = match self.arriving.budget().is_half_used() {
                            true => READ_BYTES_MIN,
                            false => (self.read_bytes * 2).min(READ_BYTES_MAX),
                        };
                    }
                    // After a short read of a body, the next read waits anyway. A waiting task also frees its buffer
                    // sooner when it is evicted.
                    let is_short = missing.is_some_and(|left| count < left.min(READ_BYTES_MAX));
                    self.must_yield = !waited && !is_short;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            self.rest();
            waited = true;
            self.readable().await?;
        }
    }

    /// Counts the input that a round has left in the buffer.
    fn count_input(&mut self) {
        let bytes = match self.decoder.buffered() {
            ..=INPUT_BYTES_FREE => 0,
            bytes => bytes,
        };
        self.arriving.set(bytes, true, self.outbox.evictable());
    }

    /// Waits until more of the body under way may be read in.
    async fn admit_body(&mut self) -> io::Result<()> {
        let (session, whole) = (
            self.session,
            self.decoder.body_announced().unwrap_or(0) as usize,
        );
        if whole < limits::LARGE_BODY_BYTES_MIN {
            return self.while_connected(session.wait_room(0)).await;
        }
        if self.large.is_none() {
            let place = Arc::clone(self.large_bodies).enter(whole);
            self.large = self.while_connected(place).await?;
            self.while_connected(session.wait_room(whole)).await?;
        }
        Ok(())
    }

    /// Waits for more to read. A large body that comes too slowly ends the connection if others
    /// wait for its place.
    async fn readable(&self) -> io::Result<()> {
        let Some(place) = &self.large else {
            return self.socket.readable().await;
        };
        loop {
            if place.is_overdue() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if let Ok(ready) = timeout(LOOK, self.socket.readable()).await {
                return ready;
            }
        }
    }

    /// Gives memory back before a wait that may last for hours.
    fn rest(&mut self) {
        self.shrink();
        self.read_bytes = READ_BYTES_MIN;
    }

    /// Frees a mostly empty input buffer, because the budget counts only its contents. A body will fill its buffer.
    fn shrink(&mut self) {
        let is_body = self.decoder.pending_body().is_some();
        let buffer = self.decoder.buffer_mut();
        if buffer.len() <= INPUT_BYTES_FREE || !is_body && buffer.len() < self.allocated / 2 {
            *buffer = BytesMut::from(&buffer[..]);
            self.allocated = buffer.capacity();
        }
        if self.calls.capacity() > 16 {
            self.calls = Vec::new();
        }
    }
}
