//! Socket activation: a service manager such as systemd listens for clients, and passes its sockets
//! to the node.

use std::{env, os::fd::OwnedFd, process};

use listenfd::ListenFd;

use crate::exit::{Exit, Failure};

/// Returns the sockets in `LISTEN_FDS`, if `LISTEN_PID` names this process (sd_listen_fds(3)).
/// Unlike beanstalkd, Trellis uses all of them.
///
/// It fails if one of them is neither a TCP nor a Unix stream socket.
pub(crate) fn inherited_sockets() -> Result<Vec<OwnedFd>, Failure> {
    // The `listenfd` crate would also accept the sockets if `LISTEN_PID` is not set.
    let for_us = env::var("LISTEN_PID").is_ok_and(|pid| pid == process::id().to_string());
    if !for_us {
        return Ok(Vec::new());
    }
    let mut fds = ListenFd::from_env();
    let mut sockets = Vec::with_capacity(fds.len());
    for index in 0..fds.len() {
        // Each `take_*` method fails for a socket of the other kind and leaves it in place.
        let tcp = fds.take_tcp_listener(index).ok().flatten();
        let socket = match tcp {
            Some(listener) => Some(OwnedFd::from(listener)),
            None => {
                let unix = fds.take_unix_listener(index).ok().flatten();
                unix.map(OwnedFd::from)
            }
        };
        sockets.push(socket.ok_or_else(|| {
            let reason = format!(
                "descriptor {} of LISTEN_FDS is neither a TCP nor a Unix stream socket",
                index + 3
            );
            Failure::new(Exit::System, reason)
        })?);
    }
    Ok(sockets)
}
