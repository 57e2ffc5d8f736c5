//! HAProxy with the beanstalkd sections of `deploy/compose/haproxy.cfg`. Only the servers, name
//! resolution and the `global` section are changed.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Command, Stdio},
};

use tempfile::TempDir;
use trellis_testkit::{
    process::{KillOnDrop, Nodes, free_port, temporary_dir},
    wait_until,
};

const SHIPPED_CONFIG: &str = include_str!("../../../../deploy/compose/haproxy.cfg");

pub(super) struct Balancer {
    pub(super) address: SocketAddr,
    _process: KillOnDrop,
    _directory: TempDir,
}

impl Balancer {
    pub(super) fn start(nodes: &Nodes) -> Self {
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
        for node in 3..nodes.nodes.len() {
            let first = "    server trellis-0 ";
            let line = format!("    server trellis-{node} trellis-{node}:11300\n{first}");
            config = config.replace(first, &line);
        }
        for node in 0..nodes.nodes.len() {
            let server = format!(
                "{} port {}",
                nodes.address(node),
                nodes.admin_address(node).port()
            );
            config = config.replace(&format!("trellis-{node}:11300"), &server);
        }
        let directory = temporary_dir().expect("a directory");
        let file = directory.path().join("haproxy.cfg");
        fs::write(&file, config).expect("a file");
        let mut command = Command::new("haproxy");
        let process = command
            .args(["-db", "-q", "-f"])
            .arg(&file)
            .stdout(Stdio::null())
            .spawn();
        let process = KillOnDrop(process.expect("HAProxy is installed"));
        wait_until("HAProxy to listen", || TcpStream::connect(address));
        Self {
            address,
            _process: process,
            _directory: directory,
        }
    }
}
