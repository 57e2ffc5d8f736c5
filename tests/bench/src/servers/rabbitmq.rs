//! Starts a RabbitMQ cluster.

use std::path::Path;

use anyhow::ensure;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

const NODES: u16 = 3;

impl Server {
    /// Starts three RabbitMQ nodes with their own `epmd`, Erlang's port mapper.
    ///
    /// `program` must be the upstream `rabbitmq-server` script. A distribution's wrapper requires
    /// its own user and directories.
    pub(crate) fn rabbitmq(program: &Path, launcher: &Launcher) -> anyhow::Result<Self> {
        let base = free_ports(2 * NODES + 1)?;
        let epmd_port = (base + 2 * NODES).to_string();
        let ports: Vec<u16> = (0..NODES).map(|node| base + 2 * node).collect();
        let mut server = Self::new("rabbitmq-server", launcher, Protocol::Amqp, &ports)?;

        let home = launcher.create_subdir("home")?;
        let cookie = home.join(".erlang.cookie");
        std::fs::write(&cookie, "trellisbench")?;
        restrict_to_owner(&cookie)?;
        let plugins = home.join("enabled_plugins");
        std::fs::write(&plugins, "[].")?;
        let empty_file = home.join("nothing");
        std::fs::write(&empty_file, "")?;

        let mut epmd = launcher.command("epmd");
        epmd.args(["-port", &epmd_port, "-address", "127.0.0.1"]);
        server.spawn(epmd)?;
        server.support_processes = 1;

        let name = |port: &u16| format!("bench{port}@localhost");
        for (index, port) in ports.iter().enumerate() {
            let dir = launcher.create_subdir(&format!("node-{index}"))?;
            let mut settings = format!(
                "listeners.tcp.1 = 127.0.0.1:{port}\nlog.file.level = error\n\
                 cluster_formation.peer_discovery_backend = classic_config\n"
            );
            for (number, port) in ports.iter().enumerate() {
                settings += &format!(
                    "cluster_formation.classic_config.nodes.{} = {}\n",
                    number + 1,
                    name(port)
                );
            }
            let file = dir.join("rabbitmq.conf");
            std::fs::write(&file, settings)?;
            let mut command = launcher.command(program);
            command
                .env("HOME", &home)
                .env("ERL_EPMD_PORT", &epmd_port)
                .env("ERL_EPMD_ADDRESS", "127.0.0.1")
                .env("RABBITMQ_NODENAME", name(port))
                .env("RABBITMQ_NODE_PORT", port.to_string())
                .env("RABBITMQ_DIST_PORT", (port + 1).to_string())
                .env("RABBITMQ_MNESIA_BASE", dir.join("data"))
                .env("RABBITMQ_LOG_BASE", dir.join("log"))
                .env("RABBITMQ_CONFIG_FILE", &file)
                .env("RABBITMQ_CONF_ENV_FILE", &empty_file)
                .env("RABBITMQ_ENABLED_PLUGINS_FILE", &plugins)
                // With this variable the script replaces itself with the server instead of forking,
                // so the child's process ID is the server's. `-noinput` disables the input again.
                .env("RABBITMQ_ALLOW_INPUT", "true")
                .env(
                    "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
                    "-noinput -kernel inet_dist_use_interface {127,0,0,1}",
                );
            server.spawn(command)?;
            // Start the nodes one at a time, so that the first creates the cluster and the others
            // join it.
            server.wait_until_serving(index + 1)?;
        }
        ensure!(
            server.pids().len() == usize::from(NODES),
            "a node has exited"
        );
        Ok(server)
    }
}

/// Makes a file accessible only to its owner. Erlang rejects a cookie file that others can read.
fn restrict_to_owner(path: &Path) -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(())
}
