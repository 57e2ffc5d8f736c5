use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    sync::Arc,
};

use bytes::{Buf as _, Bytes, BytesMut};
use trellis_node::SessionReply;
use trellis_wire::beanstalk::Reply;

use crate::{
    encode::{self, EncodedReply, PendingBodyReply},
    outbox::BUFFERED_BYTES_MAX,
    socket::Socket,
};

/// Body bytes that are fetched from disk at once for one connection; one body may be larger.
const FETCH_BYTES_MAX: usize = 256 * 1024;

/// Slices of one vectored write.
const WRITE_SLICES_MAX: usize = 16;

/// The replies of one connection that its socket did not take yet, in order. Knows no task: it
/// writes what can be written at once, and says what has to happen for the rest.
pub(crate) struct WriteBuffer {
    /// Gone when the connection is over: the node may keep its sink longer than the socket.
    socket: Option<Arc<Socket>>,
    chunks: VecDeque<WriteChunk>,
    /// Bytes of `pieces`, bodies that are not here included, and of what is being fetched.
    bytes: usize,
    /// Those of them that are in memory.
    memory_bytes: usize,
    /// Something was written since [`Self::has_moved`] was asked.
    progressed: bool,
    /// So many bytes were taken off the front, to be read from disk; nothing may be written
    /// before they are back.
    fetching_bytes: Option<usize>,
    /// There is room for them, and it is theirs.
    fetch_admitted: bool,
    /// Only the connection's own task writes.
    defers_writes: bool,
}

/// A part of what waits.
pub(crate) enum WriteChunk {
    /// Encoded replies.
    Encoded(BytesMut),
    /// A long body, whose line stands before it and whose CRLF behind it.
    Body(Bytes),
    /// A reply whose body is not here; how much of memory it takes up.
    Pending(PendingBodyReply, usize),
}

/// What has to happen before more can be written.
pub(crate) enum WriteStep {
    /// Nothing waits.
    Idle,
    /// The socket is full.
    WaitWritable,
    /// The socket has room and the next thing is a body that is not here.
    Fetch(Vec<PendingBodyReply>),
}

impl WriteChunk {
    fn bytes(&self) -> usize {
        match self {
            Self::Encoded(encoded) => encoded.len(),
            Self::Body(body) => body.len(),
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
            Self::Body(body) => Some(body),
            Self::Pending(..) => None,
        }
    }
}

impl WriteBuffer {
    pub(crate) fn new(socket: Arc<Socket>) -> Self {
        Self {
            defers_writes: socket.encrypts(),
            socket: Some(socket),
            chunks: VecDeque::new(),
            bytes: 0,
            memory_bytes: 0,
            progressed: false,
            fetching_bytes: None,
            fetch_admitted: false,
        }
    }

    /// Bytes that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// About as many as there are waiting replies with a body. Each takes memory even if its body is on disk.
    pub(crate) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Bytes in memory: here, or about to be.
    pub(crate) fn memory_bytes(&self) -> usize {
        let reserved = self
            .fetching_bytes
            .filter(|_| self.fetch_admitted)
            .unwrap_or(0);
        self.memory_bytes + reserved
    }

    /// Whether the client's socket took something since this was asked last.
    pub(crate) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    /// There is room for what is to be fetched.
    pub(crate) fn admit_fetch(&mut self) {
        self.fetch_admitted = true;
    }

