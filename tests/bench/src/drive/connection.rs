//! A client connection of the load driver. It is blocking during setup, and its thread makes it
//! nonblocking for the run.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Buf, BytesMut};
use trellis_wire::beanstalk::{Reply, Request};

use super::codec::Codec;
use super::tally::Step;

/// A request that awaits its reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRequest {
    pub(super) step: Step,
    /// When the step started, in nanoseconds. For the first step of an open-loop operation, this is
    /// when the operation was due.
    pub(super) step_start: u64,
    /// When the operation started or, in an open loop, was due, in nanoseconds.
    pub(super) operation_start: u64,
}

/// A socket with its codec, its unwritten bytes and its pending requests.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: TcpStream,
    pub(super) target: SocketAddr,
    codec: Box<dyn Codec>,
    pub(super) out: BytesMut,
    /// The requests that await a reply, oldest first.
    pub(super) pending: VecDeque<PendingRequest>,
    /// The latest write found the socket's buffer full, so the thread must wait for epoll to report
    /// it writable.
    pub(super) write_blocked: bool,
    /// An I/O or protocol error has ended the connection.
    pub(super) failed: bool,
}

impl Connection {
    /// Connects, and sends the `setup` requests one at a time. Each must be answered with `USING`
    /// or `WATCHING`.
    pub(super) fn open(
        target: SocketAddr,
        codec: Box<dyn Codec>,
        setup: &[Request],
        timeout: Duration,
    ) -> anyhow::Result<Self> {
        let stream = TcpStream::connect_timeout(&target, timeout)
            .with_context(|| format!("can't connect to {target}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        let mut connection = Self {
            stream,
            target,
            codec,
            out: BytesMut::new(),
            pending: VecDeque::new(),
            write_blocked: false,
            failed: false,
        };
        for request in setup {
            match connection
                .round_trip(request)
                .with_context(|| format!("{target} after {request:?}"))?
            {
                Reply::Using(_) | Reply::Watching(_) => {}
                other => bail!("{target} answers {request:?} with {other:?}"),
            }
        }
        Ok(connection)
    }

    /// Sends a request and waits for its reply. The socket must still be in blocking mode.
    pub(super) fn round_trip(&mut self, request: &Request) -> anyhow::Result<Reply> {
        self.codec.encode(request, &mut self.out);
        let mut bytes = [0; 1024];
        loop {
            let reply = self.codec.decode(&mut self.out)?;
            self.stream.write_all(&self.out)?;
            self.out.clear();
            if let Some(reply) = reply {
                return Ok(reply);
            }
            match self.stream.read(&mut bytes)? {
                0 => bail!("the connection was closed"),
                count => self.codec.feed(&bytes[..count]),
            }
        }
    }

    /// Queues a request for the next [`Self::flush`], and records that it awaits a reply.
    pub(super) fn send(&mut self, request: &Request, pending: PendingRequest) {
        self.codec.encode(request, &mut self.out);
        self.pending.push_back(pending);
    }

    /// Decodes the next reply from the bytes read so far. The codec may queue further output while
    /// doing so.
    pub(super) fn next_reply(&mut self) -> anyhow::Result<Option<Reply>> {
        self.codec.decode(&mut self.out)
    }

    /// Writes as much of the queued output as the socket accepts without blocking.
    pub(super) fn flush(&mut self) -> std::io::Result<()> {
        while !self.out.is_empty() {
            match self.stream.write(&self.out) {
                Ok(count) => self.out.advance(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.write_blocked = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.write_blocked = false;
        Ok(())
    }

    /// Reads once and passes the bytes to the codec. Epoll is level-triggered, so it reports the
    /// socket again if more remain.
    pub(super) fn read(&mut self, scratch: &mut [u8]) -> std::io::Result<()> {
        match self.stream.read(scratch) {
            Ok(0) => Err(std::io::Error::new(
                ErrorKind::UnexpectedEof,
                "the server closed the connection",
            )),
            Ok(count) => {
                self.codec.feed(&scratch[..count]);
                Ok(())
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
