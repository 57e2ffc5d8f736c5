use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

impl Server {
    /// Starts a Trellis cluster of `nodes`, all settings at their defaults.
    pub(crate) fn trellis(program: &Path, nodes: u16, launcher: &Launcher) -> anyhow::Result<Self> {
        Self::trellis_at(program, nodes, free_ports(nodes * 10)?, &[], launcher)
    }

    /// Starts one whose first node has its port at `base`, with some settings, `key=value`. Started again with the same
    /// launch it finds its data.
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
}
