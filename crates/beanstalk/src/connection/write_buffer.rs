//! Buffers the replies that a connection's socket has not accepted yet.
//!
//! Replies are encoded into a scratch buffer and, if nothing is waiting, written directly from
//! there. The remainder is queued as [`WriteChunk`]s. A reply whose body is on disk stays unencoded
//! until it reaches the front of the queue, so a client that does not read uses little memory.
//! So does a `RESERVED` behind unwritten replies, because its reservation may end while it waits.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::time::Instant;
use trellis_limits::{Budget, Permit};
use trellis_node::{Reservation, SessionReply};
use trellis_types::limits;
use trellis_wire::beanstalk::{Reply, proxy::Notice};

use crate::{
    allowance::Allowance,
    encode::{self, EncodedReply, PendingBodyReply},
    socket::Socket,
};

/// The reader stops submitting requests while this many bytes of replies are unwritten. Together
/// with the pipeline limit, this bounds the memory of a client that does not read.
pub(crate) const BUFFERED_BYTES_MAX: usize = 64 * 1024;

/// The most body bytes that one connection fetches from disk at a time. A single body may be
/// larger.
const FETCH_BYTES_MAX: usize = 256 * 1024;

/// The approximate size of the longest reply that has no job body or list.
const STATS_REPLY_BYTES: usize = 1024;

/// The most slices in one vectored write.
const WRITE_SLICES_MAX: usize = 16;

/// The unwritten replies of one connection, in order. No method blocks; [`Self::next_step`] returns
/// what the caller must wait for.
pub(crate) struct WriteBuffer {
    /// Cleared when the connection ends, because the node may keep the reply sink, and thus this
    /// buffer, for longer.
    socket: Option<Arc<Socket>>,
    chunks: VecDeque<WriteChunk>,
    /// All unwritten bytes, including bodies that are on disk or being fetched.
    bytes: usize,
    /// The part of `bytes` that the queued chunks keep in memory.
    memory_bytes: usize,
    /// The written part of the first chunk, if that is a body. It is freed only with the rest.
    written_body_bytes: usize,
    /// Whether the connection has made progress since the last call of [`Self::take_progress`].
    progressed: bool,
    /// The size of the bodies that were removed from the front to be read from disk. No reply may
    /// be written until they are back.
    fetching_bytes: Option<usize>,
    /// What the socket has not accepted from [`Self::write_during_fetch`].
    unwritten_notice: BytesMut,
    /// The unwritten bytes of the latest fetch, which are at the front.
    fetched_bytes: usize,
    /// Held until `fetched_bytes` are written.
    fetch_permit: Option<Permit>,
    /// Counts the rest of `memory_bytes`.
    allowance: Allowance,
    /// Only the connection's own task writes, because the socket uses TLS.
    defers_writes: bool,
    /// When the first `RESERVED` was added since the buffer was last empty.
    reserved_at: Option<Instant>,
}

/// A part of the buffered output.
pub(crate) enum WriteChunk {
    Encoded(BytesMut),
    /// A large body, which is not copied. Its reply line and trailing CRLF are in the adjacent
    /// chunks. A reserved job's body has its reservation.
    Body(Bytes, Option<Reservation>),
    /// A reply that is not encoded yet, and the bytes of memory that are counted for its body.
    Pending(PendingBodyReply, usize),
}

/// What the writer must do before it can write more.
pub(crate) enum WriteStep {
    /// The buffer is empty.
    Idle,
    /// Wait until the socket is writable.
    WaitWritable,
    /// Read the bodies of these replies from disk, then call [`WriteBuffer::complete_fetch`].
    Fetch(Vec<PendingBodyReply>),
    /// Close the connection, because the next reply has a job whose reservation has ended.
    CloseStale,
}

