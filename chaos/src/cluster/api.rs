//! The HTTP API addresses that the managed queue workload uses.

use std::net::SocketAddr;

use trellis_testkit::recording::ApiConfig;

use super::{Cluster, host};

const API_PORT: u16 = 11_303;

impl Cluster {
    pub(super) fn api_address(&self, node: usize) -> SocketAddr {
        (self.ip(host(node)), API_PORT).into()
    }

    /// Returns the API addresses of all nodes, and the address for webhook receivers.
    pub fn api_config(&self) -> ApiConfig {
        ApiConfig {
            addresses: (0..self.nodes.len())
                .map(|node| self.api_address(node))
                .collect(),
            receiver: self.root_ip(),
        }
    }
}
