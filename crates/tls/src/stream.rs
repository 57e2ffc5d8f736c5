//! The server's end of an HTTP connection, which may or may not use TLS.
//!
//! On a port with TLS, the client's first byte shows whether it starts a handshake. A plaintext
//! client is served only if TLS is optional. Otherwise it gets an HTTP 400 response that says to
//! use `https://`.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy},
    net::TcpStream,
    time::timeout,
};

use crate::{ClientStream, ServerTls, starts_with_tls};

/// The time limit for a client to complete its handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the server keeps reading a rejected plaintext request before it closes the connection.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of bytes that the server reads from a rejected plaintext request.
const DRAIN_BYTES_MAX: u64 = 1024 * 1024;

/// Whether a port uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// The port accepts only plaintext.
    #[default]
    Off,
    /// The port accepts both TLS and plaintext, and detects which one the client uses.
    Both,
    /// The port accepts only TLS.
    Required,
}

impl TlsMode {
    /// Parses `off`, `both` or `required`.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Off, Self::Both, Self::Required]
            .into_iter()
            .find(|mode| mode.as_str() == text)
    }

    /// Returns the mode's name as it is written in the settings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Both => "both",
            Self::Required => "required",
        }
    }
}

/// A byte stream in both directions, with or without TLS, as a single trait that can be boxed.
pub trait Duplex: AsyncRead + AsyncWrite + Send {}
impl<S: AsyncRead + AsyncWrite + Send> Duplex for S {}

/// An HTTP client's connection, with or without TLS. The handshake runs during the first read or
/// write, so that it does not delay the accept loop.
pub struct ServerStream(StreamState, Arc<AtomicBool>);

type Handshaking = dyn Future<Output = io::Result<Box<dyn Duplex + Unpin>>> + Send;

enum StreamState {
    Handshaking(Pin<Box<Handshaking>>),
    Ready(Box<dyn Duplex + Unpin>),
    /// The handshake has failed. Its future must not be polled again, although callers may still
    /// flush and shut down the stream.
    Failed,
}

impl ServerStream {
    /// Wraps a connection on a port without TLS.
    pub fn plain(stream: TcpStream) -> Self {
        Self(
            StreamState::Ready(Box::new(ClientStream::from(stream))),
            Arc::default(),
        )
    }

    /// Wraps a connection on a port with TLS. Unless TLS is `required`, a client that starts in
    /// plaintext is served in plaintext.
    pub fn with_tls(stream: TcpStream, tls: ServerTls, required: bool) -> Self {
        let is_tls = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_tls);
        let handshake = async move {
            let result = timeout(HANDSHAKE_TIMEOUT, negotiate(stream, &tls, required, &flag)).await;
            result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        };
        Self(StreamState::Handshaking(Box::pin(handshake)), is_tls)
    }

    /// Returns a flag that is set, before the first read returns, if the client uses TLS.
    pub fn tls_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.1)
    }

    /// Drives the handshake to completion, and returns the stream to read and write.
    fn poll_ready(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut (dyn Duplex + Unpin)>>> {
        if let StreamState::Handshaking(handshake) = &mut self.0 {
            let result = ready!(handshake.as_mut().poll(context));
            self.0 = StreamState::Failed;
            self.0 = StreamState::Ready(result?);
        }
        Poll::Ready(match &mut self.0 {
            StreamState::Ready(stream) => Ok(Pin::new(&mut **stream)),
            StreamState::Handshaking(_) | StreamState::Failed => {
                Err(io::ErrorKind::NotConnected.into())
            }
        })
    }
}

/// Detects whether the client uses TLS, and then performs the handshake, accepts plaintext, or
/// rejects the client.
async fn negotiate(
    mut stream: TcpStream,
    tls: &ServerTls,
    required: bool,
    is_tls: &AtomicBool,
) -> io::Result<Box<dyn Duplex + Unpin>> {
    let uses_tls = starts_with_tls(&stream).await?;
    is_tls.store(uses_tls == Some(true), Ordering::Relaxed);
    match uses_tls {
        // The client closed without sending anything, as a TCP health check does. This is not
        // logged.
        None => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(false) if !required => Ok(Box::new(ClientStream::from(stream))),
        Some(false) => {
            stream.write_all(TLS_REQUIRED_RESPONSE).await?;
            stream.shutdown().await?;
            // Read the rest of the request. Closing with unread data would send a TCP reset, which
            // can discard the response.
            let mut unread = stream.take(DRAIN_BYTES_MAX);
            let mut sink = tokio::io::sink();
            let _ = timeout(DRAIN_TIMEOUT, copy(&mut unread, &mut sink)).await;
            Err(io::ErrorKind::InvalidData.into())
        }
        Some(true) => {
            let peer_ip = stream.peer_addr()?.ip();
            let stream = ClientStream::from(stream);
            let tls_stream = tls.accept(stream).await.map_err(|reason| {
                tls.failure_log()
                    .record(&format_args!("{peer_ip}: {reason}"));
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })?;
            Ok(Box::new(tls_stream))
        }
    }
}

/// The response to a plaintext request on a port that requires TLS.
const TLS_REQUIRED_RESPONSE: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n{\"error\":\"this \
         port requires TLS: use https://\",\"again\":false}\n";

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_ready(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            StreamState::Ready(stream) => Pin::new(&mut **stream).poll_flush(context),
            // Nothing has been written, so there is nothing to flush.
            StreamState::Handshaking(_) | StreamState::Failed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            StreamState::Ready(stream) => Pin::new(&mut **stream).poll_shutdown(context),
            StreamState::Handshaking(_) | StreamState::Failed => Poll::Ready(Ok(())),
        }
    }
}

impl std::fmt::Debug for ServerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            StreamState::Handshaking(_) => "ServerStream(handshake)",
            StreamState::Ready(_) => "ServerStream(ready)",
            StreamState::Failed => "ServerStream(failed)",
        })
    }
}