impl WriteChunk {
    /// Returns whether this is all or part of a job whose reservation has ended.
    fn is_stale(&self) -> bool {
        match self {
            Self::Encoded(_) => false,
            Self::Body(_, reservation) => reservation.as_ref().is_some_and(Reservation::has_ended),
            Self::Pending(pending, _) => pending.is_stale(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Encoded(encoded) => encoded.len(),
            Self::Body(body, _) => body.len(),
            Self::Pending(pending, _) => pending.bytes(),
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Pending(_, memory_bytes) => *memory_bytes,
            loaded => loaded.bytes(),
        }
    }

    fn as_slice(&self) -> Option<&[u8]> {
        match self {
            Self::Encoded(encoded) => Some(encoded),
            Self::Body(body, _) => Some(body),
            Self::Pending(..) => None,
        }
    }
}

impl WriteBuffer {
    pub(crate) fn new(socket: Arc<Socket>, allowance: Allowance) -> Self {
        Self {
            defers_writes: socket.encrypts(),
            socket: Some(socket),
            chunks: VecDeque::new(),
            bytes: 0,
            memory_bytes: 0,
            written_body_bytes: 0,
            progressed: false,
            fetching_bytes: None,
            unwritten_notice: BytesMut::new(),
            fetched_bytes: 0,
            fetch_permit: None,
            allowance,
            reserved_at: None,
        }
    }

    /// Returns the number of unwritten bytes, including bodies on disk.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Approximates the number of buffered replies. Each chunk uses some memory even if its body is
    /// on disk. Encoded replies share a chunk, so they count by size. Otherwise every client in
    /// turn could use the node's whole pipeline limit for `stats`, and leave the replies unread.
    pub(crate) fn reply_count(&self) -> usize {
        let encoded = self.allowance.count() / STATS_REPLY_BYTES;
        // One long list or large body must not use up the pipelines of all other clients.
        self.chunks.len() + encoded.min(limits::CONNECTION_PIPELINE_MAX)
    }

    /// Counts the bytes in memory that have no permit.
    pub(crate) fn update_allowance(&mut self) {
        let mut bytes = self.memory_bytes - self.fetched_bytes;
        if self.fetched_bytes == 0 {
            bytes += self.written_body_bytes;
        }
        self.allowance.set(bytes);
    }

    /// Returns whether the memory for unsent replies is used up, and this buffer has a part of it.
    pub(crate) fn is_over_allowance(&self) -> bool {
        self.allowance.available() == 0
    }

    pub(crate) fn has_fetch_permit(&self) -> bool {
        self.fetch_permit.is_some()
    }

    /// Returns whether bytes were written, or a fetch completed, since the last call.
    pub(crate) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    /// Returns whether everything has been written.
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.fetching_bytes.is_none()
    }

    /// Returns whether a buffered `RESERVED` may have waited for `age` or longer.
    pub(crate) fn has_reservation_older_than(&self, age: Duration) -> bool {
        self.reserved_at.is_some_and(|at| at.elapsed() >= age)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.socket.is_none()
    }

    /// Drops the socket and all buffered replies.
    pub(crate) fn close(&mut self) {
        self.socket = None;
        self.chunks = VecDeque::new();
        self.bytes = 0;
        self.memory_bytes = 0;
        self.written_body_bytes = 0;
        self.fetching_bytes = None;
        self.fetched_bytes = 0;
        self.fetch_permit = None;
        self.allowance.set(0);
    }

