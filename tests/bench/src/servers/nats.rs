//! Starts a NATS cluster with JetStream.

use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

const SERVERS: u16 = 3;

/// When JetStream syncs its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncPolicy {
    /// It syncs before it acknowledges a write.
    Always,
    /// It syncs at its default interval of two minutes.
    Default,
}

impl Server {
    /// Starts a cluster of three NATS servers. Each uses one port for clients and the next for the
    /// other servers.
    pub(crate) fn nats(
        program: &Path,
        sync: SyncPolicy,
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let base = free_ports(2 * SERVERS)?;
        let ports: Vec<u16> = (0..SERVERS).map(|server| base + 2 * server).collect();
        let mut server = Self::new("nats-server", launcher, Protocol::Nats, &ports)?;
        let routes: Vec<String> = ports
            .iter()
            .map(|port| format!("\"nats://127.0.0.1:{}\"", port + 1))
            .collect();
        let sync = match sync {
            SyncPolicy::Always => "sync_interval: always",
            SyncPolicy::Default => "",
        };
        for port in &ports {
            let dir = launcher.create_subdir(&format!("s{port}"))?;
            let settings = dir.join("settings.conf");
            let text = format!(
                "server_name: s{port}\nlisten: \"127.0.0.1:{port}\"\n\
                 jetstream {{ store_dir: \"{}\", max_file_store: 64GB, {sync} }}\n\
                 cluster {{ name: bench, listen: \"127.0.0.1:{}\", routes: [{}] }}\n",
                dir.display(),
                port + 1,
                routes.join(", ")
            );
            std::fs::write(&settings, text)?;
            let mut command = launcher.command(program);
            command.arg("--config").arg(settings);
            server.spawn(command)?;
        }
        server.wait_until_ready()
    }
}
