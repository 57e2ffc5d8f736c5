//! Checks of individual settings and addresses. Each error names the key, its value and what was
//! expected.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use trellis_beanstalk::ListenAddress;

use crate::{config::ConfigError, exit::Exit};

/// Returns whether two listeners would conflict. An unspecified address overlaps with any other on
/// the same port, and port 0 with none.
pub(super) fn overlaps(first: SocketAddr, second: SocketAddr) -> bool {
    let ips_overlap =
        first.ip() == second.ip() || first.ip().is_unspecified() || second.ip().is_unspecified();
    first.port() != 0 && first.port() == second.port() && ips_overlap
}

/// Checks that the client, peer and admin listeners do not overlap with each other.
pub(super) fn check_distinct(
    listen: &[ListenAddress],
    peers: SocketAddr,
    admin: SocketAddr,
) -> Result<(), ConfigError> {
    for clients in listen {
        let (ListenAddress::Tcp(clients) | ListenAddress::Tls(clients)) = *clients else {
            continue;
        };
        for (key, other) in [("peer_listen", peers), ("admin_listen", admin)] {
            if overlaps(clients, other) {
                return Err(ConfigError::new(
                    key,
                    other,
                    format!("an address other than the client address {clients}"),
                ));
            }
        }
    }
    if overlaps(peers, admin) {
        let expected = format!("an address other than {peers}, which is peer_listen");
        return Err(ConfigError::new("admin_listen", admin, expected));
    }
    Ok(())
}

/// Checks a `tracing` filter. A target without a level is rejected, because it is probably a
/// misspelled level and would hide all other messages.
pub(super) fn check_filter(filter: &str) -> Result<(), ConfigError> {
    const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
    let invalid = |found: String| {
        let expected = "error, warn, info, debug, trace, off, or a tracing filter such as \
                       info,trellis_node=debug";
        Err(ConfigError::new("log", found, expected))
    };
    for part in filter.split(',').map(str::trim) {
        let is_level = LEVELS.iter().any(|level| part.eq_ignore_ascii_case(level));
        if !is_level && !part.contains('=') {
            return invalid(quoted(filter));
        }
    }
    match tracing_subscriber::EnvFilter::try_new(filter) {
        Ok(_) => Ok(()),
        Err(error) => invalid(format!("{} ({error})", quoted(filter))),
    }
}

pub(super) fn check_user(user: &str) -> Result<(), ConfigError> {
    if user.is_empty() {
        return Ok(());
    }
    match nix::unistd::User::from_name(user) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(ConfigError::new("user", quoted(user), "an existing user")),
        Err(error) => {
            let found = format!("{} ({error})", quoted(user));
            // The lookup itself has failed, as when a directory service starts late.
            Err(ConfigError {
                exit: Exit::System,
                ..ConfigError::new("user", found, "an existing user")
            })
        }
    }
}

/// Returns the host name, which is the default name of a node.
pub(super) fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

pub(super) fn quoted(text: &str) -> String {
    format!("{text:?}")
}

pub(super) fn check_name(key: &str, name: &str) -> Result<(), ConfigError> {
    let is_valid = (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if is_valid {
        Ok(())
    } else {
        Err(ConfigError::new(
            key,
            quoted(name),
            "a name of 1 to 63 letters, digits and - . _",
        ))
    }
}

pub(super) fn in_range(key: &str, value: u64, min: u64, max: u64) -> Result<u64, ConfigError> {
    if (min..=max).contains(&value) {
        Ok(value)
    } else {
        Err(ConfigError::new(
            key,
            value,
            format!("an integer from {min} to {max}"),
        ))
    }
}

/// Checks a duration of 1 to 32,767 seconds (about 9 hours), which is the range that the keepalive
/// socket options accept.
pub(super) fn check_seconds(key: &str, value: u64) -> Result<Duration, ConfigError> {
    in_range(key, value, 1, 32_767).map(Duration::from_secs)
}

/// Checks the syntax of `HOST:PORT`, without resolving the host.
pub(super) fn check_host_port(key: &str, text: &str) -> Result<(), ConfigError> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if is_valid {
        Ok(())
    } else {
        Err(ConfigError::new(key, quoted(text), "HOST:PORT"))
    }
}

/// Checks that other nodes can reach the advertised address. It must not be unspecified, or
/// loopback if one of `others` has a non-loopback IP address. Host names are accepted without being
/// resolved.
pub(super) fn check_peer_address<'a>(
    peer_address: &str,
    mut others: impl Iterator<Item = &'a String>,
) -> Result<(), ConfigError> {
    let ip = |text: &str| text.parse().ok().map(|address: SocketAddr| address.ip());
    let Some(own_ip) = ip(peer_address) else {
        return Ok(());
    };
    let expected = "the HOST:PORT at which other nodes can reach this node; peer_address defaults to this node's entry in \
         initial_members, or else to peer_listen";
    if own_ip.is_unspecified() {
        return Err(ConfigError::new("peer_address", peer_address, expected));
    }
    let is_remote = |other: &&String| ip(other).is_some_and(|other| !other.is_loopback());
    match others.find(is_remote) {
        Some(other) if own_ip.is_loopback() => Err(ConfigError::new(
            "peer_address",
            format!("{peer_address}, which {other} cannot reach"),
            expected,
        )),
        _ => Ok(()),
    }
}

/// Fails if this node listens for peers only on loopback although one of `others` is on another
/// machine.
///
/// If the advertised port differs from the port of `peer_listen`, a local proxy is assumed to
/// forward the connections.
pub(super) fn check_peer_listen<'a>(
    peer_listen: SocketAddr,
    peer_address: &str,
    mut others: impl Iterator<Item = &'a String>,
) -> Result<(), ConfigError> {
    let port = peer_address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    if !peer_listen.ip().is_loopback() || port != Some(peer_listen.port()) {
        return Ok(());
    }
    // Host names are resolved only for this check. A name that does not resolve yet is not
    // considered remote.
    let is_remote = |other: &&String| {
        let resolved = other
            .to_socket_addrs()
            .map(Vec::from_iter)
            .unwrap_or_default();
        !resolved.is_empty() && resolved.iter().all(|address| !address.ip().is_loopback())
    };
    match others.find(is_remote) {
        Some(other) => Err(ConfigError::new(
            "peer_listen",
            format!("{peer_listen}, which {other} cannot reach"),
            format!(
                "an address of this machine with a port, or 0.0.0.0:{}",
                peer_listen.port()
            ),
        )),
        None => Ok(()),
    }
}

/// Returns a notice if this node's entry in `initial_members` has another IP address than
/// `peer_listen`, as after the machine has got a new one.
pub(super) fn describe_other_address(peer_listen: SocketAddr, entry: &str) -> Option<String> {
    let own = peer_listen.ip();
    let advertised = entry.parse::<SocketAddr>().ok()?.ip();
    (own != advertised && !own.is_unspecified() && !own.is_loopback()).then(|| {
        format!(
            "this node listens for peers on {peer_listen}, but tells them {entry}, its entry in initial_members; set \
             peer_address to the address that they must use"
        )
    })
}

/// Returns the shortest node lease with which the surviving nodes keep their clients when the
/// leader fails. All values are in milliseconds.
///
/// A node may be without a leader for twice the maximum election timeout, plus two rounds of
/// messages.
pub(super) fn min_node_lease_ms(heartbeat: u64, election_max: u64) -> u64 {
    let leaderless_ms = election_max * 2 + heartbeat * 2 + 200;
    // A node disconnects its clients after 0.8 of the lease without a leader (design 7.6).
    leaderless_ms * 5 / 4
}
