//! A client's TCP connection, whose reads and writes stay within the [`SocketLimits`].

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use nix::libc::{MSG_EOR, MSG_NOSIGNAL};
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};
use trellis_limits::{SocketLimits, SocketShare};

/// The kernel merges writes into segments of up to this size. It checks the limit on unsent bytes
/// only when it starts a segment.
const SEGMENT_BYTES_MAX: usize = 64 * 1024;

/// A smaller write does not end its segment, because the overhead would exceed the data.
const SEGMENT_BYTES_MIN: usize = 512;

/// The server's end of a TCP connection on any client port, below TLS.
#[derive(Debug)]
pub struct ClientStream {
    tcp: TcpStream,
    share: Option<SocketShare>,
    /// The bytes that were read since the last write. A small window splits a request into many
    /// reads, so only their sum shows its size.
    unanswered_bytes: AtomicUsize,
}

impl From<TcpStream> for ClientStream {
    fn from(tcp: TcpStream) -> Self {
        let share = SocketLimits::installed().map(|limits| SocketShare::new(limits, &tcp));
        Self::new(tcp, share)
    }
}

impl ClientStream {
    fn new(tcp: TcpStream, share: Option<SocketShare>) -> Self {
        Self {
            tcp,
            share,
            unanswered_bytes: AtomicUsize::new(0),
        }
    }

    /// Wraps a socket whose buffers must not grow yet. A handshake does not make it busy.
    pub(crate) fn for_handshake(tcp: TcpStream) -> Self {
        Self::new(tcp, None)
    }

    /// Returns the underlying socket, for options and readiness.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Returns the socket for a step that precedes its requests, such as a handshake.
    pub fn into_tcp(self) -> TcpStream {
        self.tcp
    }

    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.tcp
            .try_read(buffer)
            .inspect(|&count| self.on_read(count))
    }

    /// See [`TcpStream::try_read_buf`].
    pub fn try_read_buf(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.tcp
            .try_read_buf(buffer)
            .inspect(|&count| self.on_read(count))
    }

    /// Writes without waiting. A partial write does not mean that the socket is full.
    pub fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tcp.try_io(Interest::WRITABLE, || self.send(slices))
    }

    /// Like [`Self::try_write_vectored`], but tries even if the socket is not reported as writable.
    pub fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(share) = &self.share else {
            return self.send_with_flags(slices, 0);
        };
        self.unanswered_bytes.store(0, Ordering::Relaxed);
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if bytes > share.unsent_bytes_max() {
            share.grow_for(&self.tcp, bytes);
        }
        let limit = share.unsent_bytes_max();
        let sent = if bytes < SEGMENT_BYTES_MIN || limit >= SEGMENT_BYTES_MAX {
            self.send_with_flags(slices, 0)
        } else {
            // `MSG_EOR` ends the segment, so the kernel checks the next write against the limit.
            self.send_with_flags(&prefix(slices, limit), MSG_EOR)
        };
        // Small writes can fill the socket too. The kernel reports any room that this makes.
        sent.inspect_err(|_| share.grow_for(&self.tcp, limit))
    }

    fn send_with_flags(&self, slices: &[IoSlice<'_>], flags: i32) -> io::Result<usize> {
        let socket = SockRef::from(&self.tcp);
        match slices {
            [slice] => socket.send_with_flags(slice, flags | MSG_NOSIGNAL),
            _ => socket.send_vectored_with_flags(slices, flags | MSG_NOSIGNAL),
        }
    }

    fn on_read(&self, count: usize) {
        if let Some(share) = &self.share {
            let earlier = self.unanswered_bytes.fetch_add(count, Ordering::Relaxed);
            share.grow_for(&self.tcp, earlier.saturating_add(count));
        }
    }
}

