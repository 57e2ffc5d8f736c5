//! Reaches the nodes over TCP, and follows their addresses in DNS.

use std::{net::IpAddr, str::FromStr, time::Duration};

use futures::future::join_all;
use tokio::{
    net::{TcpStream, lookup_host},
    time::{sleep, timeout},
};
use trellis_limits::ClientLog;
use trellis_tls::ClientTls;

use crate::{Connector, NodeAddress, NodeStream, Proxy};

/// The names are resolved again after the first of these intervals if a node has failed, and
/// otherwise after the second.
const RESOLVE_INTERVAL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

const DEFAULT_PORT: u16 = 11300;

/// A node, a load balancer, or a DNS name with several addresses, as `[tls:]HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub is_tls: bool,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (is_tls, address) = text
            .strip_prefix("tls:")
            .map_or((false, text), |rest| (true, rest));
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (address, None),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if host.is_empty() || !(host.chars().all(is_name) || host.parse::<IpAddr>().is_ok()) {
            return Err("expected HOST, HOST:PORT or tls:HOST:PORT".to_owned());
        }
        let port = match port.map(str::parse) {
            Some(Ok(port @ 1..)) => port,
            Some(_) => return Err("the port must be a number from 1 to 65535".to_owned()),
            None if is_tls => {
                return Err("a TLS address needs a port, as in tls:HOST:11304".to_owned());
            }
            None => DEFAULT_PORT,
        };
        let host = host.to_owned();
        Ok(Self { host, port, is_tls })
    }
}

/// Returns the connector for real nodes. `tls` must be set if any address has a TLS name.
pub fn tcp_connector(tls: Option<ClientTls>) -> Connector {
    Box::new(move |address| {
        let (address, tls) = (address.clone(), tls.clone());
        Box::pin(async move {
            let stream = TcpStream::connect(address.socket).await?;
            stream.set_nodelay(true)?;
            Ok(match tls.zip(address.tls_name) {
                Some((tls, name)) => {
                    Box::new(tls.connect(stream, name).await?) as Box<dyn NodeStream>
                }
                None => Box::new(stream),
            })
        })
    })
}

/// Keeps the proxy's list of nodes equal to the addresses of `targets`. A name that cannot be
/// resolved keeps its last addresses. `tls_name` replaces the host name as the name to verify.
/// Never returns.
pub async fn follow_dns(proxy: &Proxy, targets: &[Target], tls_name: Option<&str>) {
    let log = &ClientLog::new("cannot resolve a name in --to");
    let addresses = &parking_lot::Mutex::new(vec![Vec::new(); targets.len()]);
    // Each name has its own loop, so that a slow lookup delays no other.
    let follow = async |(index, target): (usize, &Target)| {
        let tls_name = target
            .is_tls
            .then(|| tls_name.unwrap_or(&target.host).to_owned());
        loop {
            let node_failed = proxy.wait_for_node_failure();
            let result = lookup_host((target.host.as_str(), target.port)).await;
            let is_resolved = result.is_ok();
            match result {
                Ok(sockets) => {
                    let mut addresses = addresses.lock();
                    let tls_name = || tls_name.clone();
                    addresses[index] = sockets
                        .map(|socket| NodeAddress {
                            socket,
                            tls_name: tls_name(),
                        })
                        .collect();
                    proxy.set_nodes(addresses.concat());
                }
                Err(error) => log.record(&format_args!("{}: {error}", target.host)),
            }
            sleep(RESOLVE_INTERVAL.0).await;
            if is_resolved {
                let _ = timeout(RESOLVE_INTERVAL.1 - RESOLVE_INTERVAL.0, node_failed).await;
            }
        }
    };
    join_all(targets.iter().enumerate().map(follow)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_host_with_an_optional_port() {
        for (text, host, port, is_tls) in [
            (
                "trellis-peers.queues.svc",
                "trellis-peers.queues.svc",
                11300,
                false,
            ),
            (" 192.0.2.1:7", "192.0.2.1", 7, false),
            ("::1", "::1", 11300, false),
            ("[::1]", "::1", 11300, false),
            ("tls:[::1]:11304", "::1", 11304, true),
        ] {
            let host = host.to_owned();
            assert_eq!(text.parse(), Ok(Target { host, port, is_tls }));
        }
        for text in [
            "",
            ":1",
            "a:0",
            "a:b",
            "a b",
            "tls:a",
            "http://a:1",
            "unix:/a",
        ] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }
}
