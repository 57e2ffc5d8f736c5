//! A single node on a host of its own, outside of any chaos cluster.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::{Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;
use trellis_chaos::{READY_TIMEOUT, wait_until};
use trellis_testkit::{
    admin,
    network::Network,
    process::{NodeProcess, Timers},
};

/// A node whose admin port listens on all addresses, as in the image. Commands on its host
/// therefore need neither `--addr` nor a token.
pub(crate) struct Machine {
    pub(crate) node: NodeProcess,
    admin: SocketAddr,
    // Declared last, so that the directory is removed after the process is killed.
    dir: TempDir,
}

impl Machine {
    /// Creates the host, and prepares its node without starting it.
    pub(crate) fn new(network: &Network, host: u8, binary: &Path) -> Result<Self> {
        network.add_host(host)?;
        let dir = TempDir::with_prefix("trellis-machine-")?;
        let name = format!("machine-{host}");
        let mut launch = network.launch(host, binary, name, dir.path().join("node"));
        let admin = launch.admin;
        launch.admin.set_ip(Ipv4Addr::UNSPECIFIED.into());
        launch.timers = Timers::Tolerant;
        Ok(Self {
            node: NodeProcess::new(launch),
            admin,
            dir,
        })
    }

    /// Creates the host, and starts a cluster of one node on it.
    pub(crate) fn cluster(network: &Network, host: u8, binary: &Path) -> Result<Self> {
        let mut machine = Self::new(network, host, binary)?;
        machine.start()?;
        Ok(machine)
    }

    /// Starts the node, and waits until it serves clients.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.node.start()?;
        self.node.wait_until_serving(READY_TIMEOUT)?;
        wait_until(READY_TIMEOUT, "the node is ready", || {
            admin::get(self.admin, "/readyz")?;
            Ok(())
        })
    }

    pub(crate) fn peer_address(&self) -> SocketAddr {
        self.node.launch.peers
    }

    /// Returns the path of a file in the working directory of the machine's commands.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Reads a route of the admin port that needs no token.
    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&admin::get(self.admin, path)?)?)
    }

    /// Runs `trellis` on the host, with arguments that are separated by spaces. If it fails, the
    /// error has its output.
    pub(crate) fn run(&self, arguments: &str) -> Result<()> {
        let mut command = self.node.launch.command();
        command.args(arguments.split(' '));
        let output = command.current_dir(self.dir.path()).output()?;
        ensure!(
            output.status.success(),
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Runs a command that must fail, and whose output must contain `reason`.
    pub(crate) fn run_refused(&self, arguments: &str, reason: &str) -> Result<()> {
        match self.run(arguments) {
            Err(error) if error.to_string().contains(reason) => Ok(()),
            other => bail!("`{arguments}` must fail with {reason:?}: {other:?}"),
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The test runner shows this only if the test fails.
        println!("-- {}\n{}", self.node.launch.name, self.node.log_tail(20));
    }
}
