//! Connects to the beanstalkd ports given in `--from` and `--to`.

use std::{
    fmt,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs as _},
    path::Path,
    time::Duration,
};

use trellis_cli::client::addresses;

use crate::args::ImportArgs;

/// How long one address may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The address of a server, or the addresses of several nodes of one cluster.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint<'a> {
    /// Addresses of the form `HOST:PORT` or `tls:HOST:PORT`, separated by commas.
    list: &'a str,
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
        }
    }

    /// Connects to the first address that accepts. `timeout` applies to each read and write.
    pub(crate) fn connect(self, timeout: Duration) -> Result<Connection, String> {
        let mut errors = Vec::new();
        for address in addresses(self.list) {
            match self.open(address, timeout) {
                Ok(connection) => return Ok(connection),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        Err(if errors.is_empty() {
            "the address is empty".to_owned()
        } else {
            errors.join("; ")
        })
    }

    fn open(self, address: &str, timeout: Duration) -> io::Result<Connection> {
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
