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

use crate::{ServerTls, begins_with_tls};

/// How long a client may take for its greeting.
pub(crate) const GREETING_MAX: Duration = Duration::from_secs(10);

/// How long a client that is refused may go on with its request, and how much of that is heard.
const REST_WITHIN: Duration = Duration::from_secs(2);
const REST_BYTES_MAX: u64 = 1024 * 1024;

/// Whether a port speaks TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// It does not.
    #[default]
    Off,
    /// With those who begin with it.
    Both,
    /// With all.
    Required,
}

impl Mode {
    /// `off`, `both` or `required`.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Off, Self::Both, Self::Required]
            .into_iter()
            .find(|mode| mode.word() == word)
    }

    /// As it is written.
    pub fn word(self) -> &'static str {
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
pub struct ServerStream(State, Arc<AtomicBool>);

type Greeting = dyn Future<Output = io::Result<Box<dyn Duplex>>> + Send;

enum State {
    Greeting(Pin<Box<Greeting>>),
    Ready(Box<dyn Duplex>),
    /// The greeting has failed. Its future must not be polled again, although callers still flush and shut down.
    Failed,
}

impl ServerStream {
    /// One without TLS.
    pub fn plain(stream: TcpStream) -> Self {
        Self(State::Ready(Box::new(stream)), Arc::default())
    }

    /// One with `tls`; if it is not `required`, a client that begins without goes on without.
    pub fn secured(stream: TcpStream, tls: ServerTls, required: bool) -> Self {
        let is_tls = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&is_tls);
        let greeting = async move {
            let greeted = timeout(GREETING_MAX, greet(stream, &tls, required, &flag)).await;
            greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        };
        Self(State::Greeting(Box::pin(greeting)), is_tls)
    }

    /// Becomes true before the first byte is read, if the client uses TLS.
    pub fn tls_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.1)
    }

    /// The connection as it is used, when the greeting is over.
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Duplex>>> {
        if let State::Greeting(greeting) = &mut self.0 {
            let greeted = ready!(greeting.as_mut().poll(context));
            self.0 = State::Failed;
            self.0 = State::Ready(greeted?);
        }
        Poll::Ready(match &mut self.0 {
            State::Ready(stream) => Ok(Pin::new(&mut **stream)),
            State::Greeting(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

async fn greet(
    mut stream: TcpStream,
    tls: &ServerTls,
    required: bool,
    is_tls: &AtomicBool,
) -> io::Result<Box<dyn Duplex>> {
    let begins = begins_with_tls(&stream).await?;
    is_tls.store(begins == Some(true), Ordering::Relaxed);
    match begins {
        // Gone without a word: somebody looks whether the port is open.
        None => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(false) if !required => Ok(Box::new(stream)),
        Some(false) => {
            stream.write_all(PLAIN_ANSWER).await?;
            stream.shutdown().await?;
            // What is unread, or still on its way, would overtake the answer with a reset.
            let mut rest = stream.take(REST_BYTES_MAX);
            let mut nowhere = tokio::io::sink();
            let _ = timeout(REST_WITHIN, copy(&mut rest, &mut nowhere)).await;
            Err(io::ErrorKind::InvalidData.into())
        }
        Some(true) => {
            let from = stream.peer_addr()?.ip();
            let greeted = tls.accept(stream).await.map_err(|why| {
                tls.failures().note(&format_args!("{from}: {why}"));
                io::Error::new(io::ErrorKind::InvalidData, why)
            })?;
            Ok(Box::new(greeted))
        }
    }
}

/// For whoever comes with `http://`.
const PLAIN_ANSWER: &[u8] =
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
            State::Ready(stream) => Pin::new(&mut **stream).poll_flush(context),
            // Nothing was written yet.
            State::Greeting(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            State::Ready(stream) => Pin::new(&mut **stream).poll_shutdown(context),
            State::Greeting(_) | State::Failed => Poll::Ready(Ok(())),
        }
    }
}

impl std::fmt::Debug for ServerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            State::Greeting(_) => "ServerStream(greeting)",
            State::Ready(_) => "ServerStream(ready)",
            State::Failed => "ServerStream(failed)",
        })
    }
}
