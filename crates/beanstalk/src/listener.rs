use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr, TcpListener as StdTcpListener},
    os::{
        fd::OwnedFd,
        unix::{fs::FileTypeExt as _, net::UnixStream as StdUnixStream},
    },
    path::{Path, PathBuf},
};

use socket2::{Domain, Protocol, SockAddr, Type};
use tokio::net::{TcpListener, UnixListener};

use crate::socket::Socket;

/// Connections that the kernel keeps ready for `accept`: beanstalkd's own number (protocol 1.12).
const BACKLOG: i32 = 1024;

/// One address that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listen {
    /// A TCP address, IPv4 or IPv6. Port 0 lets the system choose one, which is then kept.
    Tcp(SocketAddr),
    /// The same with TLS.
    Tls(SocketAddr),
    /// A Unix stream socket. A stale socket file is replaced; any other file is refused.
    Unix(PathBuf),
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Tls(address) => write!(f, "tls:{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// Why an address cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// The system says no.
    #[error("cannot listen on {listen}: {source}")]
    System {
        /// Which address.
        listen: Listen,
        /// Its reason.
        source: io::Error,
    },
    /// Something answers on that socket.
    #[error("cannot listen on {0}: another process is using the address")]
    InUse(Listen),
    /// A file that is no socket is in the way.
    #[error("cannot listen on {0}: the path exists and is not a socket; move or delete the file")]
    NotASocket(Listen),
    /// What the service manager passed can't be served.
    #[error("an inherited socket is not a listening socket")]
    NotListening,
}

/// An address that is ours but does not listen yet: whoever connects is refused.
#[derive(Debug)]
pub(crate) struct BoundSocket {
    listen: Listen,
    socket: socket2::Socket,
}

/// An address that accepts connections.
#[derive(Debug)]
pub(crate) enum Listener {
    /// TCP.
    Tcp(TcpListener),
    /// TCP, for clients that begin with TLS.
    Tls(TcpListener),
    /// Unix.
    Unix(UnixListener),
}

impl BoundSocket {
    /// Takes the address.
    ///
    /// # Errors
    ///
    /// [`BindError`] names the address and what to do.
    pub(crate) fn new(listen: &Listen) -> Result<Self, BindError> {
        let bind_error = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse(listen.clone()),
            _ => BindError::System {
                listen: listen.clone(),
                source,
            },
        };
        match listen {
            Listen::Tcp(address) | Listen::Tls(address) => {
                let (socket, address) = bind_tcp(*address).map_err(bind_error)?;
                let listen = match listen {
                    Listen::Tls(_) => Listen::Tls(address),
                    _ => Listen::Tcp(address),
                };
                Ok(Self { listen, socket })
            }
            Listen::Unix(path) => {
                remove_stale(path, listen)?;
                let socket = bind_unix(path).map_err(bind_error)?;
                Ok(Self {
                    listen: listen.clone(),
                    socket,
                })
            }
        }
    }

    /// Takes a socket on which somebody else listens already: whoever connects waits.
    ///
    /// # Errors
    ///
    /// [`BindError::NoListener`].
    pub(crate) fn inherited(socket: OwnedFd) -> Result<Self, BindError> {
        let socket = socket2::Socket::from(socket);
        if !socket.is_listener().unwrap_or(false) || socket.set_nonblocking(true).is_err() {
            return Err(BindError::NotListening);
        }
        let address = socket.local_addr().map_err(|_| BindError::NotListening)?;
        let listen = match address.as_socket() {
            Some(address) => Listen::Tcp(address),
            None => Listen::Unix(address.as_pathname().unwrap_or(Path::new("")).to_owned()),
        };
        Ok(Self { listen, socket })
    }

    /// Takes an address again that was ours before. A Unix socket has the mode then that it had.
    ///
    /// # Errors
    ///
    /// As [`Self::new`].
    pub(crate) fn rebind(
        listen: &Listen,
        mode: Option<&fs::Permissions>,
    ) -> Result<Self, BindError> {
        let bound = Self::new(listen)?;
        if let (Listen::Unix(path), Some(mode)) = (listen, mode) {
            fs::set_permissions(path, mode.clone()).map_err(|source| BindError::System {
                listen: listen.clone(),
                source,
            })?;
        }
        Ok(bound)
    }

    /// The address, with the port that the system chose.
    pub(crate) fn listen(&self) -> &Listen {
        &self.listen
    }

    /// The mode of a Unix socket's file.
    pub(crate) fn mode(&self) -> Option<fs::Permissions> {
        match &self.listen {
            Listen::Tcp(_) | Listen::Tls(_) => None,
            Listen::Unix(path) => Some(fs::metadata(path).ok()?.permissions()),
        }
    }

    /// Begins to accept.
    ///
    /// # Errors
    ///
    /// As [`Self::new`].
    pub(crate) fn open(self) -> Result<Listener, BindError> {
        let Self { listen, socket } = self;
        let opened = socket.listen(BACKLOG).and_then(|()| match listen {
            Listen::Tcp(_) => {
                TcpListener::from_std(StdTcpListener::from(socket)).map(Listener::Tcp)
            }
            Listen::Tls(_) => {
                TcpListener::from_std(StdTcpListener::from(socket)).map(Listener::Tls)
            }
            Listen::Unix(_) => UnixListener::from_std(socket.into()).map(Listener::Unix),
        });
        opened.map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse(listen.clone()),
            _ => BindError::System { listen, source },
        })
    }
}

impl Listener {
    /// The next connection, and the client's address if it has one.
    pub(crate) async fn accept(&self) -> io::Result<(Socket, Option<IpAddr>)> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok((Socket::Tcp(stream), Some(address.ip())))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), None))
            }
        }
    }

    /// Whether whoever connects begins with TLS.
    pub(crate) fn expects_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<(socket2::Socket, SocketAddr)> {
    let domain = Domain::for_address(address);
    let socket = socket2::Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // A restarted node finds its old connections in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // `[::]` means all addresses of both families, `-l ::1` only its own.
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    let bound = socket.local_addr()?.as_socket().unwrap_or(address);
    Ok((socket, bound))
}

fn bind_unix(path: &Path) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SockAddr::unix(path)?)?;
    Ok(socket)
}

/// Removes a socket file that nobody listens on any more: one is left behind at every exit
/// (protocol 8.1 and edge 134).
fn remove_stale(path: &Path, listen: &Listen) -> Result<(), BindError> {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !metadata.file_type().is_socket() {
        return Err(BindError::NotASocket(listen.clone()));
    }
    if StdUnixStream::connect(path).is_ok() {
        return Err(BindError::InUse(listen.clone()));
    }
    fs::remove_file(path).map_err(|source| BindError::System {
        listen: listen.clone(),
        source,
    })
}
