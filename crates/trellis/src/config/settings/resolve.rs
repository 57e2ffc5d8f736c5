//! Resolves the addresses on which a node or proxy listens.

use std::{
    net::{SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
};

use trellis_beanstalk::ListenAddress;

use super::checks::quoted;
use crate::{config::ConfigError, exit::Exit};

/// Parses an `ADDR:PORT` to bind. A host name is resolved, and its first address is used.
pub(super) fn resolve_address(key: &str, text: &str) -> Result<SocketAddr, ConfigError> {
    let expected = match key {
        "admin_listen" => "ADDR:PORT, for example 127.0.0.1:11302",
        "api_listen" => "off, or ADDR:PORT, for example 127.0.0.1:11303",
        _ => "ADDR:PORT, for example 10.0.0.1:11301 or [::]:11301",
    };
    let invalid = ConfigError::new(key, quoted(text), expected);
    Ok(resolve(text, invalid)?[0])
}

/// Parses one entry of `listen`: beanstalkd's `ADDR` or `unix:PATH`, or `ADDR:PORT` or
/// `tls:ADDR:PORT`. A host name yields a listener for each of its addresses.
pub(crate) fn parse_listen(text: &str, port: u16) -> Result<Vec<ListenAddress>, ConfigError> {
    let invalid = |expected| ConfigError::new("listen", quoted(text), expected);
    if let Some(address) = text.strip_prefix("tls:") {
        // A TLS listener needs an explicit port, because the default one is for plaintext clients.
        let invalid = invalid("tls:ADDR:PORT, for example tls:0.0.0.0:11304");
        let addresses = resolve(address, invalid)?;
        return Ok(addresses.into_iter().map(ListenAddress::Tls).collect());
    }
    if let Some(path) = text.strip_prefix("unix:") {
        // The path in the kernel's `sockaddr_un` holds 107 bytes and a NUL.
        return if (1..=107).contains(&path.len()) {
            Ok(vec![ListenAddress::Unix(PathBuf::from(path))])
        } else {
            Err(invalid("unix:PATH with a path of 1 to 107 bytes"))
        };
    }
    if let Ok(ip) = text.parse() {
        return Ok(vec![ListenAddress::Tcp(SocketAddr::new(ip, port))]);
    }
    let invalid = invalid("ADDR, ADDR:PORT, tls:ADDR:PORT or unix:PATH");
    let addresses = if text.contains(':') {
        resolve(text, invalid)?
    } else if matches!(text.parse::<u16>(), Ok(1..)) {
        // The resolver would take a port without an address for an IPv4 address.
        return Err(invalid);
    } else {
        resolve(&format!("{text}:{port}"), invalid)?
    };
    Ok(addresses.into_iter().map(ListenAddress::Tcp).collect())
}

/// Returns at least one address for `HOST:PORT`, or else `invalid` if the text is malformed.
///
/// A well-formed name that does not resolve is a temporary failure, because at boot even "no such
/// name" can mean that the name server is not up yet.
fn resolve(text: &str, invalid: ConfigError) -> Result<Vec<SocketAddr>, ConfigError> {
    let cause = match text.to_socket_addrs().map(Vec::from_iter) {
        Ok(addresses) if !addresses.is_empty() => return Ok(addresses),
        Ok(_) => "it has no address".to_owned(),
        Err(error) => error.to_string(),
    };
    let is_well_formed = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host_name(host) && port.parse::<u16>().is_ok());
    if !is_well_formed {
        return Err(invalid);
    }
    Err(ConfigError {
        expected: format!("an IP address, or a name that resolves ({cause})"),
        exit: Exit::System,
        ..invalid
    })
}

/// Whether `host` could be a name. `10.0.0.999` is a mistyped address instead.
fn is_host_name(host: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    host.bytes().all(is_allowed) && host.bytes().any(|byte| byte.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The resolver refuses a label of more than 63 bytes without asking a name server.
    fn unresolvable() -> String {
        "x".repeat(64)
    }

    #[test]
    fn only_a_malformed_address_gets_the_permanent_exit_code() {
        let name = unresolvable();
        for (text, exit) in [
            (name.clone(), Exit::System),
            (format!("{name}:1"), Exit::System),
            (format!("tls:{name}:1"), Exit::System),
            (format!("{name}:port"), Exit::Config),
            (format!("tls:{name}"), Exit::Config),
            (format!("{name} 1"), Exit::Config),
            ("11300".to_owned(), Exit::Config),
        ] {
            let error = parse_listen(&text, 11300).expect_err("no address");
            assert_eq!(error.exit, exit, "{error}");
        }
        let error = resolve_address("peer_listen", &format!("{name}:1")).expect_err("no address");
        assert_eq!(error.exit, Exit::System, "{error}");
        assert!(!is_host_name("10.0.0.999"));
    }
}