/// Returns the first `bytes` of `slices`.
fn prefix<'a>(slices: &'a [IoSlice<'_>], mut bytes: usize) -> Vec<IoSlice<'a>> {
    let mut parts = Vec::with_capacity(slices.len());
    for slice in slices {
        let length = slice.len().min(bytes);
        parts.push(IoSlice::new(&slice[..length]));
        bytes -= length;
    }
    parts
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.tcp).poll_read(context, buffer);
        self.on_read(buffer.filled().len() - before);
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.tcp.poll_write_ready(context))?;
            match self.try_write_vectored(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
        time::timeout,
    };

    use super::*;

    const KIB: usize = 1024;

    async fn connect(limits: &'static SocketLimits) -> (TcpStream, ClientStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        limits.limit_listener(&listener);
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let (tcp, _) = listener.accept().await.expect("a client");
        let share = Some(SocketShare::new(limits, &tcp));
        (client.expect("it listens"), ClientStream::new(tcp, share))
    }

    async fn transfer(
        from: &mut (impl AsyncWrite + Unpin),
        to: &mut (impl AsyncRead + Unpin),
        bytes: usize,
    ) {
        let sent: Vec<u8> = (0..251).cycle().take(bytes).collect();
        let mut received = vec![0; bytes];
        let both = async { tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received)) };
        let result = timeout(Duration::from_secs(60), both).await;
        result.expect("no stall").expect("it is open");
        assert!(sent == received, "the bytes have changed");
    }

    type Connection = (TcpStream, ClientStream);

    /// Sends a request of `bytes` and a short reply. Returns the size of the receive buffer in KiB.
    async fn buffer_after((client, server): &mut Connection, bytes: usize) -> usize {
        transfer(client, server, bytes).await;
        transfer(server, client, 10).await;
        let size = SockRef::from(server.tcp()).recv_buffer_size();
        size.expect("it is open") / KIB
    }

    #[tokio::test]
    async fn the_nth_largest_share_is_bounded_until_others_close() {
        static LIMITS: SocketLimits = SocketLimits::new(8 * KIB, 64 * KIB);
        let mut open = Vec::new();
        for kib in [64, 32, 16, 16, 8] {
            let mut connection = connect(&LIMITS).await;
            assert_eq!(buffer_after(&mut connection, 100 * KIB).await, kib);
            open.push(connection);
        }
        let mut last = open.pop().expect("five connections");
        drop(open);
        assert_eq!(buffer_after(&mut last, 100 * KIB).await, 64);
    }

    #[tokio::test]
    async fn connections_with_smaller_jobs_leave_the_large_shares_free() {
        static LIMITS: SocketLimits = SocketLimits::new(8 * KIB, 128 * KIB);
        let mut crowd = Vec::new();
        for job_bytes in [100, 1_100, 3_000, 7_000].repeat(8) {
            let mut connection = connect(&LIMITS).await;
            for _ in 0..10 {
                assert!(buffer_after(&mut connection, job_bytes).await <= 64);
            }
            crowd.push(connection);
        }
        let mut producer = connect(&LIMITS).await;
        assert_eq!(buffer_after(&mut producer, 60_000).await, 128);
    }

    #[tokio::test]
    async fn unread_replies_stay_within_the_share() {
        static LIMITS: SocketLimits = SocketLimits::new(8 * KIB, 0);
        for bytes in [KIB, 100 * KIB] {
            let (client, server) = connect(&LIMITS).await;
            let reply = vec![0; bytes];
            let mut written = 0;
            while let Ok(count) = server.send(&[IoSlice::new(&reply), IoSlice::new(b"\r\n")]) {
                written += count;
            }
            // The client never reads, so the rest must fit into its receive buffer.
            let delivery = async {
                let mut buffer = vec![0; written];
                while client.peek(&mut buffer).await.expect("it is open") + 8 * KIB < written {
                    tokio::task::yield_now().await;
                }
            };
            let result = timeout(Duration::from_secs(20), delivery).await;
            assert!(
                written > 0 && result.is_ok(),
                "{written} bytes were written"
            );
        }
    }
}
