//! Exclusive use of a network resource among all test processes.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

/// Holds a name until it is dropped.
///
/// The lock is an abstract Unix socket: like ports, it is scoped to the network namespace, and the
/// kernel releases it when a test is killed.
#[derive(Debug)]
pub(crate) struct ResourceLock {
    _socket: UnixDatagram,
}

impl ResourceLock {
    /// Returns `None` if the name is already reserved, by this process or another.
    pub(crate) fn acquire(name: &str) -> io::Result<Option<Self>> {
        let address = SocketAddr::from_abstract_name(format!("trellis-testkit/{name}"))?;
        match UnixDatagram::bind_addr(&address) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}
