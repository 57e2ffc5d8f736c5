//! Wraps an accepted HTTP connection to do three things that hyper cannot. It writes
//! `Sec-WebSocket-Accept` in exactly that case, closes the connection when a full port needs room,
//! and discards remaining input before a normal close.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::OwnedSemaphorePermit,
    time::{Sleep, sleep},
};
use tokio_util::sync::WaitForCancellationFutureOwned;
use trellis_tls::ServerStream;

use crate::connection_table::Place;

/// How long input is read and discarded after the last response, before the socket is closed.
const LINGER: Duration = Duration::from_secs(2);
/// The original Adf client matches this header case-sensitively, and hyper cannot write this
/// spelling.
const ACCEPT_HEADER: &str = "Sec-WebSocket-Accept";

pub(crate) struct HttpStream {
    inner: ServerStream,
    /// Set while the next write is the response to a WebSocket handshake.
    is_upgrading: Arc<AtomicBool>,
    linger_timer: Option<Pin<Box<Sleep>>>,
    /// Counts this connection toward the port's limit.
    place: Arc<Place>,
    is_write_pending: bool,
    eviction: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Counts the socket until it is closed, even if the connection has lost its place.
    _descriptor: OwnedSemaphorePermit,
}

impl HttpStream {
    pub(crate) fn new(
        inner: ServerStream,
        is_upgrading: Arc<AtomicBool>,
        place: Arc<Place>,
        descriptor: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            inner,
            is_upgrading,
            linger_timer: None,
            eviction: Box::pin(place.evicted()),
            place,
            is_write_pending: false,
            _descriptor: descriptor,
        }
    }

    /// Returns `poll`, but replaces `Pending` with an error if the connection has been evicted to
    /// make room for another.
    fn unless_evicted<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if poll.is_pending() && self.eviction.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        poll
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.inner).poll_read(cx, buffer);
        self.unless_evicted(cx, read)
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_upgrading.load(Ordering::Relaxed)
            && let Some(head) = slices
                .first()
                .filter(|head| head.starts_with(b"HTTP/1.1 101"))
            && let Ok(head) = str::from_utf8(head)
        {
            let head = head.replacen(&ACCEPT_HEADER.to_ascii_lowercase(), ACCEPT_HEADER, 1);
            let written = ready!(Pin::new(&mut self.inner).poll_write(cx, head.as_bytes()));
            self.is_upgrading.store(false, Ordering::Relaxed);
            return Poll::Ready(written);
        }
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, slices);
        if written.is_pending() != self.is_write_pending {
            self.is_write_pending = written.is_pending();
            self.place.set_sending(self.is_write_pending);
        }
        self.unless_evicted(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    /// Shuts down the write side, then discards input until the client closes or [`LINGER`] has
    /// passed. Closing a socket with unread input resets it, and the client would lose the error
    /// response.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self {
            inner,
            linger_timer,
            ..
        } = self.get_mut();
        if linger_timer.is_none() {
            ready!(Pin::new(&mut *inner).poll_shutdown(cx))?;
        }
        let deadline = linger_timer.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        let mut discarded = [0; 16 * 1024];
        while deadline.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut *inner).poll_read(cx, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
