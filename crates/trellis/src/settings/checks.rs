//! What a single value may be; each mistake names its key, what was found and what is allowed.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
    time::Duration,
};

use super::Listen;
use crate::config::Mistake;

/// Whether two listeners would want the same address.
pub(super) fn same(one: SocketAddr, other: SocketAddr) -> bool {
    let ips = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() != 0 && one.port() == other.port() && ips
}

/// Clients, peers and the admin interface each need an address of their own.
pub(super) fn differ(
    listen: &[Listen],
    peers: SocketAddr,
    admin: SocketAddr,
) -> Result<(), Mistake> {
    for clients in listen {
        let (Listen::Tcp(clients) | Listen::Tls(clients)) = *clients else {
            continue;
        };
        for (key, other) in [("peer_listen", peers), ("admin_listen", admin)] {
            if same(clients, other) {
                return Err(Mistake::new(
                    key,
                    other,
                    format!("an address other than the client address {clients}"),
                ));
            }
        }
    }
    if same(peers, admin) {
        let allowed = format!("an address other than {peers}, which is peer_listen");
        return Err(Mistake::new("admin_listen", admin, allowed));
    }
    Ok(())
}

/// A tracing filter. One that names a target without a level is refused: it shows nothing else, and
/// most likely a level was meant.
pub(super) fn check_filter(filter: &str) -> Result<(), Mistake> {
    const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
    let mistake = |found: String| {
        let allowed = "error, warn, info, debug, trace, off, or a tracing filter such as \
                       info,trellis_node=debug";
        Err(Mistake::new("log", found, allowed))
    };
    for part in filter.split(',').map(str::trim) {
        let is_level = LEVELS.iter().any(|level| part.eq_ignore_ascii_case(level));
        if !is_level && !part.contains('=') {
            return mistake(quoted(filter));
        }
    }
    match tracing_subscriber::EnvFilter::try_new(filter) {
        Ok(_) => Ok(()),
        Err(error) => mistake(format!("{} ({error})", quoted(filter))),
    }
}

pub(super) fn check_user(user: &str) -> Result<(), Mistake> {
    if user.is_empty() {
        return Ok(());
    }
    match nix::unistd::User::from_name(user) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(Mistake::new("user", quoted(user), "an existing user")),
        Err(error) => {
            let found = format!("{} ({error})", quoted(user));
            Err(Mistake::new("user", found, "an existing user"))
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

pub(super) fn check_name(key: &str, name: &str) -> Result<(), Mistake> {
    let sound = (1..=63).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if sound {
        Ok(())
    } else {
        Err(Mistake::new(
            key,
            quoted(name),
            "a name of 1 to 63 letters, digits and - . _",
        ))
    }
}

pub(super) fn within(key: &str, found: u64, least: u64, most: u64) -> Result<u64, Mistake> {
    if (least..=most).contains(&found) {
        Ok(found)
    } else {
        Err(Mistake::new(
            key,
            found,
            format!("an integer from {least} to {most}"),
        ))
    }
}

/// A whole number of seconds that a socket option can hold: 1 s to 9 h.
pub(super) fn seconds(key: &str, found: u64) -> Result<Duration, Mistake> {
    within(key, found, 1, 32_767).map(Duration::from_secs)
}

/// `HOST:PORT`; the host may be a DNS name and is not looked up here.
pub(super) fn host_port(key: &str, text: &str) -> Result<(), Mistake> {
    let sound = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(char::is_whitespace)
            && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if sound {
        Ok(())
    } else {
        Err(Mistake::new(key, quoted(text), "HOST:PORT"))
    }
}

/// The address that this node tells the others must lead to it from where they are. A name may; it
/// is not looked up here.
pub(super) fn reachable<'a>(
    own: &str,
    mut others: impl Iterator<Item = &'a String>,
) -> Result<(), Mistake> {
    let ip = |text: &str| text.parse().ok().map(|address: SocketAddr| address.ip());
    let Some(here) = ip(own) else {
        return Ok(());
    };
    let allowed = "the HOST:PORT at which other nodes can reach this node; peer_address defaults to this node's entry in \
         initial_members, or else to peer_listen";
    if here.is_unspecified() {
        return Err(Mistake::new("peer_address", own, allowed));
    }
    let elsewhere = |other: &&String| ip(other).is_some_and(|other| !other.is_loopback());
    match others.find(elsewhere) {
        Some(other) if here.is_loopback() => Err(Mistake::new(
            "peer_address",
            format!("{own}, which {other} cannot reach"),
            allowed,
        )),
        _ => Ok(()),
    }
}

/// Other machines must be able to connect to where this node listens for them. That something on this machine passes
/// their connections on shows in another port.
pub(super) fn listens_to<'a>(
    peer_listen: SocketAddr,
    own: &str,
    mut others: impl Iterator<Item = &'a String>,
) -> Result<(), Mistake> {
    let port = own.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    if !peer_listen.ip().is_loopback() || port != Some(peer_listen.port()) {
        return Ok(());
    }
    // Names are looked up in this case only; one that is not known yet may be anything.
    let elsewhere = |other: &&String| {
        let found = other
            .to_socket_addrs()
            .map(Vec::from_iter)
            .unwrap_or_default();
        !found.is_empty() && found.iter().all(|address| !address.ip().is_loopback())
    };
    match others.find(elsewhere) {
        Some(other) => Err(Mistake::new(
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
pub(super) fn least_lease(heartbeat: u64, election_max: u64) -> u64 {
    let unheard = election_max * 2 + heartbeat * 2 + 200;
    // A node lets go at 0.8 of its lease.
    unheard * 5 / 4
}

/// An address to bind: `ADDR:PORT`; a host name is looked up now.
pub(super) fn address(key: &str, text: &str) -> Result<SocketAddr, Mistake> {
    text.to_socket_addrs()
        .ok()
        .and_then(|mut found| found.next())
        .ok_or_else(|| {
            Mistake::new(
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
pub(super) fn parse_listen(text: &str, port: u16) -> Result<Vec<Listen>, Mistake> {
    if let Some(address) = text.strip_prefix("tls:") {
        // Named, because the other port is that of clients without.
        let found = address
            .to_socket_addrs()
            .map(|found| found.map(Listen::Tls).collect::<Vec<_>>());
        let found = found.ok().filter(|found| !found.is_empty());
        let allowed = "tls:ADDR:PORT, for example tls:0.0.0.0:11304";
        return found.ok_or_else(|| Mistake::new("listen", quoted(text), allowed));
    }
    if let Some(path) = text.strip_prefix("unix:") {
        // 107 bytes and a NUL fit the kernel's sockaddr_un.
        return if (1..=107).contains(&path.len()) {
            Ok(vec![Listen::Unix(PathBuf::from(path))])
        } else {
            Err(Mistake::new(
                "listen",
                quoted(text),
                "unix:PATH with a path of 1 to 107 bytes",
            ))
        };
    }
    if let Ok(ip) = text.parse() {
        return Ok(vec![Listen::Tcp(SocketAddr::new(ip, port))]);
    }
    let found = match text.rsplit_once(':') {
        Some(_) => text.to_socket_addrs(),
        None => (text, port).to_socket_addrs(),
    };
    match found.map(|addresses| addresses.map(Listen::Tcp).collect::<Vec<_>>()) {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        _ => Err(Mistake::new(
            "listen",
            quoted(text),
            "ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH",
        )),
    }
}
