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

use crate::{ServerTls, starts_with_tls};

/// How long a client may take for its greeting.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client that is refused may go on with its request, and how much of that is heard.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_BYTES_MAX: u64 = 1024 * 1024;

/// Whether a port speaks TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// It does not.
    #[default]
    Off,
    /// With those who begin with it.
    Both,
    /// With all.
    Required,
}

impl TlsMode {
    /// `off`, `both` or `required`.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Off, Self::Both, Self::Required]
            .into_iter()
            .find(|mode| mode.as_str() == text)
    }

    /// As it is written.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Both => "both",
            Self::Required => "required",
        }
    }
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// An HTTP client's connection, with TLS or without. Its first use waits for the greeting, so that whoever accepts
/// connections need not.
pub struct ServerStream(StreamState, Arc<AtomicBool>);

type Handshaking = dyn Future<Output = io::Result<Box<dyn Duplex>>> + Send;

enum StreamState {
    Handshaking(Pin<Box<Handshaking>>),
    Ready(Box<dyn Duplex>),
    /// The greeting has failed. Its future must not be polled again, although callers still flush and shut down.
    Failed,
}

impl ServerStream {
    /// One without TLS.
    pub fn plain(stream: TcpStream) -> Self {
        Self(StreamState::Ready(Box::new(stream)), Arc::default())
    }

    /// One with `tls`; if it is not `required`, a client that begins without goes on without.
    pub fn with_tls(stream: TcpStream, tls: ServerTls, required: bool) -> Self {
        let is_tls = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_tls);
        let handshake = async move {
            let result = timeout(HANDSHAKE_TIMEOUT, negotiate(stream, &tls, required, &flag)).await;
            result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        };
        Self(StreamState::Handshaking(Box::pin(handshake)), is_tls)
    }

    /// Becomes true before the first byte is read, if the client uses TLS.
    pub fn tls_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.1)
    }

    /// The connection as it is used, when the greeting is over.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Duplex>>> {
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

async fn negotiate(
    mut stream: TcpStream,
    tls: &ServerTls,
    required: bool,
    is_tls: &AtomicBool,
) -> io::Result<Box<dyn Duplex>> {
    let uses_tls = starts_with_tls(&stream).await?;
    is_tls.store(uses_tls == Some(true), Ordering::Relaxed);
    match uses_tls {
        // Gone without a word: somebody looks whether the port is open.
        None => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(false) if !required => Ok(Box::new(stream)),
        Some(false) => {
            stream.write_all(TLS_REQUIRED_RESPONSE).await?;
            stream.shutdown().await?;
            // What is unread, or still on its way, would overtake the answer with a reset.
            let mut unread = stream.take(DRAIN_BYTES_MAX);
            let mut sink = tokio::io::sink();
            let _ = timeout(DRAIN_TIMEOUT, copy(&mut unread, &mut sink)).await;
            Err(io::ErrorKind::InvalidData.into())
        }
        Some(true) => {
            let peer_ip = stream.peer_addr()?.ip();
            let tls_stream = tls.accept(stream).await.map_err(|reason| {
                tls.failure_log()
                    .record(&format_args!("{peer_ip}: {reason}"));
                io::Error::new(io::ErrorKind::InvalidData, reason)
            })?;
            Ok(Box::new(tls_stream))
        }
    }
}

/// For whoever comes with `http://`.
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
            // Nothing was written yet.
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
