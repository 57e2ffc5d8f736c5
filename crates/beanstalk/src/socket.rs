//! One non-blocking interface for TCP, Unix, TLS and simulated connections.

use std::{
    fmt,
    future::poll_fn,
    io::{self, IoSlice},
    net::Shutdown,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::BytesMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockRef, TcpKeepalive};
use tokio::{io::Interest, net::UnixStream};
use trellis_tls::{ClientCertificate, ClientStream, TlsSocket};

/// A simulated client connection. As with a socket, at most one task waits for each kind of
/// readiness at a time.
pub trait Stream: fmt::Debug + Send + Sync + 'static {
    /// Writes as much as possible without waiting. Fails with [`io::ErrorKind::WouldBlock`] if
    /// nothing can be written.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Appends the available input to `buffer`, up to its capacity. Returns 0 at the end of the
    /// input, and fails with [`io::ErrorKind::WouldBlock`] if there is no input yet.
    fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize>;

    /// Ready when a read would return data, the end of the input or an error.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Ready when a write would succeed or the connection is broken.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Ready when the client has half-closed (`false`) or disconnected (`true`), even if input is
    /// still unread.
    fn poll_hung_up(&self, context: &mut Context<'_>) -> Poll<bool>;

    /// Ready when the connection is broken in both directions.
    fn poll_broken(&self, context: &mut Context<'_>) -> Poll<()>;

    /// Shuts down the sending side, after everything that was written.
    fn shutdown_write(&self);
}

/// A client's socket. All methods take `&self`, so that another thread can write replies while the
/// connection's task waits to read.
#[derive(Debug)]
pub enum Socket {
    Tcp(ClientStream),
    Unix(UnixStream),
    Tls(Box<TlsSocket>),
    Simulated(Arc<dyn Stream>),
}

impl Socket {
    /// Sets `TCP_NODELAY`, keepalive and the user timeout. The last two end the session of a worker
    /// that has vanished (design 7.7).
    pub fn configure(&self, keep_alive: &KeepAlive) -> io::Result<()> {
        let stream = match self {
            Self::Tcp(stream) => stream.tcp(),
            Self::Tls(stream) => stream.tcp(),
            Self::Unix(_) | Self::Simulated(_) => return Ok(()),
        };
        stream.set_nodelay(true)?;
        let socket = SockRef::from(stream);
        let probes = TcpKeepalive::new()
            .with_time(keep_alive.idle)
            .with_interval(keep_alive.interval)
            .with_retries(keep_alive.probes);
        socket.set_tcp_keepalive(&probes)?;
        socket.set_tcp_user_timeout(Some(keep_alive.disconnect_timeout()))
    }

    /// Returns whether this is a Unix socket, or both of its ends are loopback addresses. Checking
    /// only the client's address is not enough, because a sidecar proxy forwards connections of
    /// other machines from a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        let stream = match self {
            Self::Tcp(stream) => stream.tcp(),
            Self::Tls(stream) => stream.tcp(),
            Self::Unix(_) => return true,
            Self::Simulated(_) => return false,
        };
        [stream.peer_addr(), stream.local_addr()]
            .into_iter()
            .all(|end| end.is_ok_and(|end| end.ip().to_canonical().is_loopback()))
    }

    pub(crate) fn client_certificate(&self) -> Option<Arc<ClientCertificate>> {
        match self {
            Self::Tls(stream) => stream.client_certificate(),
            Self::Tcp(_) | Self::Unix(_) | Self::Simulated(_) => None,
        }
    }

    /// Returns whether the node's TLS files have changed or expired since the handshake.
    pub(crate) fn is_handshake_outdated(&self) -> bool {
        matches!(self, Self::Tls(stream) if !stream.is_handshake_current())
    }

    /// Returns whether writes involve encryption, which is too slow to run on the apply task that
    /// delivers replies.
    pub(crate) fn encrypts(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Writes without waiting. A partial write does not mean that the socket is full.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write_vectored(&[IoSlice::new(bytes)]),
            Self::Unix(stream) => stream.try_write(bytes),
            Self::Tls(stream) => stream.try_write_vectored(&[IoSlice::new(bytes)]),
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }

    /// Like [`Self::try_write`], for several slices.
    pub(crate) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            // The kernel reports a full socket as writable only once a third of its buffer is free.
            // Writing regardless reveals the progress of a slow reader.
            Self::Tcp(stream) => match stream.try_write_vectored(slices) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => stream.send(slices),
                written => written,
            },
            Self::Unix(stream) => stream.try_write_vectored(slices),
            Self::Tls(stream) => stream.try_write_vectored(slices),
            Self::Simulated(stream) => {
                let first = slices.iter().find(|slice| !slice.is_empty());
                first.map_or(Ok(0), |slice| stream.try_write(slice))
            }
        }
    }

    /// Appends the available input to `buffer`, up to its capacity. Returns 0 at the end of the
    /// input.
    ///
    /// A read that does not fill the buffer has drained the socket. It is reported to tokio as
    /// `WouldBlock`, which clears the readiness flag and saves a system call that would find
    /// nothing.
    pub fn try_read_buf(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let spare = buffer.capacity() - buffer.len();
        let mut drained = None;
        let mut mark_drained = |read: io::Result<usize>| match read {
            Ok(count) if count > 0 && count < spare => {
                drained = Some(count);
                Err(io::ErrorKind::WouldBlock.into())
            }
            read => read,
        };
        let readable = Interest::READABLE;
        let read = match self {
            Self::Tcp(stream) => stream
                .tcp()
                .try_io(readable, || mark_drained(stream.try_read_buf(buffer))),
            Self::Unix(stream) => {
                stream.try_io(readable, || mark_drained(stream.try_read_buf(buffer)))
            }
            Self::Tls(stream) => return stream.try_read_buf(buffer),
            Self::Simulated(stream) => return stream.try_read(buffer),
        };
        drained.map_or(read, Ok)
    }

    pub async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.tcp().writable().await,
            Self::Unix(stream) => stream.writable().await,
            Self::Tls(stream) => stream.writable().await,
            Self::Simulated(stream) => {
                poll_fn(|cx| stream.poll_writable(cx)).await;
                Ok(())
            }
        }
    }

    /// Waits until data or the end of the input may be readable. Spurious wakeups are possible.
    pub async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => poll_fn(|cx| stream.tcp().poll_read_ready(cx)).await,
            Self::Unix(stream) => poll_fn(|cx| stream.poll_read_ready(cx)).await,
            Self::Tls(stream) => poll_fn(|cx| stream.tcp().poll_read_ready(cx)).await,
            Self::Simulated(stream) => {
                poll_fn(|cx| stream.poll_readable(cx)).await;
                Ok(())
            }
        }
    }

    /// Waits until the client has half-closed or disconnected, even if input is still unread.
    /// Returns true if it has disconnected.
    ///
    /// The kernel reports both as `EPOLLRDHUP`, which tokio includes in priority readiness. The
    /// socket is not registered for urgent data, so nothing else ends the wait.
    pub async fn wait_hung_up(&self) -> io::Result<bool> {
        let ready = match self {
            Self::Tcp(stream) => stream.tcp().ready(Interest::PRIORITY).await?,
            Self::Unix(stream) => stream.ready(Interest::PRIORITY).await?,
            Self::Tls(stream) => stream.tcp().ready(Interest::PRIORITY).await?,
            Self::Simulated(stream) => return Ok(poll_fn(|cx| stream.poll_hung_up(cx)).await),
        };
        Ok(ready.is_write_closed() || self.is_broken())
    }

    /// Waits until the connection is broken in both directions.
    pub async fn wait_broken(&self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.tcp().ready(Interest::ERROR).await.map(drop),
            Self::Unix(stream) => stream.ready(Interest::ERROR).await.map(drop),
            Self::Tls(stream) => stream.tcp().ready(Interest::ERROR).await.map(drop),
            Self::Simulated(stream) => {
                poll_fn(|cx| stream.poll_broken(cx)).await;
                Ok(())
            }
        }
    }

    /// Returns whether the socket has an error or is closed in both directions, as after a reset.
    fn is_broken(&self) -> bool {
        self.has_events(PollFlags::ERR | PollFlags::HUP)
    }

    /// Asks the kernel whether the client has half-closed or disconnected. This is always false for
    /// a simulated socket.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.has_events(PollFlags::ERR | PollFlags::HUP | PollFlags::RDHUP)
    }

    /// Asks the kernel whether there is unread input. This is always false for a simulated socket.
    pub(crate) fn has_input(&self) -> bool {
        self.has_events(PollFlags::IN)
    }

    /// Discards input until the client closes the connection.
    pub(crate) async fn discard_input(&self) {
        while self.readable().await.is_ok() {
            match self.try_read_buf(&mut BytesMut::with_capacity(DISCARD_BYTES_PER_READ)) {
                Ok(1..) => tokio::task::yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                _ => return,
            }
        }
    }

    /// Polls the socket for any of `events`, without waiting.
    fn has_events(&self, events: PollFlags) -> bool {
        let mut fds = match self {
            Self::Tcp(stream) => [PollFd::new(stream.tcp(), events)],
            Self::Unix(stream) => [PollFd::new(stream, events)],
            Self::Tls(stream) => [PollFd::new(stream.tcp(), events)],
            Self::Simulated(_) => return false,
        };
        let no_wait = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        poll(&mut fds, Some(&no_wait)).is_ok_and(|count| count > 0)
            && fds[0].revents().intersects(events)
    }

    /// Shuts down the sending side and discards unread input, so that the client receives every
    /// reply. Closing a socket with unread input would reset the connection, which can destroy
    /// replies in transit.
    pub fn close_gracefully(&self) {
        let result = match self {
            Self::Tcp(stream) => SockRef::from(stream.tcp()).shutdown(Shutdown::Write),
            Self::Unix(stream) => SockRef::from(stream).shutdown(Shutdown::Write),
            Self::Tls(stream) => {
                stream.send_close_notify();
                SockRef::from(stream.tcp()).shutdown(Shutdown::Write)
            }
            Self::Simulated(stream) => {
                stream.shutdown_write();
                return;
            }
        };
        if result.is_err() {
            return;
        }
        let mut discarded = BytesMut::with_capacity(DISCARD_BYTES_PER_READ);
        for _ in 0..DISCARD_READS_MAX {
            discarded.clear();
            if !matches!(self.try_read_buf(&mut discarded), Ok(1..)) {
                break;
            }
        }
    }
}

