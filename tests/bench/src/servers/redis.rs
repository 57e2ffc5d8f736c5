//! Starts Redis.

use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

impl Server {
    /// Starts Redis with an append-only file that is synced before each reply, and without RDB
    /// snapshots.
    pub(crate) fn redis(program: &Path, launcher: &Launcher) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("redis-server", launcher, Protocol::Redis, &[port])?;
        let mut command = launcher.command(program);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string()]);
        command.args([
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
            "--save",
            "",
        ]);
        command.arg("--dir").arg(launcher.create_subdir("data")?);
        server.spawn(command)?;
        server.wait_until_ready()
    }
}
