//! A cluster in network namespaces, for tests of network partitions.

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tempfile::TempDir;

use super::{Filter, Hook, Network, PEER_PORT};
use crate::process::{LaunchConfig, NodeProcess};

/// How long each node may take to accept clients.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster with one network namespace per node, so that a node can be partitioned while its
/// process keeps running. Requires root. Dropping it removes the processes, namespaces and data.
pub struct NamespaceCluster {
    // Declared first, so that the processes are killed before their namespaces are removed.
    nodes: Vec<NodeProcess>,
    /// The installed packet filters, each with its node.
    partitions: Mutex<Vec<(u8, Filter)>>,
    bridge: Network,
    _dir: TempDir,
}

impl NamespaceCluster {
    /// Whether this process may create network namespaces.
    pub fn is_supported() -> bool {
        Network::is_supported()
    }

    /// Starts `nodes` nodes and waits until each accepts clients. If one does not, the error
    /// includes the end of its log.
    pub fn start(binary: &Path, nodes: u8) -> io::Result<Self> {
        Self::start_with(binary, nodes, |_| Vec::new())
    }

    /// Like [`Self::start`], with environment variables for each node.
    pub fn start_with(
        binary: &Path,
        nodes: u8,
        variables: impl Fn(u8) -> Vec<(String, String)>,
    ) -> io::Result<Self> {
        let dir = TempDir::with_prefix("trellis-network-")?;
        let bridge = Network::create()?;
        let members: Vec<_> = (0..nodes)
            .map(|node| {
                let address = bridge.address(node + 1);
                format!("node-{node}={address}:{PEER_PORT}")
            })
            .collect();
        let mut processes = Vec::new();
        for node in 0..nodes {
            bridge.add_host(node + 1)?;
            let name = format!("node-{node}");
            let data_dir = dir.path().join(&name);
            let mut process = NodeProcess::new(LaunchConfig {
                initial_members: members.clone(),
                variables: variables(node),
                ..bridge.launch(node + 1, binary, name, data_dir)
            });
            process.start()?;
            processes.push(process);
        }
        for node in &mut processes {
            node.wait_until_serving(READY_TIMEOUT)?;
        }
        Ok(Self {
            nodes: processes,
            partitions: Mutex::default(),
            bridge,
            _dir: dir,
        })
    }

    /// Returns the node's beanstalkd address.
    pub fn address(&self, node: u8) -> SocketAddr {
        self.nodes[usize::from(node)].launch.clients
    }

    /// Drops all packets to and from the node, except on its loopback interface. Neither side gets
    /// a connection reset.
    pub fn partition(&self, node: u8) -> io::Result<()> {
        for (hook, direction) in [(Hook::Output, "-o"), (Hook::Input, "-i")] {
            let rule = ["!", direction, "lo", "-j", "DROP"]
                .map(str::to_owned)
                .into();
            let filter = Filter::install(&self.bridge, node + 1, hook, "partition", &[rule])?;
            self.partitions().push((node, filter));
        }
        Ok(())
    }

    /// Ends the node's partition.
    pub fn heal(&self, node: u8) -> io::Result<()> {
        let filters = self
            .partitions()
            .extract_if(.., |entry| entry.0 == node)
            .collect::<Vec<_>>();
        for (_, filter) in filters {
            filter.remove(&self.bridge)?;
        }
        Ok(())
    }

    fn partitions(&self) -> std::sync::MutexGuard<'_, Vec<(u8, Filter)>> {
        self.partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