/// With [`DISCARD_READS_MAX`], this limits the input that a graceful close discards. A client that
/// keeps sending after `quit` gets a reset.
const DISCARD_BYTES_PER_READ: usize = 16 * 1024;
const DISCARD_READS_MAX: usize = 64;

/// The TCP keepalive settings that detect vanished clients (design 7.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// The idle time before the first probe, in whole seconds.
    pub idle: Duration,
    /// The time between probes, in whole seconds.
    pub interval: Duration,
    /// The number of unanswered probes that ends the connection.
    pub probes: u32,
    /// How long sent data may stay unacknowledged, or the client's receive window closed. It is
    /// raised if the probes take longer.
    pub user_timeout: Duration,
}

impl KeepAlive {
    /// Returns the value for `TCP_USER_TIMEOUT`. When that option is set, Linux uses it instead of
    /// the probe count (see tcp(7)), so it must cover all probes.
    fn disconnect_timeout(&self) -> Duration {
        let probe_timeout = self.idle + self.interval * self.probes;
        self.user_timeout.max(probe_timeout)
    }
}

impl Default for KeepAlive {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(15),
            interval: Duration::from_secs(5),
            probes: 3,
            user_timeout: Duration::from_secs(30),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Linux closes an unresponsive connection at the user timeout, regardless of how many probes
    /// remain.
    #[tokio::test]
    async fn the_user_timeout_covers_all_keepalive_probes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let client = Socket::Tcp(client.expect("it listens").into());
        let timeout_for = |probes, user_timeout| {
            let keep_alive = KeepAlive {
                idle: Duration::from_secs(10),
                interval: Duration::from_secs(5),
                probes,
                user_timeout: Duration::from_secs(user_timeout),
            };
            client.configure(&keep_alive).expect("it is open");
            let Socket::Tcp(client) = &client else {
                unreachable!("made above");
            };
            let limit = SockRef::from(client.tcp())
                .tcp_user_timeout()
                .expect("it is open");
            limit.expect("it is set").as_secs()
        };
        assert_eq!(timeout_for(2, 30), 30);
        assert_eq!(timeout_for(4, 30), 30);
        assert_eq!(timeout_for(10, 30), 60);
    }
}
