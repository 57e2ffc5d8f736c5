//! Implements the I/O traits of tokio and of the beanstalkd frontend for a simulated [`Socket`].

use std::{
    fmt, io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use trellis_beanstalk::Stream;

use super::Socket;

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Socket({}.{})", self.connection, self.side)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.net.close(self.connection, self.side);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = BytesMut::new();
        match self
            .net
            .read(self.connection, self.side, buffer.remaining(), &mut bytes)
        {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self
                .net
                .poll_readable(self.connection, self.side, context)
                .map(Ok),
            Err(error) => Poll::Ready(Err(error)),
            Ok(_) => {
                buffer.put_slice(&bytes);
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.net.write(self.connection, self.side, bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let ready = self.net.poll_writable(self.connection, self.side, context);
                debug_assert!(
                    ready.is_pending(),
                    "the simulation is single-threaded, so the socket is still full"
                );
                Poll::Pending
            }
            other => Poll::Ready(other),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.net.shutdown_write(self.connection, self.side);
        Poll::Ready(Ok(()))
    }
}

impl Stream for Socket {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.net.write(self.connection, self.side, bytes)
    }

    fn try_read(&self, buffer: &mut BytesMut) -> io::Result<usize> {
        let capacity = buffer.capacity() - buffer.len();
        self.net.read(self.connection, self.side, capacity, buffer)
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.net.poll_readable(self.connection, self.side, context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<()> {
        self.net.poll_writable(self.connection, self.side, context)
    }

    fn poll_hung_up(&self, context: &mut Context<'_>) -> Poll<bool> {
        self.net.poll_hung_up(self.connection, self.side, context)
    }

    fn poll_broken(&self, context: &mut Context<'_>) -> Poll<()> {
        self.net.poll_broken(self.connection, self.side, context)
    }

    fn shutdown_write(&self) {
        self.net.shutdown_write(self.connection, self.side);
    }
}

/// Converts a socket to the stream type that the beanstalkd frontend accepts.
pub(in crate::cluster) fn frontend_stream(socket: Socket) -> Arc<dyn Stream> {
    Arc::new(socket)
}
