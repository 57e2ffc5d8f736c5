//! The ports and the directory of `trellis local --ephemeral`.

use std::{
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    path::Path,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::ports::Ports;
use crate::{
    args::LocalArgs,
    exit::{Exit, Failure},
};

/// The candidates for the base port, divided by ten. They are below the range that Linux assigns to
/// outgoing connections.
const PORT_BLOCKS: Range<u16> = 1_200..3_190;
const ATTEMPTS: usize = 100;
/// The offset of a port that no node uses in its block of ten. Binding it keeps other ephemeral
/// clusters out of the block.
const LOCK_OFFSET: u16 = 9;

/// The reserved ports and the temporary directory of an ephemeral cluster. Dropping this value
/// releases the ports and deletes the directory.
pub(super) struct EphemeralResources {
    _locks: Vec<TcpListener>,
    _directory: TempDir,
}

impl EphemeralResources {
    /// Reserves free ports, creates a temporary directory, and stores the base port and the
    /// directory in `args`.
    pub(super) fn prepare(args: &mut LocalArgs) -> Result<Self, Failure> {
        let mut bases = (0..ATTEMPTS).map(|_| rand::random_range(PORT_BLOCKS) * 10);
        let (base, locks) = bases
            .find_map(|base| Some((base, reserve_ports(base, args.nodes * args.groups)?)))
            .ok_or_else(|| Failure::new(Exit::System, "cannot find free ports on 127.0.0.1"))?;
        let directory = TempDir::with_prefix("trellis-").map_err(|error| {
            Failure::new(
                Exit::DataDir,
                format!("cannot create a temporary directory: {error}"),
            )
        })?;
        (args.base_port, args.data_dir) = (base, directory.path().to_owned());
        Ok(Self {
            _locks: locks,
            _directory: directory,
        })
    }
}

/// Binds the lock port of each node's block, and checks that the node's own ports are free.
fn reserve_ports(base: u16, nodes: u16) -> Option<Vec<TcpListener>> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
    let locks = (0..nodes).map(|index| {
        let Ports {
            clients,
            peers,
            admin,
            api,
        } = Ports::for_node(base, index)?;
        let lock = bind(clients + LOCK_OFFSET)?;
        [clients, peers, admin, api]
            .into_iter()
            .all(|port| bind(port).is_some())
            .then_some(lock)
    });
    locks.collect()
}

/// The addresses of the first node, and under `nodes` those of all nodes.
pub(super) fn addresses(nodes: impl Iterator<Item = Ports>, data_dir: &Path) -> Value {
    let nodes = nodes.map(|ports| {
        json!({
            "beanstalk": format!("127.0.0.1:{}", ports.clients),
            "admin": format!("http://127.0.0.1:{}", ports.admin),
            "api": format!("http://127.0.0.1:{}", ports.api),
        })
    });
    let nodes: Value = nodes.collect();
    let mut all = nodes[0].clone();
    all["data_dir"] = data_dir.to_string_lossy().into();
    all["nodes"] = nodes;
    all
}
