//! Divides the process's file descriptors among their uses.
//!
//! Each kind of connection has its own share, and counts a socket until it is closed. Clients must
//! never use up the descriptors, because storage treats a failure to open a file as a disk failure.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use trellis_http::{AdminPort, sockets_max};

/// The descriptors that a node sets aside for storage, peers and listeners. With a low limit, it
/// sets aside half of the limit instead.
const NODE_RESERVED: usize = 1_024;

/// The descriptors that the proxy sets aside for its admin port, probes and listeners. With a low
/// limit, it sets aside a quarter of the limit instead.
const PROXY_RESERVED: usize = 256;

/// The beanstalkd sockets beyond the connection limit, if descriptors are plentiful. They have no
/// session: they wait for a PROXY header or a TLS handshake, or are about to be closed.
const SESSIONLESS_SOCKETS: usize = 2_048;

/// Tries to raise the soft limit on file descriptors to the hard limit, and returns the resulting
/// limit.
pub(crate) fn raise_descriptor_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // After a failure, the previous limit applies.
    let _ = setrlimit(Resource::Nofile, raised);
    descriptor_limit()
}

fn descriptor_limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit
        .and_then(|limit| usize::try_from(limit).ok())
        .unwrap_or(usize::MAX)
}

fn node_reserved(limit: usize) -> usize {
    NODE_RESERVED.min(limit / 2)
}

/// Returns how many files one generation of the state may keep open. Two generations are open
/// while a snapshot is installed, and they leave a quarter of the reserved descriptors.
pub(super) fn state_files_max() -> i32 {
    (node_reserved(descriptor_limit()) * 3 / 8) as i32
}

/// The limits that keep a node's connections within its file descriptors.
#[derive(Debug)]
pub(super) struct NodeDescriptors {
    pub(super) admin_connections: usize,
    /// The connection limit of the HTTP API, which includes SQS, and also that of Adf.
    pub(super) http_connections: usize,
    /// See [`trellis_push::PushSettings::connections_per_kind`].
    pub(super) webhook_connections_per_kind: usize,
    /// The sockets of all beanstalkd listeners, with or without a session.
    pub(super) beanstalk_sockets: usize,
    pub(super) beanstalk_connections: usize,
}

impl NodeDescriptors {
    /// Divides `limit` descriptors. The wanted numbers of connections are upper bounds.
    pub(super) fn divide(
        limit: usize,
        beanstalk_wanted: usize,
        http_wanted: usize,
        http_ports: usize,
    ) -> Self {
        let available = limit - node_reserved(limit);
        let admin_connections = (limit / 64).clamp(1, AdminPort::CONNECTIONS_MAX);
        // An HTTP port gets a quarter of what beanstalkd clients do not want. The second bound
        // leaves room for those clients if the limit is low.
        let http_connections = ((limit - beanstalk_wanted.min(available)) / 4)
            .min(available / (2 * http_ports + 2))
            .min(http_wanted);
        let http_sockets =
            sockets_max(admin_connections) + http_ports * sockets_max(http_connections);
        let remaining = available.saturating_sub(http_sockets);
        // Webhooks get an eighth of the rest, and whatever beanstalkd clients do not want.
        let beanstalk_sockets = remaining
            .saturating_sub((remaining / 8).max(3))
            .clamp(2, beanstalk_wanted + SESSIONLESS_SOCKETS);
        let webhook_sockets = remaining.saturating_sub(beanstalk_sockets);
        // A full node needs some sockets to accept and close further connections.
        let refusal_sockets = (beanstalk_sockets / 16).clamp(1, 128);
        Self {
            admin_connections,
            http_connections,
            webhook_connections_per_kind: (webhook_sockets / 3).max(1),
            beanstalk_sockets,
            beanstalk_connections: beanstalk_wanted.min(beanstalk_sockets - refusal_sockets),
        }
    }
}

/// The limits that keep the proxy's connections within its file descriptors.
pub(crate) struct ProxyDescriptors {
    /// Each client needs one descriptor for itself and one for its node.
    pub(crate) clients: usize,
    /// The concurrent attempts to connect to a node. One client may try all nodes at once.
    pub(crate) attempts: usize,
}

impl ProxyDescriptors {
    pub(crate) fn divide(limit: usize, clients_wanted: usize) -> Self {
        let clients = clients_wanted.min(limit / 4);
        Self {
            clients,
            attempts: limit - PROXY_RESERVED.min(limit / 4) - 2 * clients,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_connections_together_leave_the_reserved_descriptors() {
        for limit in (256..70_000).chain([usize::MAX]) {
            for (wanted, http_ports) in [(1, 2), (4_096, 0), (20_000, 1), (20_000, 2)] {
                let shares = NodeDescriptors::divide(limit, wanted, 10_000, http_ports);
                let sockets = sockets_max(shares.admin_connections)
                    + http_ports * sockets_max(shares.http_connections)
                    + 3 * shares.webhook_connections_per_kind
                    + shares.beanstalk_sockets;
                assert!(
                    sockets <= limit - (limit / 2).min(1_024),
                    "{limit}: {shares:?}"
                );
                assert!((1..shares.beanstalk_sockets).contains(&shares.beanstalk_connections));
            }
        }
    }

    #[test]
    fn the_limit_of_the_package_allows_all_default_connections() {
        let shares = NodeDescriptors::divide(65_536, 20_000, 10_000, 2);
        assert_eq!(shares.beanstalk_connections, 20_000);
        assert_eq!(shares.http_connections, 10_000);
        assert_eq!(shares.admin_connections, 256);
        assert!(shares.webhook_connections_per_kind >= 5_000);
    }
}