    /// Whether everything is written.
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.fetching_bytes.is_none()
    }

    /// Whether the socket is gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.socket.is_none()
    }

    /// Lets go of the socket and of everything that waits.
    pub(crate) fn close(&mut self) {
        self.socket = None;
        self.chunks = VecDeque::new();
        self.bytes = 0;
        self.memory_bytes = 0;
        self.fetching_bytes = None;
    }

    /// Encodes one answer behind what waits: into `scratch` while that is all there is.
    pub(crate) fn push_reply(&mut self, session_reply: SessionReply, scratch: &mut BytesMut) {
        match encode::to_wire(session_reply) {
            EncodedReply::Complete(reply) => self.append(&reply, scratch),
            // When nothing is held up a body that is in memory goes straight out. Behind something
            // that waits it stays where it is: memory is not to fill with what nobody reads.
            EncodedReply::NeedsBody(pending) => {
                match pending
                    .in_memory()
                    .filter(|_| scratch.len() + self.bytes < BUFFERED_BYTES_MAX)
                {
                    Some(reply) => self.append(&reply, scratch),
                    None => {
                        self.push_scratch(scratch);
                        // Who asks for one job again and again gets the same bytes of memory. The
                        // one behind is at the front, and counts, when this one is written.
                        let same_job = matches!(
                            self.chunks.back(),
                            Some(WriteChunk::Pending(last, _)) if last.job() == pending.job()
                        );
                        let memory_bytes = if same_job { 0 } else { pending.memory_bytes() };
                        self.push(WriteChunk::Pending(pending, memory_bytes));
                    }
                }
            }
        }
    }

    fn append(&mut self, reply: &Reply, scratch: &mut BytesMut) {
        if let Some(body) = encode::append_reply(reply, scratch) {
            self.push_scratch(scratch);
            self.push(WriteChunk::Body(body));
            scratch.extend_from_slice(b"\r\n");
        }
    }

    fn push(&mut self, chunk: WriteChunk) {
        self.bytes += chunk.bytes();
        self.memory_bytes += chunk.memory_bytes();
        self.chunks.push_back(chunk);
    }

    /// Moves what is encoded behind what waits.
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

    /// Whether answers are left to the connection's task. Then `scratch` waits, and nothing was written.
    pub(crate) fn defer_write(&mut self, scratch: &mut BytesMut) -> bool {
        if self.defers_writes {
            self.push_scratch(scratch);
        }
        self.defers_writes
    }

    /// Writes what waits and then `scratch`; what the socket does not take waits.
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

    /// Writes from the front of what waits as much as the socket takes.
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

    /// Whether the next thing can be written; a body that turns out to be in memory can.
    fn prepare_front(&mut self) -> bool {
        let Some(WriteChunk::Pending(pending, memory_bytes)) = self.chunks.front() else {
            return !self.chunks.is_empty();
        };
        let (Some(reply), bytes, memory_bytes) =
            (pending.in_memory(), pending.bytes(), *memory_bytes)
        else {
            return false;
        };
        self.chunks.pop_front();
        self.bytes -= bytes;
        self.memory_bytes -= memory_bytes;
        let mut encoded = BytesMut::new();
        if let Some(body) = encode::append_reply(&reply, &mut encoded) {
            self.push_front(WriteChunk::Encoded(BytesMut::from(&b"\r\n"[..])));
            self.push_front(WriteChunk::Body(body));
        }
        self.push_front(WriteChunk::Encoded(encoded));
        true
    }

    fn push_front(&mut self, chunk: WriteChunk) {
        self.bytes += chunk.bytes();
        self.memory_bytes += chunk.memory_bytes();
        self.chunks.push_front(chunk);
    }

    /// Takes `written` bytes off the front.
    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        self.memory_bytes -= written;
        self.progressed |= written > 0;
        while let Some(front) = self.chunks.front_mut() {
            let length = front.bytes();
            if length > written {
                match front {
                    WriteChunk::Encoded(encoded) => encoded.advance(written),
                    WriteChunk::Body(body) => body.advance(written),
                    WriteChunk::Pending(..) => {}
                }
                return;
            }
            if matches!(front, WriteChunk::Pending(..)) {
                return;
            }
            written -= length;
            self.chunks.pop_front();
        }
    }

    /// What has to happen now that [`Self::flush`] has written what it could.
    pub(crate) fn next_step(&mut self) -> WriteStep {
        match self.chunks.front() {
            Some(WriteChunk::Pending(..)) => WriteStep::Fetch(self.begin_fetch()),
            Some(_) => WriteStep::WaitWritable,
            None => WriteStep::Idle,
        }
    }

    /// Puts what was fetched where it was taken from.
    pub(crate) fn complete_fetch(&mut self, chunks: Vec<WriteChunk>) {
        self.bytes -= self.fetching_bytes.take().unwrap_or(0);
        self.fetch_admitted = false;
        // It is the client's turn now; how long the disk took is not its doing.
        self.progressed = true;
        chunks
            .into_iter()
            .rev()
            .for_each(|chunk| self.push_front(chunk));
    }

    /// Takes a portion of owed bodies off the front; [`Self::fetching`] until it is back.
    fn begin_fetch(&mut self) -> Vec<PendingBodyReply> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(WriteChunk::Pending(pending, memory_bytes)) = self.chunks.front() {
            if bytes > 0 && bytes + pending.bytes() > FETCH_BYTES_MAX {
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
