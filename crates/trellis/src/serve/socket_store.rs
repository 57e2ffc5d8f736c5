//! Passes the proxy's sockets to its next process through systemd's file descriptor store, so that
//! clients notice a restart only as a pause. The unit must set `FileDescriptorStoreMax`.

use std::{
    collections::BTreeSet,
    env, io,
    net::{IpAddr, TcpStream},
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::atomic::{AtomicUsize, Ordering},
};

use tracing::warn;
use trellis_beanstalk::Socket;
use trellis_proxy::{Handover, Proxy};

use super::{socket_activation::inherited_sockets, systemd::SystemdNotifier};
use crate::exit::Failure;

const LISTENER_NAME: &str = "trellis-listener";
/// The name of a client's socket continues with the state of its session.
const CLIENT_PREFIX: &str = "trellis-client,";

/// systemd's limit on the length of a name.
const NAME_BYTES_MAX: usize = 255;
/// All names are passed in one environment variable, and Linux cannot start a process with one of
/// more than 128 KiB.
const ALL_NAMES_BYTES_MAX: usize = 120 * 1024;

/// Lets `proxy` serve the inherited clients. Returns the inherited listeners, and whether they are
/// from the store and not from socket activation.
pub(crate) fn take_over(
    proxy: &Proxy,
    notifier: &SystemdNotifier,
) -> Result<(Vec<OwnedFd>, bool), Failure> {
    let names = env::var("LISTEN_FDNAMES").unwrap_or_default();
    let mut names = names.split(':');
    let (mut listeners, mut are_stored, mut removed) = (Vec::new(), true, BTreeSet::new());
    for socket in inherited_sockets()? {
        let name = names.next().unwrap_or_default();
        let Some(state) = name.strip_prefix(CLIENT_PREFIX) else {
            are_stored &= name == LISTENER_NAME;
            listeners.push(socket);
            continue;
        };
        // The state becomes outdated, and systemd's copy would keep the connection open.
        if removed.insert(name) {
            notifier.remove_stored(name);
        }
        match register(socket) {
            Ok((client, address)) => proxy.take_over(client, address, state.to_owned()),
            Err(error) => warn!(%error, "cannot take over a client of the previous process"),
        }
    }
    are_stored &= !listeners.is_empty();
    Ok((listeners, are_stored))
}

fn register(socket: OwnedFd) -> io::Result<(Socket, Option<IpAddr>)> {
    let stream = TcpStream::from(socket);
    stream.set_nonblocking(true)?;
    // This fails for a socket of another family.
    if stream.local_addr().is_ok() {
        let address = stream.peer_addr().ok().map(|address| address.ip());
        let stream = tokio::net::TcpStream::from_std(stream)?;
        return Ok((Socket::Tcp(stream.into()), address));
    }
    let stream = UnixStream::from(OwnedFd::from(stream));
    Ok((Socket::Unix(stream.try_into()?), None))
}

/// Replaces the stored listeners.
pub(crate) fn store_listeners<'a>(
    notifier: &SystemdNotifier,
    sockets: impl IntoIterator<Item = BorrowedFd<'a>>,
) {
    notifier.remove_stored(LISTENER_NAME);
    for socket in sockets {
        if let Err(error) = notifier.store(LISTENER_NAME, socket) {
            warn!(%error, "a restart will refuse connections, because the service manager got no socket");
        }
    }
}

/// Returns `None` without a service manager. A client that does not fit is disconnected.
pub(crate) fn handover(notifier: &SystemdNotifier) -> Option<Handover> {
    let notifier = notifier.is_connected().then(|| notifier.clone())?;
    let used_bytes = AtomicUsize::new(0);
    Some(Box::new(move |client, state| {
        let socket = match client {
            Socket::Tcp(stream) => stream.tcp().as_fd(),
            Socket::Unix(stream) => stream.as_fd(),
            Socket::Tls(_) | Socket::Simulated(_) => return,
        };
        let name = format!("{CLIENT_PREFIX}{state}");
        let is_stored = name.len() <= NAME_BYTES_MAX
            && used_bytes.fetch_add(name.len() + 1, Ordering::Relaxed) < ALL_NAMES_BYTES_MAX
            && notifier.store(&name, socket).is_ok();
        if !is_stored {
            client.close_gracefully();
        }
    }))
}
