//! Where the managed workload finds the nodes.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use trellis_testkit::recording::ApiConfig;

use super::{Cluster, host};

const API_PORT: u16 = 11_303;

impl Cluster {
    pub(super) fn api_address(&self, node: usize) -> SocketAddr {
        (self.network.address(host(node)), API_PORT).into()
    }

    /// The HTTP APIs of all nodes.
    ///
    /// # Errors
    ///
    /// The first node does not report its feature level.
    pub fn api_config(&self) -> Result<ApiConfig> {
        let level = self.status(0)?["feature_level"].as_u64();
        Ok(ApiConfig {
            addresses: (0..self.nodes.len())
                .map(|node| self.api_address(node))
                .collect(),
            receiver: self.network.root_address(),
            level: level.context("no feature level")?.try_into()?,
        })
    }
}
