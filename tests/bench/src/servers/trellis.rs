//! Starts Trellis clusters and `trellis proxy`.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use super::{Cgroup, Launcher, Relay, Server, free_ports};
use crate::drive::Protocol;

/// In `trellis local`, a node's peer port is its beanstalkd port plus this offset.
const PEER_PORT_OFFSET: u16 = 1;
/// In `trellis local`, a node's admin port is its beanstalkd port plus this offset.
pub(crate) const ADMIN_PORT_OFFSET: u16 = 2;
/// In `trellis local`, a node's HTTP API port is its beanstalkd port plus this offset.
const API_PORT_OFFSET: u16 = 3;
/// In [`Server::trellis_apart`], a node's TLS port is its beanstalkd port plus this offset.
const TLS_PORT_OFFSET: u16 = 4;

/// Returns the address of a node's HTTP API.
pub(crate) fn api_address(beanstalk_address: &str) -> anyhow::Result<String> {
    add_to_port(beanstalk_address, API_PORT_OFFSET)
}

/// Returns the address at which a node of [`Server::trellis_apart`] serves beanstalkd over TLS.
pub(crate) fn tls_address(beanstalk_address: &str) -> anyhow::Result<String> {
    add_to_port(beanstalk_address, TLS_PORT_OFFSET)
}

fn add_to_port(address: &str, offset: u16) -> anyhow::Result<String> {
    let (host, port) = address.rsplit_once(':').context("an address has no port")?;
    Ok(format!("{host}:{}", port.parse::<u16>()? + offset))
}

/// Writes a self-signed `tls.crt` for loopback, and its `tls.key`, to the launcher's directory.
pub(crate) fn create_certificate(launcher: &Launcher) -> anyhow::Result<()> {
    let args = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=trellis \
                -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
                -keyout tls.key -out tls.crt";
    launcher
        .run(Path::new("openssl"), args.split(' '), &[])
        .context("can't create a certificate with openssl")
}

/// Replaces the data of a stopped [`Server::trellis_at`] cluster with a backup. Its other nodes are
/// left empty, and join the first when the cluster starts.
pub(crate) fn restore_first_node(
    program: &Path,
    nodes: u16,
    base_port: u16,
    backup: &str,
    launcher: &Launcher,
) -> anyhow::Result<()> {
    for node in 0..nodes {
        std::fs::remove_dir_all(launcher.dir.join(format!("cluster/node-{node}")))?;
    }
    let peers = peer_listeners(&client_ports(nodes, base_port));
    let flags = node_flags(0, base_port, &peers);
    let args = ["restore", backup, "--data-dir=cluster/node-0"].into_iter();
    launcher.run(program, args.chain(flags.iter().map(String::as_str)), &[])
}

/// Assigns the tubes that match `pattern` to shard 1, through the node at `beanstalk_address`.
pub(crate) fn place_in_shard_1(
    program: &Path,
    beanstalk_address: &str,
    pattern: &str,
    launcher: &Launcher,
) -> anyhow::Result<()> {
    let admin = add_to_port(beanstalk_address, ADMIN_PORT_OFFSET)?;
    let address = format!("--addr=http://{admin}");
    let args = ["tubes", "place", pattern, "--group=1", &address];
    launcher
        .run(program, args, &[])
        .with_context(|| format!("can't assign {pattern} to shard 1"))
}

fn client_ports(nodes: u16, base_port: u16) -> Vec<u16> {
    (0..nodes).map(|node| base_port + 10 * node).collect()
}

fn peer_listeners(client_ports: &[u16]) -> Vec<String> {
    let address = |port| format!("127.0.0.1:{}", port + PEER_PORT_OFFSET);
    client_ports.iter().map(address).collect()
}

