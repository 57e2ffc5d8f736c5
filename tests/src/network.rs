use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tempfile::TempDir;
use trellis_testkit::{
    network::{Filter, Hook, Network as Bridge, PEER_PORT},
    process::{LaunchConfig, NodeProcess},
};

/// How long a cluster may take to form.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster whose nodes have a network each, so that one can fall silent: its process lives and its packets go
/// nowhere. Needs root. All of it is gone when dropped.
pub struct NamespaceCluster {
    // Before the places that they live in.
    nodes: Vec<NodeProcess>,
    partitions: Mutex<Vec<(u8, Filter)>>,
    bridge: Bridge,
    _dir: TempDir,
}

impl NamespaceCluster {
    /// True if this process may make networks.
    pub fn is_supported() -> bool {
        Bridge::is_supported()
    }

    /// Starts `nodes` nodes and waits until each serves.
    ///
    /// # Errors
    ///
    /// A network can't be made, or a node does not serve in time; its own words are included.
    pub fn start(binary: &Path, nodes: u8) -> io::Result<Self> {
        Self::start_with(binary, nodes, |_| Vec::new())
    }

    /// As [`Self::start`], with variables for each node.
    ///
    /// # Errors
    ///
    /// As [`Self::start`].
    pub fn start_with(
        binary: &Path,
        nodes: u8,
        variables: impl Fn(u8) -> Vec<(String, String)>,
    ) -> io::Result<Self> {
        let dir = TempDir::with_prefix("trellis-network-")?;
        let bridge = Bridge::create()?;
        let members: Vec<_> = (0..nodes)
            .map(|node| {
                let address = bridge.address(node + 1);
                format!("node-{node}={address}:{}", PEER_PORT)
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

    /// Where clients connect to node `node`.
    pub fn address(&self, node: u8) -> SocketAddr {
        self.nodes[usize::from(node)].launch.clients
    }

    /// From now on nothing reaches the node and nothing leaves it; nobody is told.
    ///
    /// # Errors
    ///
    /// iptables can't do it.
    pub fn partition(&self, node: u8) -> io::Result<()> {
        for (hook, direction) in [(Hook::Output, "-o"), (Hook::Input, "-i")] {
            let rule = ["!", direction, "lo", "-j", "DROP"]
                .map(str::to_owned)
                .into();
            let filter = Filter::install(&self.bridge, node + 1, hook, "silence", &[rule])?;
            self.partitions().push((node, filter));
        }
        Ok(())
    }

    /// The node is heard and hears again.
    ///
    /// # Errors
    ///
    /// As [`Self::silence`].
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
