//! The HTTP API addresses that the managed queue workload uses.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use trellis_testkit::recording::ApiConfig;

use super::{Cluster, host};

const API_PORT: u16 = 11_303;

impl Cluster {
    pub(super) fn api_address(&self, node: usize) -> SocketAddr {
        (self.ip(host(node)), API_PORT).into()
    }

    /// Returns the API addresses of all nodes, the address for webhook receivers, and the feature
    /// level that node 0 reports.
    pub fn api_config(&self) -> Result<ApiConfig> {
        let level = self.status(0)?["feature_level"].as_u64();
        Ok(ApiConfig {
            addresses: (0..self.nodes.len())
                .map(|node| self.api_address(node))
                .collect(),
            receiver: self.root_ip(),
            level: level.context("no feature level")?.try_into()?,
        })
    }
}
