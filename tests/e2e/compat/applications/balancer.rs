//! HAProxy in front of a cluster.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
};

use tempfile::TempDir;
use trellis_testkit::{
    process::{KillOnDrop, LaunchConfig, Nodes, free_base_port, free_port, temporary_dir},
    wait_until,
};

const SHIPPED_CONFIG: &str = include_str!("../../../../deploy/compose/haproxy.cfg");

/// How far the HTTP ports of a node or balancer are above its beanstalkd port.
pub(super) const API_PORT: u16 = 3;
pub(super) const ADF_PORT: u16 = 4;

/// Returns the address that is `offset` ports above `beanstalk`.
pub(super) fn at(beanstalk: SocketAddr, offset: u16) -> SocketAddr {
    SocketAddr::new(beanstalk.ip(), beanstalk.port() + offset)
}

pub(super) struct Balancer {
    /// The beanstalkd address.
    pub(super) address: SocketAddr,
    _process: KillOnDrop,
    directory: TempDir,
}

impl Balancer {
    /// Uses the beanstalkd sections of `deploy/compose/haproxy.cfg`. Only the servers, name
    /// resolution and the `global` section are changed.
    pub(super) fn shipped(nodes: &Nodes) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port().expect("a port")));
        let start = SHIPPED_CONFIG
            .find("\ndefaults")
            .expect("the defaults section");
        let end = SHIPPED_CONFIG
            .find("\nlisten api")
            .expect("the HTTP section");
        let mut config = format!("global\n    maxconn 400\n{}\n", &SHIPPED_CONFIG[start..end])
            .replace(" resolvers names init-addr last,libc,none", "")
            .replace("bind :11300", &format!("bind {address}"));
        for node in 0..nodes.nodes.len() {
            let server = format!(
                "{} port {}",
                nodes.address(node),
                nodes.admin_address(node).port()
            );
            config = config.replace(&format!("trellis-{node}:11300"), &server);
        }
        Self::start(address, &config)
    }

    /// Routes connections as a Kubernetes Service does, also those of the HTTP ports. It notices
    /// after 2 to 2.5 s that a node is not ready, and never closes a connection. Its ports have the
    /// layout of a node's. Only with `redispatches` does it try another node if one refuses.
    pub(super) fn late(nodes: &[&LaunchConfig], redispatches: bool) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_base_port().expect("ports")));
        let retries = if redispatches {
            "retries 5\n    option redispatch 1"
        } else {
            "retries 0"
        };
        let mut config = format!(
            "global\n    maxconn 400\n    nbthread 1\ndefaults\n    mode tcp\n    balance roundrobin\n    {retries}
    timeout connect 10s\n    timeout check 10s\n    timeout client 1h\n    timeout server 1h\n"
        );
        for offset in [0, API_PORT, ADF_PORT] {
            config += &format!("listen port-{offset}\n    bind {}\n", at(address, offset));
            if offset == 0 {
                config += "    option httpchk GET /lb\n";
            }
            for node in nodes {
                let name = &node.name;
                let check = match offset {
                    0 => format!("check port {} inter 500ms fall 5 rise 1", node.admin.port()),
                    _ => format!("track port-0/{name}"),
                };
                config += &format!("    server {name} {} {check}\n", at(node.clients, offset));
            }
        }
        Self::start(address, &config)
    }

    /// Waits until a balancer of [`Self::late`] routes connections to `node`, or no longer does.
    pub(super) fn wait_until_routes(&self, node: &LaunchConfig, routes: bool) {
        wait_until(&format!("the balancer to notice {}", node.name), || {
            let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
            let change = format!("port-0/{} is ", node.name);
            // A server is up until its first check.
            let is_up = log
                .rsplit_once(&change)
                .is_none_or(|(_, rest)| rest.starts_with("UP"));
            (is_up == routes).then_some(()).ok_or(log)
        });
    }

    fn start(address: SocketAddr, config: &str) -> Self {
        let directory = temporary_dir().expect("a directory");
        let file = directory.path().join("haproxy.cfg");
        fs::write(&file, config).expect("a file");
        let mut command = Command::new("haproxy");
        let process = command
            .args(["-db", "-f"])
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(fs::File::create(directory.path().join("log")).expect("a file"))
            .spawn();
        let process = KillOnDrop(process.expect("HAProxy is installed"));
        wait_until("HAProxy to listen", || TcpStream::connect(address));
        Self {
            address,
            _process: process,
            directory,
        }
    }
}
