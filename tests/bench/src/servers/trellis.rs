//! Starts a Trellis cluster with `trellis local`, and `trellis proxy`.

use std::path::Path;

use anyhow::Context;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

/// In `trellis local`, a node's admin port is its beanstalkd port plus this offset.
pub(crate) const ADMIN_PORT_OFFSET: u16 = 2;
/// In `trellis local`, a node's HTTP API port is its beanstalkd port plus this offset.
const API_PORT_OFFSET: u16 = 3;

/// Returns the address of a node's HTTP API.
pub(crate) fn api_address(beanstalk_address: &str) -> anyhow::Result<String> {
    let (host, port) = beanstalk_address
        .rsplit_once(':')
        .context("an address has no port")?;
    Ok(format!("{host}:{}", port.parse::<u16>()? + API_PORT_OFFSET))
}

impl Server {
    /// Starts a cluster of `nodes` nodes on free ports, with default settings.
    pub(crate) fn trellis(program: &Path, nodes: u16, launcher: &Launcher) -> anyhow::Result<Self> {
        Self::trellis_at(program, nodes, free_ports(nodes * 10)?, &[], launcher)
    }

    /// Starts a cluster whose first node listens on `base_port`. `settings` are `key=value` pairs.
    /// A cluster that is started again with the same launcher keeps its data.
    pub(crate) fn trellis_at(
        program: &Path,
        nodes: u16,
        base_port: u16,
        settings: &[String],
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let ports: Vec<u16> = (0..nodes).map(|node| base_port + 10 * node).collect();
        let mut server = Self::new("trellis", launcher, Protocol::Beanstalk, &ports)?;
        let dir = launcher.create_subdir("cluster")?;
        server.node_dirs = (0..nodes)
            .map(|node| dir.join(format!("node-{node}")))
            .collect();
        let mut command = launcher.command(program);
        command.args(["local", "--no-restart"]);
        command.args([
            "--nodes",
            &nodes.to_string(),
            "--base-port",
            &base_port.to_string(),
        ]);
        command.arg("--data-dir").arg(dir);
        for setting in settings {
            command.args(["--set", setting]);
        }
        server.spawn(command)?;
        server.wait_until_ready()
    }

    /// Starts a proxy for the node at `target`.
    pub(crate) fn trellis_proxy(
        program: &Path,
        target: &str,
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("trellis proxy", launcher, Protocol::Beanstalk, &[port])?;
        let mut command = launcher.command(program);
        command.args([
            "proxy",
            "--listen",
            &format!("127.0.0.1:{port}"),
            "--to",
            target,
        ]);
        server.spawn(command)?;
        server.wait_until_ready()
    }
}