    /// Appends a reply. Encoded bytes collect in `scratch`, which logically follows the queued
    /// chunks.
    pub(crate) fn push_reply(&mut self, session_reply: SessionReply, scratch: &mut BytesMut) {
        if self.is_empty() && scratch.is_empty() {
            self.reserved_at = None;
        }
        if matches!(session_reply, SessionReply::Reserved { .. }) {
            self.reserved_at.get_or_insert_with(Instant::now);
        }
        match encode::to_wire(session_reply) {
            EncodedReply::Complete(reply) => self.append(&reply, None, scratch),
            EncodedReply::Notice(notice, replies) => {
                notice.encode(scratch);
                for reply in replies {
                    self.push_reply(reply, scratch);
                }
            }
            // A body in memory is encoded at once only while little is buffered. Otherwise it stays
            // pinned, so that memory does not fill with copies for a client that is not reading.
            EncodedReply::NeedsBody(pending) => {
                self.update_allowance();
                if (pending.is_peek() || (self.is_empty() && !pending.is_stale()))
                    && scratch.len() + self.bytes < BUFFERED_BYTES_MAX
                    && scratch.len() + pending.bytes() <= self.allowance.available()
                    && let Some(reply) = self.reply_at_hand(&pending)
                {
                    self.append(&reply, pending.reservation(), scratch);
                } else {
                    self.push_scratch(scratch);
                    let memory_bytes = pending.memory_bytes();
                    self.push(WriteChunk::Pending(pending, memory_bytes));
                }
            }
        }
    }

    /// Returns the complete reply if its body is in memory, and this buffer may keep it there.
    fn reply_at_hand(&self, pending: &PendingBodyReply) -> Option<Reply> {
        let may_keep = pending.bytes() <= self.allowance.available() || pending.memory_bytes() > 0;
        if may_keep { pending.in_memory() } else { None }
    }

    fn append(&mut self, reply: &Reply, reservation: Option<&Reservation>, scratch: &mut BytesMut) {
        if let Some(body) = encode::append_reply(reply, scratch) {
            self.push_scratch(scratch);
            self.push(WriteChunk::Body(body, reservation.cloned()));
            scratch.extend_from_slice(b"\r\n");
        }
    }

    fn push(&mut self, chunk: WriteChunk) {
        self.bytes += chunk.bytes();
        self.memory_bytes += chunk.memory_bytes();
        self.chunks.push_back(chunk);
    }

    /// Moves the contents of `scratch` to the end of the queue.
    fn push_scratch(&mut self, scratch: &mut BytesMut) {
        if scratch.is_empty() {
            return;
        }
        self.bytes += scratch.len();
        self.memory_bytes += scratch.len();
        match self.chunks.back_mut() {
            Some(WriteChunk::Encoded(encoded)) => encoded.extend_from_slice(scratch),
            _ => self
                .chunks
                .push_back(WriteChunk::Encoded(BytesMut::from(&scratch[..]))),
        }
        scratch.clear();
    }

    /// If only the connection's task may write, queues `scratch` and returns true.
    pub(crate) fn defer_write(&mut self, scratch: &mut BytesMut) -> bool {
        if self.defers_writes {
            self.push_scratch(scratch);
        }
        self.defers_writes
    }

    /// Writes the queued chunks and then `scratch`, and queues whatever the socket does not accept.
    pub(crate) fn flush_with(&mut self, scratch: &mut BytesMut) -> io::Result<()> {
        if self.chunks.is_empty() && self.fetching_bytes.is_none() {
            if let Some(socket) = &self.socket {
                while !scratch.is_empty() {
                    match socket.try_write(scratch) {
                        Ok(count) => {
                            self.progressed |= count > 0;
                            scratch.advance(count);
                        }
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                        Err(error) => {
                            scratch.clear();
                            return Err(error);
                        }
                    }
                }
            }
            self.push_scratch(scratch);
            return Ok(());
        }
        self.push_scratch(scratch);
        self.flush()
    }

