//! The servers and TCP connections on which protocol scripts run.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use super::Script;
use crate::process::Server;

/// The timeout for connecting and for writing.
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// How much earlier than specified a timed reply may arrive, because servers round to milliseconds.
pub(super) const EARLY_TOLERANCE: Duration = Duration::from_millis(3);

/// The implementation under test. It selects the expected replies where the two differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// A Trellis node.
    Trellis,
    /// The original beanstalkd, from version 1.13.
    Beanstalkd,
    /// beanstalkd 1.12.
    OldBeanstalkd,
}

/// The result of one read from a client's socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReadResult {
    /// At least one byte.
    Bytes(Vec<u8>),
    /// The server closed or reset the connection.
    Closed,
    /// No data arrived before the timeout, or the read was interrupted.
    TimedOut,
}

/// The connections of one script's clients, by client name, to a shared or a dedicated server.
pub(super) struct Fixture {
    addresses: Vec<SocketAddr>,
    server: Option<Server>,
    connections: BTreeMap<String, TcpStream>,
    /// The number of connections opened so far. It selects the next of `addresses`.
    connect_count: usize,
    start: Instant,
    /// How much later than specified a timed reply may arrive.
    pub(super) late_tolerance: Duration,
}

impl Fixture {
    /// Creates a fixture for a shared server. Connections go to `addresses` in round-robin order.
    fn new(addresses: Vec<SocketAddr>, late_tolerance: Duration) -> Self {
        let (connections, start) = (BTreeMap::new(), Instant::now());
        Self {
            addresses,
            server: None,
            connections,
            connect_count: 0,
            start,
            late_tolerance,
        }
    }

    /// Creates a fixture with a dedicated server, which is killed when the fixture is dropped.
    fn with_server(server: Server, late_tolerance: Duration) -> Self {
        Self {
            server: Some(server),
            ..Self::new(Vec::new(), late_tolerance)
        }
    }

    fn connection(&mut self, client: &str) -> io::Result<&mut TcpStream> {
        self.connections
            .get_mut(client)
            .ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    fn server(&mut self) -> io::Result<&mut Server> {
        self.server
            .as_mut()
            .ok_or_else(|| io::Error::other("this fixture has no dedicated server"))
    }

    /// Opens a connection for `client`, replacing any earlier one.
    pub(super) fn connect(&mut self, client: &str) -> io::Result<()> {
        let address = match &self.server {
            Some(server) => server.address(),
            None => self.addresses[self.connect_count % self.addresses.len()],
        };
        self.connect_count += 1;
        let stream = TcpStream::connect_timeout(&address, IO_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        self.connections.insert(client.into(), stream);
        Ok(())
    }

    pub(super) fn send(&mut self, client: &str, bytes: &[u8]) -> io::Result<()> {
        self.connection(client)?.write_all(bytes)
    }

    /// Reads once from the client's connection, waiting at most `timeout`.
    pub(super) fn receive(&mut self, client: &str, timeout: Duration) -> io::Result<ReadResult> {
        let stream = self.connection(client)?;
        // The socket rejects a timeout of zero.
        stream.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        let mut bytes = vec![0; 64 * 1024];
        match stream.read(&mut bytes) {
            Ok(0) => Ok(ReadResult::Closed),
            Ok(length) => {
                bytes.truncate(length);
                Ok(ReadResult::Bytes(bytes))
            }
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Ok(ReadResult::TimedOut),
                io::ErrorKind::Interrupted => Ok(ReadResult::TimedOut),
                io::ErrorKind::ConnectionReset => Ok(ReadResult::Closed),
                _ => Err(error),
            },
        }
    }

    pub(super) fn half_close(&mut self, client: &str) -> io::Result<()> {
        self.connection(client)?.shutdown(Shutdown::Write)
    }

    pub(super) fn close(&mut self, client: &str) -> io::Result<()> {
        let removed = self.connections.remove(client);
        removed
            .map(drop)
            .ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Returns the time since the fixture was created.
    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(super) fn drain(&mut self) -> io::Result<()> {
        self.server()?.drain()
    }

    /// Drops all connections, kills the server and restarts it on the same data. `flags`, if given,
    /// replace its flags.
    pub(super) fn restart(&mut self, flags: Option<&[String]>) -> io::Result<()> {
        self.connections.clear();
        self.server()?.restart(flags)
    }

    pub(super) fn stall(&mut self, time: Duration) -> io::Result<()> {
        self.server()?.stall(time)
    }
}

/// Starts a dedicated server with the flags that a script specifies.
type StartServer = Box<dyn Fn(&[String]) -> io::Result<Server> + Sync + Send>;

/// A server configuration to run scripts against: a shared server, a way to start dedicated
/// servers, or both.
pub struct Backend {
    /// The name that reports show.
    pub name: String,
    /// Selects the expected replies where the servers differ.
    pub server_kind: ServerKind,
    /// The addresses of the shared server, or of several nodes of one cluster. If this is empty,
    /// every script gets a dedicated server.
    pub addresses: Vec<SocketAddr>,
    /// Starts a dedicated server. If this is `None`, the scripts that need one are skipped.
    pub start_server: Option<StartServer>,
    /// How much later than specified a timed reply may arrive. This applies only to runs that
    /// [check latency](crate::assert_latency_below).
    pub late_tolerance: Duration,
}

impl Backend {
    /// Creates the fixture for `script`. The inner error is the reason for skipping the script.
    pub(super) fn open(&self, script: &Script) -> io::Result<Result<Fixture, &'static str>> {
        let flags = match &script.fresh_flags {
            Some(flags) => Some(&flags[..]),
            None => self.addresses.is_empty().then_some(&[][..]),
        };
        Ok(match (flags, &self.start_server) {
            (None, _) => Ok(Fixture::new(self.addresses.clone(), self.late_tolerance)),
            (Some(flags), Some(start_server)) => Ok(Fixture::with_server(
                start_server(flags)?,
                self.late_tolerance,
            )),
            (Some(_), None) => Err("needs a dedicated server"),
        })
    }
}
