//! Connects to the beanstalkd ports given in `--from` and `--to`.

use std::{
    cell::Cell,
    fmt,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs as _},
    path::Path,
    time::Duration,
};

use trellis_cli::client::addresses;

use crate::{args::ImportArgs, server_error::ServerError};

/// How long one address may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a server, or the addresses of several nodes of one cluster.
pub(crate) struct Endpoint<'a> {
    /// Addresses of the form `HOST:PORT` or `tls:HOST:PORT`, separated by commas.
    list: &'a str,
    ca: Option<&'a Path>,
    /// The position in the list at which the next connection starts, modulo its length.
    current: Cell<usize>,
}

/// One address of an [`Endpoint`].
#[derive(Clone, Copy)]
pub(crate) struct Address<'a> {
    text: &'a str,
    ca: Option<&'a Path>,
}

pub(crate) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(crate) struct Connection {
    /// The address that accepted the connection, as `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) stream: Box<dyn Stream>,
    /// The socket under `stream`, for changing its timeouts.
    pub(crate) socket: TcpStream,
}

impl<'a> Endpoint<'a> {
    pub(crate) fn new(list: &'a str, args: &'a ImportArgs) -> Self {
        Self {
            list,
            ca: args.credentials.ca.as_deref(),
            current: Cell::new(0),
        }
    }

    /// Calls `connect` for each address in turn until it succeeds, starting with the one that last
    /// did. A node can accept a connection and still be unable to work, as when it is frozen.
    pub(crate) fn connect_with<T>(
        &self,
        connect: impl Fn(Address<'_>) -> Result<T, ServerError>,
    ) -> Result<T, ServerError> {
        let texts: Vec<_> = addresses(self.list).collect();
        let mut errors = Vec::new();
        for _ in &texts {
            let text = texts[self.current.get() % texts.len()];
            match connect(Address { text, ca: self.ca }) {
                Ok(connected) => return Ok(connected),
                Err(error) => errors.push(error),
            }
            self.skip_current();
        }
        let combined = errors.into_iter().reduce(ServerError::and);
        Err(combined.unwrap_or_else(|| ServerError::new("the address is empty".to_owned())))
    }

    /// Makes the next connection start at the next address. Call this after a connection's error.
    pub(crate) fn skip_current(&self) {
        self.current.set(self.current.get() + 1);
    }
}

impl Address<'_> {
    /// `timeout` applies to each read and write.
    pub(crate) fn connect(self, timeout: Duration) -> Result<Connection, ServerError> {
        self.open(timeout)
            .map_err(|error| ServerError::new(format!("{}: {error}", self.text)))
    }

    fn open(self, timeout: Duration) -> io::Result<Connection> {
        let address = self.text;
        // `unix:11300` means port 11300 of a host named `unix`.
        if let Some(path) = address.strip_prefix("unix:")
            && path.parse::<u16>().is_err()
        {
            return Err(io::Error::other(
                "an import cannot connect to a Unix socket. Use HOST:PORT, or stop the old server \
                 and import its jobs with --binlog DIR",
            ));
        }
        // `tls:11300` has no second colon, so it means port 11300 of a host named `tls`.
        let tls_target = address
            .strip_prefix("tls:")
            .and_then(|rest| Some((rest, rest.rsplit_once(':')?.0)));
        let address = tls_target.map_or(address, |(rest, _)| rest);
        let mut socket = Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
        for resolved in address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let plain = socket.try_clone()?;
        let stream: Box<dyn Stream> = match tls_target {
            Some((_, host)) => Box::new(trellis_tls::connect_blocking(
                plain,
                host.trim_matches(['[', ']']),
                self.ca,
            )?),
            None => Box::new(plain),
        };
        Ok(Connection {
            address: address.to_owned(),
            stream,
            socket,
        })
    }
}

impl fmt::Display for Endpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.list.fmt(f)
    }
}