    /// Writes queued chunks until the socket is full, a body must be fetched or a job is stale.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let Some(socket) = self.socket.clone() else {
            return Ok(());
        };
        while self.fetching_bytes.is_none() && self.prepare_front() {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES_MAX];
            let mut count = 0;
            for (slice, bytes) in slices
                .iter_mut()
                .zip(self.chunks.iter().map_while(WriteChunk::as_slice))
            {
                *slice = IoSlice::new(bytes);
                count += 1;
            }
            match socket.try_write_vectored(&slices[..count]) {
                Ok(written) => self.advance(written),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        if self.chunks.is_empty() && self.chunks.capacity() > WRITE_SLICES_MAX {
            self.chunks = VecDeque::new();
        }
        Ok(())
    }

    /// Returns whether the first chunk can be written. A pending reply is encoded first if its body
    /// is in memory.
    fn prepare_front(&mut self) -> bool {
        if self.chunks.front().is_some_and(WriteChunk::is_stale) {
            return false;
        }
        let Some(WriteChunk::Pending(pending, memory_bytes)) = self.chunks.front() else {
            return !self.chunks.is_empty();
        };
        let (Some(reply), bytes, memory_bytes) =
            (self.reply_at_hand(pending), pending.bytes(), *memory_bytes)
        else {
            return false;
        };
        let reservation = pending.reservation().cloned();
        self.chunks.pop_front();
        self.bytes -= bytes;
        self.memory_bytes -= memory_bytes;
        let mut encoded = BytesMut::new();
        if let Some(body) = encode::append_reply(&reply, &mut encoded) {
            self.push_front(WriteChunk::Encoded(BytesMut::from(&b"\r\n"[..])));
            self.push_front(WriteChunk::Body(body, reservation));
        }
        self.push_front(WriteChunk::Encoded(encoded));
        true
    }

    fn push_front(&mut self, chunk: WriteChunk) {
        self.bytes += chunk.bytes();
        self.memory_bytes += chunk.memory_bytes();
        self.chunks.push_front(chunk);
    }

    /// Removes `written` bytes from the front.
    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        self.memory_bytes -= written;
        self.fetched_bytes = self.fetched_bytes.saturating_sub(written);
        if self.fetched_bytes == 0 {
            self.fetch_permit = None;
        }
        self.progressed |= written > 0;
        while let Some(front) = self.chunks.front_mut() {
            let length = front.bytes();
            if length > written {
                match front {
                    WriteChunk::Encoded(encoded) => encoded.advance(written),
                    WriteChunk::Body(body, _) => {
                        body.advance(written);
                        self.written_body_bytes += written;
                    }
                    WriteChunk::Pending(..) => {}
                }
                return;
            }
            if matches!(front, WriteChunk::Pending(..)) {
                return;
            }
            written -= length;
            self.written_body_bytes = 0;
            self.chunks.pop_front();
        }
    }

    /// Returns what to do after [`Self::flush`] has written what it could.
    pub(crate) fn next_step(&mut self, fetch_budget: &Budget) -> WriteStep {
        match self.chunks.front() {
            Some(chunk) if chunk.is_stale() => WriteStep::CloseStale,
            // A small fetch needs no permit, so it does not have to join the queue.
            Some(WriteChunk::Pending(..)) if fetch_budget.has_waiters() => {
                WriteStep::Fetch(self.begin_fetch(limits::UNBUDGETED_BYTES))
            }
            Some(WriteChunk::Pending(..)) => WriteStep::Fetch(self.begin_fetch(FETCH_BYTES_MAX)),
            Some(_) => WriteStep::WaitWritable,
            None => WriteStep::Idle,
        }
    }

    /// Writes `notice` ahead of the replies that are being fetched, or finishes the previous
    /// notice. Does nothing outside a fetch, when a reply may be partly written.
    pub(crate) fn write_during_fetch(&mut self, notice: &Notice) {
        if self.fetching_bytes.is_none() {
            return;
        }
        if self.unwritten_notice.is_empty() {
            notice.encode(&mut self.unwritten_notice);
        }
        // After an error, TLS needs the same bytes again. A lasting error fails the next flush.
        if let Some(socket) = &self.socket
            && let Ok(count) = socket.try_write(&self.unwritten_notice)
        {
            self.unwritten_notice.advance(count);
        }
    }

    /// Puts the fetched replies back at the front.
    pub(crate) fn complete_fetch(&mut self, mut chunks: Vec<WriteChunk>, permit: Permit) {
        let notice = std::mem::take(&mut self.unwritten_notice);
        if !notice.is_empty() {
            chunks.insert(0, WriteChunk::Encoded(notice));
        }
        self.bytes -= self.fetching_bytes.take().unwrap_or(0);
        self.fetched_bytes = chunks.iter().map(WriteChunk::bytes).sum();
        self.fetch_permit = Some(permit);
        // This counts as progress, so that the time spent on the disk does not make the client look
        // stalled.
        self.progressed = true;
        chunks
            .into_iter()
            .rev()
            .for_each(|chunk| self.push_front(chunk));
    }

    /// Removes pending replies from the front, up to `bytes_max` but at least one. Writing
    /// is suspended until [`Self::complete_fetch`].
    fn begin_fetch(&mut self, bytes_max: usize) -> Vec<PendingBodyReply> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(WriteChunk::Pending(pending, memory_bytes)) = self.chunks.front() {
            if bytes > 0 && bytes + pending.bytes() > bytes_max {
                break;
            }
            bytes += pending.bytes();
            self.memory_bytes -= memory_bytes;
            if let Some(WriteChunk::Pending(pending, _)) = self.chunks.pop_front() {
                taken.push(pending);
            }
        }
        self.fetching_bytes = Some(bytes);
        taken
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt as _, net::UnixStream};

    use super::*;
    use crate::allowance::AllowancePool;

    #[tokio::test]
    async fn notices_pass_a_fetch_and_do_not_accumulate() {
        let (stream, mut client) = UnixStream::pair().expect("a socket pair");
        let socket = Arc::new(Socket::Unix(stream));
        let allowance = AllowancePool::new(0, 0).allowance();
        let mut buffer = WriteBuffer::new(Arc::clone(&socket), allowance);
        socket.writable().await.expect("an open socket");
        // This one is dropped, because no fetch has begun.
        buffer.write_during_fetch(&Notice::Spare);

        buffer.begin_fetch(FETCH_BYTES_MAX);
        let mut written = 0;
        // The last notice finds the socket full, and the next one is dropped.
        while buffer.unwritten_notice.is_empty() {
            buffer.write_during_fetch(&Notice::Leave);
            written += 1;
            assert!(written < 1_000_000, "the socket never became full");
        }
        assert!(written > 1, "no notice was written during the fetch");
        buffer.write_during_fetch(&Notice::Spare);

        let reply = "FOUND 1 1\r\nx\r\n";
        buffer.complete_fetch(vec![WriteChunk::Encoded(reply.into())], Permit::default());
        let writing = tokio::spawn(async move {
            while !buffer.is_empty() {
                socket.writable().await.expect("an open socket");
                buffer.flush().expect("an open socket");
            }
            buffer.bytes()
        });
        let mut received = String::new();
        client.read_to_string(&mut received).await.expect("text");
        assert_eq!(received, "LEAVE\r\n".repeat(written) + reply);
        assert_eq!(writing.await.expect("no panic"), 0);
    }

    #[tokio::test]
    async fn unread_statistics_count_as_up_to_one_full_pipeline() {
        let (stream, _client) = UnixStream::pair().expect("a socket pair");
        let allowance = AllowancePool::new(0, 0).allowance();
        let mut buffer = WriteBuffer::new(Arc::new(Socket::Unix(stream)), allowance);
        let full = limits::CONNECTION_PIPELINE_MAX;
        for (replies, counted) in [(20, 20), (2 * full, full)] {
            buffer.push_scratch(&mut BytesMut::zeroed(replies * STATS_REPLY_BYTES));
            buffer.update_allowance();
            // The chunk that they share counts too.
            assert_eq!(buffer.reply_count(), counted + 1);

            buffer.advance(replies * STATS_REPLY_BYTES);
            buffer.update_allowance();
            assert_eq!(buffer.reply_count(), 0);
        }
    }
}
