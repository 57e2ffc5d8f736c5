//! What a single value may be; each mistake names its key, what was found and what is allowed.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
    time::Duration,
};

use super::Listen;
use crate::config::ConfigError;

/// Whether two listeners would want the same address.
pub(super) fn overlaps(first: SocketAddr, second: SocketAddr) -> bool {
    let ips_overlap =
        first.ip() == second.ip() || first.ip().is_unspecified() || second.ip().is_unspecified();
    first.port() != 0 && first.port() == second.port() && ips_overlap
}

/// Clients, peers and the admin interface each need an address of their own.
pub(super) fn check_distinct(
    listen: &[Listen],
    peers: SocketAddr,
    admin: SocketAddr,
) -> Result<(), ConfigError> {
    for clients in listen {
        let (Listen::Tcp(clients) | Listen::Tls(clients)) = *clients else {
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

/// A tracing filter. One that names a target without a level is refused: it shows nothing else, and
/// most likely a level was meant.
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
            Err(ConfigError::new("user", found, "an existing user"))
        }
    }
}

/// This host's name, as a node is called that was given none.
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

/// A whole number of seconds that a socket option can hold: 1 s to 9 h.
pub(super) fn check_seconds(key: &str, value: u64) -> Result<Duration, ConfigError> {
    in_range(key, value, 1, 32_767).map(Duration::from_secs)
}

/// `HOST:PORT`; the host may be a DNS name and is not looked up here.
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

/// The address that this node tells the others must lead to it from where they are. A name may; it
/// is not looked up here.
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

/// Other machines must be able to connect to where this node listens for them. That something on this machine passes
/// their connections on shows in another port.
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
    // Names are looked up in this case only; one that is not known yet may be anything.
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

/// The shortest lease with which the death of a leader costs no living node its clients, in milliseconds: until another
/// one is heard, twice the longest election time-out may pass, and the time for two rounds of messages.
pub(super) fn min_node_lease_ms(heartbeat: u64, election_max: u64) -> u64 {
    let leaderless_ms = election_max * 2 + heartbeat * 2 + 200;
    // A node lets go at 0.8 of its lease.
    leaderless_ms * 5 / 4
}

/// An address to bind: `ADDR:PORT`; a host name is looked up now.
pub(super) fn resolve_address(key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
    text.to_socket_addrs()
        .ok()
        .and_then(|mut resolved| resolved.next())
        .ok_or_else(|| {
            ConfigError::new(
                key,
                quoted(text),
                match key {
                    "admin_listen" => "ADDR:PORT, for example 127.0.0.1:11302",
                    "api_listen" => "off, or ADDR:PORT, for example 127.0.0.1:11303",
                    _ => "ADDR:PORT, for example 10.0.0.1:11301 or [::]:11301",
                },
            )
        })
}

/// One `listen`: beanstalkd's `-l ADDR` and `-l unix:PATH`, or an address with its own port, with TLS or without.
pub(super) fn parse_listen(text: &str, port: u16) -> Result<Vec<Listen>, ConfigError> {
    if let Some(address) = text.strip_prefix("tls:") {
        // Named, because the other port is that of clients without.
        let resolved = address
            .to_socket_addrs()
            .map(|resolved| resolved.map(Listen::Tls).collect::<Vec<_>>());
        let resolved = resolved.ok().filter(|resolved| !resolved.is_empty());
        let expected = "tls:ADDR:PORT, for example tls:0.0.0.0:11304";
        return resolved.ok_or_else(|| ConfigError::new("listen", quoted(text), expected));
    }
    if let Some(path) = text.strip_prefix("unix:") {
        // 107 bytes and a NUL fit the kernel's sockaddr_un.
        return if (1..=107).contains(&path.len()) {
            Ok(vec![Listen::Unix(PathBuf::from(path))])
        } else {
            Err(ConfigError::new(
                "listen",
                quoted(text),
                "unix:PATH with a path of 1 to 107 bytes",
            ))
        };
    }
    if let Ok(ip) = text.parse() {
        return Ok(vec![Listen::Tcp(SocketAddr::new(ip, port))]);
    }
    let resolved = match text.rsplit_once(':') {
        Some(_) => text.to_socket_addrs(),
        None => (text, port).to_socket_addrs(),
    };
    match resolved.map(|addresses| addresses.map(Listen::Tcp).collect::<Vec<_>>()) {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        _ => Err(ConfigError::new(
            "listen",
            quoted(text),
            "ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH",
        )),
    }
}