/// Returns the name and the listeners that `trellis local` gives node number `node`, whose
/// beanstalkd port is `port`. The nodes reach each other at `peers`.
fn node_flags(node: usize, port: u16, peers: &[String]) -> [String; 6] {
    let member = |(node, peer)| format!("trellis-{node}={peer}");
    let members: Vec<_> = peers.iter().enumerate().map(member).collect();
    [
        format!("--name=trellis-{node}"),
        format!("--listen=127.0.0.1:{port}"),
        format!("--peer-listen=127.0.0.1:{}", port + PEER_PORT_OFFSET),
        format!("--admin-listen=127.0.0.1:{}", port + ADMIN_PORT_OFFSET),
        format!("--set=api_listen=127.0.0.1:{}", port + API_PORT_OFFSET),
        format!("--initial-members={}", members.join(",")),
    ]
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
        Self::spawn_local(program, nodes, 1, base_port, settings, launcher)?.wait_until_ready()
    }

    /// Starts two shards of `nodes` nodes each, and assigns the tubes that match `pattern` to shard
    /// 1. The targets begin with the nodes of shard 0.
    pub(crate) fn trellis_with_two_shards(
        program: &Path,
        nodes: u16,
        pattern: &str,
        settings: &[String],
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let base_port = free_ports(2 * nodes * 10)?;
        let mut server = Self::spawn_local(program, nodes, 2, base_port, settings, launcher)?;
        // The placement succeeds once the shards are joined. The check for readiness must follow
        // it, because that puts a job, and a cluster that has held one cannot become a shard.
        server.wait_until(1, |node| {
            place_in_shard_1(program, &node.to_string(), pattern, launcher)
        })?;
        server.wait_until_ready()
    }

    /// Spawns `trellis local` with `nodes` nodes in each shard, and does not wait for them.
    fn spawn_local(
        program: &Path,
        nodes: u16,
        shards: u16,
        base_port: u16,
        settings: &[String],
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let ports = client_ports(nodes * shards, base_port);
        let mut server = Self::new("trellis", launcher, Protocol::Beanstalk, &ports)?;
        let dir = launcher.create_subdir("cluster")?;
        server.node_dirs = (0..ports.len())
            .map(|node| dir.join(format!("node-{node}")))
            .collect();
        let mut command = launcher.command(program);
        command.args(["local", "--no-restart"]);
        command.args([
            "--nodes",
            &nodes.to_string(),
            "--groups",
            &shards.to_string(),
            "--base-port",
            &base_port.to_string(),
        ]);
        command.arg("--data-dir").arg(dir);
        for setting in settings {
            command.args(["--set", setting]);
        }
        server.spawn(command)?;
        Ok(server)
    }

    /// Starts a cluster whose nodes are `round_trip` apart. `trellis local` cannot do that, because
    /// each node must advertise the address of a relay. With `tls_dir`, each node also listens at
    /// its [`tls_address`].
    pub(crate) fn trellis_apart(
        program: &Path,
        nodes: u16,
        round_trip: Duration,
        tls_dir: Option<&Path>,
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let ports = client_ports(nodes, free_ports(nodes * 10)?);
        let mut server = Self::new("trellis", launcher, Protocol::Beanstalk, &ports)?;
        let relay = Relay::start(&peer_listeners(&ports), round_trip)?;
        for (node, port) in ports.into_iter().enumerate() {
            let mut command = launcher.command(program);
            command.args(["serve", "--data-dir"]);
            command.arg(launcher.dir.join(format!("node-{node}")));
            command.args(node_flags(node, port, &relay.addresses));
            if let Some(tls_dir) = tls_dir {
                command.arg(format!("--listen=tls:127.0.0.1:{}", port + TLS_PORT_OFFSET));
                command.arg(format!("--set=tls_dir={}", tls_dir.display()));
            }
            server.spawn(command)?;
        }
        server.relay = Some(relay);
        server.wait_until_ready()
    }

    /// Like [`Self::trellis_at`], with one node in each of `cgroups`.
    pub(crate) fn trellis_in_cgroups(
        program: &Path,
        cgroups: &[Cgroup],
        base_port: u16,
        settings: &[String],
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let ports = client_ports(u16::try_from(cgroups.len())?, base_port);
        let mut server = Self::new("trellis", launcher, Protocol::Beanstalk, &ports)?;
        let dir = launcher.create_subdir("cluster")?;
        for (node, cgroup) in cgroups.iter().enumerate() {
            // A node reads its limit at startup, so it must be in the cgroup before it runs.
            let mut command = launcher.command("sh");
            command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]);
            command.arg(&cgroup.dir).arg(program);
            command.args(["serve", "--data-dir"]);
            command.arg(dir.join(format!("node-{node}")));
            command.args(node_flags(node, ports[node], &peer_listeners(&ports)));
            command.args(settings.iter().map(|setting| format!("--set={setting}")));
            server.spawn(command)?;
        }
        server.wait_until_ready()
    }

    /// Starts a proxy for the node at `target`. With `tls_dir`, it connects with TLS and trusts the
    /// certificate in that directory.
    pub(crate) fn trellis_proxy(
        program: &Path,
        target: &str,
        tls_dir: Option<&Path>,
        launcher: &Launcher,
    ) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("trellis proxy", launcher, Protocol::Beanstalk, &[port])?;
        let mut command = launcher.command(program);
        command.args(["proxy", "--listen", &format!("127.0.0.1:{port}")]);
        if let Some(tls_dir) = tls_dir {
            command.arg(format!("--to=tls:{target}"));
            command.arg("--ca").arg(tls_dir.join("tls.crt"));
        } else {
            command.args(["--to", target]);
        }
        server.spawn(command)?;
        server.wait_until_ready()
    }
}
