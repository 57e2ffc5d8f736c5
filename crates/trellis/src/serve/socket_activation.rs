//! Socket activation: a service manager listens for clients, and starts the node with its sockets.

use std::{env, os::fd::OwnedFd, process};

use listenfd::ListenFd;

use crate::exit::{Exit, Failure};

/// The sockets that `LISTEN_FDS` speaks of, if `LISTEN_PID` says that they are for this process (sd_listen_fds(3)).
/// beanstalkd takes the first of them only.
///
/// # Errors
///
/// One of them is no stream socket that listens.
pub(super) fn inherited_sockets() -> Result<Vec<OwnedFd>, Failure> {
    // The crate also takes what is meant for nobody in particular.
    let for_us = env::var("LISTEN_PID").is_ok_and(|pid| pid == process::id().to_string());
    if !for_us {
        return Ok(Vec::new());
    }
    let mut fds = ListenFd::from_env();
    let mut sockets = Vec::with_capacity(fds.len());
    for index in 0..fds.len() {
        // Each refuses what is the other's and leaves it there.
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
