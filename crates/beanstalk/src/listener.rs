//! Binds and listens on TCP addresses and Unix sockets.

use std::{
    fmt, fs, io,
    net::{IpAddr, SocketAddr, TcpListener as StdTcpListener},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::FileTypeExt as _, net::UnixStream as StdUnixStream},
    },
    path::{Path, PathBuf},
};

use socket2::{Domain, Protocol, SockAddr, Type};
use tokio::net::{TcpListener, UnixListener};
use trellis_limits::SocketLimits;

use crate::socket::Socket;

/// The length of the kernel's accept queue, the same as beanstalkd's (protocol 1.12).
const BACKLOG: i32 = 1024;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddress {
    /// A TCP address. With port 0, the system chooses a port, which the frontend then keeps.
    Tcp(SocketAddr),
    /// A TCP address whose clients use TLS.
    Tls(SocketAddr),
    /// A Unix stream socket. A stale socket file is replaced, but any other file causes an error.
    Unix(PathBuf),
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Tls(address) => write!(f, "tls:{address}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// Why the frontend cannot listen on an address.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// A system call failed for another reason than those below.
    #[error("cannot listen on {listen}: {source}")]
    System {
        listen: ListenAddress,
        source: io::Error,
    },
    /// Another process is using the address.
    #[error("cannot listen on {0}: another process is using the address")]
    InUse(ListenAddress),
    /// The path of a Unix socket names another kind of file.
    #[error("cannot listen on {0}: the path exists and is not a socket; move or delete the file")]
    NotASocket(ListenAddress),
    /// The service manager passed something other than a listening socket.
    #[error("an inherited socket is not a listening socket")]
    NotListening,
}

/// A socket that is bound to its address, but from which the frontend does not accept connections
/// yet.
#[derive(Debug)]
pub(crate) struct BoundSocket {
    listen: ListenAddress,
    socket: socket2::Socket,
}

/// A socket that accepts connections.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    /// A TCP listener whose clients start with a TLS handshake.
    Tls(TcpListener),
    Unix(UnixListener),
}

impl BoundSocket {
    /// Binds the address without listening, so connections are still refused.
    pub(crate) fn new(listen: &ListenAddress) -> Result<Self, BindError> {
        let bind_error = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse(listen.clone()),
            _ => BindError::System {
                listen: listen.clone(),
                source,
            },
        };
        match listen {
            ListenAddress::Tcp(address) | ListenAddress::Tls(address) => {
                let (socket, address) = bind_tcp(*address).map_err(bind_error)?;
                let listen = match listen {
                    ListenAddress::Tls(_) => ListenAddress::Tls(address),
                    _ => ListenAddress::Tcp(address),
                };
                Ok(Self { listen, socket })
            }
            ListenAddress::Unix(path) => {
                remove_stale(path, listen)?;
                let socket = bind_unix(path).map_err(bind_error)?;
                Ok(Self {
                    listen: listen.clone(),
                    socket,
                })
            }
        }
    }

    /// Adopts a socket that is already listening, so connections wait in its backlog.
    pub(crate) fn inherited(socket: OwnedFd) -> Result<Self, BindError> {
        let socket = socket2::Socket::from(socket);
        if !socket.is_listener().unwrap_or(false) || socket.set_nonblocking(true).is_err() {
            return Err(BindError::NotListening);
        }
        let address = socket.local_addr().map_err(|_| BindError::NotListening)?;
        let listen = match address.as_socket() {
            Some(address) => ListenAddress::Tcp(address),
            None => ListenAddress::Unix(address.as_pathname().unwrap_or(Path::new("")).to_owned()),
        };
        Ok(Self { listen, socket })
    }

    /// Binds an address again after its listener was closed, and restores the file mode of a Unix
    /// socket.
    pub(crate) fn rebind(
        listen: &ListenAddress,
        mode: Option<&fs::Permissions>,
    ) -> Result<Self, BindError> {
        let bound = Self::new(listen)?;
        if let (ListenAddress::Unix(path), Some(mode)) = (listen, mode) {
            fs::set_permissions(path, mode.clone()).map_err(|source| BindError::System {
                listen: listen.clone(),
                source,
            })?;
        }
        Ok(bound)
    }

    /// Returns the address, including the port that the system chose.
    pub(crate) fn listen(&self) -> &ListenAddress {
        &self.listen
    }

    /// Returns the file mode of a Unix socket.
    pub(crate) fn mode(&self) -> Option<fs::Permissions> {
        match &self.listen {
            ListenAddress::Tcp(_) | ListenAddress::Tls(_) => None,
            ListenAddress::Unix(path) => Some(fs::metadata(path).ok()?.permissions()),
        }
    }

    /// Starts listening.
    pub(crate) fn open(self) -> Result<Listener, BindError> {
        let Self { listen, socket } = self;
        if let Some(limits) = SocketLimits::installed()
            && !matches!(listen, ListenAddress::Unix(_))
        {
            limits.limit_listener(&socket);
        }
        let opened = socket.listen(BACKLOG).and_then(|()| match listen {
            ListenAddress::Tcp(_) => {
                TcpListener::from_std(StdTcpListener::from(socket)).map(Listener::Tcp)
            }
            ListenAddress::Tls(_) => {
                TcpListener::from_std(StdTcpListener::from(socket)).map(Listener::Tls)
            }
            ListenAddress::Unix(_) => UnixListener::from_std(socket.into()).map(Listener::Unix),
        });
        opened.map_err(|source| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse(listen.clone()),
            _ => BindError::System { listen, source },
        })
    }
}

impl Listener {
    /// Binds an address and starts listening at once. It must be called inside a Tokio runtime.
    pub fn bind(listen: &ListenAddress) -> Result<Self, BindError> {
        BoundSocket::new(listen)?.open()
    }

    /// Adopts a socket that is already listening, and returns its address too.
    pub fn inherit(socket: OwnedFd) -> Result<(ListenAddress, Self), BindError> {
        let socket = BoundSocket::inherited(socket)?;
        Ok((socket.listen.clone(), socket.open()?))
    }

    /// Accepts a connection. The client's IP address is `None` for a Unix socket.
    pub async fn accept(&self) -> io::Result<(Socket, Option<IpAddr>)> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok((Socket::Tcp(stream.into()), Some(address.ip())))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), None))
            }
        }
    }

    /// Returns whether clients must start with a TLS handshake.
    pub(crate) fn expects_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(listener) | Self::Tls(listener) => listener.as_fd(),
            Self::Unix(listener) => listener.as_fd(),
        }
    }
}

fn bind_tcp(address: SocketAddr) -> io::Result<(socket2::Socket, SocketAddr)> {
    let domain = Domain::for_address(address);
    let socket = socket2::Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // After a restart, the previous connections may still be in `TIME_WAIT`.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // `[::]` accepts IPv4 as well. A specific address such as `::1` accepts only IPv6.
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

/// Removes a socket file on which no process is listening. The file is not removed at exit
/// (protocol 8.1 and edge 134).
fn remove_stale(path: &Path, listen: &ListenAddress) -> Result<(), BindError> {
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
