//! Starts an etcd cluster.

use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

const MEMBERS: u16 = 3;
/// 8 GiB, the largest quota that etcd's documentation suggests. A run must not fail by reaching the
/// default of 2 GiB.
const QUOTA_BYTES: &str = "8589934592";

impl Server {
    /// Starts a cluster of three etcd members. Each uses one port for clients and the next for the
    /// other members.
    pub(crate) fn etcd(program: &Path, launcher: &Launcher) -> anyhow::Result<Self> {
        let base = free_ports(2 * MEMBERS)?;
        let ports: Vec<u16> = (0..MEMBERS).map(|member| base + 2 * member).collect();
        let mut server = Self::new("etcd", launcher, Protocol::Etcd, &ports)?;
        let members: Vec<String> = ports
            .iter()
            .map(|port| format!("m{port}=http://127.0.0.1:{}", port + 1))
            .collect();
        for port in &ports {
            let client = format!("http://127.0.0.1:{port}");
            let peer = format!("http://127.0.0.1:{}", port + 1);
            let mut command = launcher.command(program);
            command.args(["--name", &format!("m{port}"), "--data-dir"]);
            command.arg(launcher.create_subdir(&format!("m{port}"))?);
            command.args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ]);
            command.args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ]);
            command.args([
                "--initial-cluster",
                &members.join(","),
                "--initial-cluster-state",
                "new",
            ]);
            command.args(["--quota-backend-bytes", QUOTA_BYTES, "--log-level", "error"]);
            server.spawn(command)?;
        }
        server.wait_until_ready()
    }
}
