//! Records the topology of a local cluster in its directory, and locks the directory while the
//! cluster runs.

use std::{
    fs::{self, File, TryLockError},
    io,
    net::TcpListener,
    path::Path,
};

use serde::{Deserialize, Serialize};

use super::ports::Ports;
use crate::{
    args::LocalArgs,
    exit::{Exit, Failure},
    serve::storage::open_failure,
};

/// The parameters of a local cluster that cannot change after its creation, because the nodes know
/// each other by their ports. They are stored in [`TOPOLOGY_FILE`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Topology {
    base_port: u16,
    nodes: u16,
    #[serde(default = "one", skip_serializing_if = "is_one")]
    groups: u16,
}

fn one() -> u16 {
    1
}

fn is_one(groups: &u16) -> bool {
    *groups == 1
}

const TOPOLOGY_FILE: &str = "local.toml";

/// Returns the name of an entry in `dir` that does not belong to a local cluster, if there is one.
fn find_foreign_file(dir: &Path) -> io::Result<Option<String>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for item in entries {
        let name = item?.file_name().to_string_lossy().into_owned();
        // Mount points and home directories contain hidden files. A node tolerates them in its data
        // directory too.
        let is_expected =
            name.starts_with("node-") || name.starts_with('.') || name == "lost+found";
        if !is_expected {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Checks that the ports of all nodes can be bound.
fn check_ports_free(args: &LocalArgs) -> Result<(), Failure> {
    let ports =
        (0..args.nodes * args.groups).filter_map(|index| Ports::for_node(args.base_port, index));
    for port in ports.flat_map(|ports| [ports.clients, ports.peers, ports.admin, ports.api]) {
        if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
            return Err(Failure::new(
                Exit::System,
                format!(
                    "cannot listen on 127.0.0.1:{port}: {error}; choose other ports with --base-port"
                ),
            ));
        }
    }
    Ok(())
}

/// An exclusive lock on the topology file, held while the cluster runs. The kernel releases it even
/// if the process is killed.
pub(super) struct ClusterLock(#[expect(dead_code, reason = "the open file holds the lock")] File);

/// Checks or creates the topology file with [`check_or_create`], and locks it. It fails with
/// [`Exit::DataDir`] if the cluster is already running.
pub(super) fn lock(args: &LocalArgs) -> Result<ClusterLock, Failure> {
    // Each node checks this too, but only after this process has created files.
    let first_node = args.data_dir.join("node-0");
    let owned_dir = if first_node.exists() {
        &first_node
    } else {
        &args.data_dir
    };
    trellis_store::check_owner(owned_dir).map_err(open_failure)?;
    check_or_create(args)?;
    let dir = args.data_dir.display();
    let dir_failure = |error: io::Error| {
        Failure::new(
            Exit::DataDir,
            format!("cannot use the data directory {dir}: {error}"),
        )
    };
    let file = File::open(args.data_dir.join(TOPOLOGY_FILE)).map_err(dir_failure)?;
    match file.try_lock() {
        Ok(()) => Ok(ClusterLock(file)),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            Exit::DataDir,
            format!(
                "the cluster in {dir} is already running; use it, stop it, or start a second cluster with a \
                 different --data-dir and --base-port"
            ),
        )),
        Err(TryLockError::Error(error)) => Err(dir_failure(error)),
    }
}

/// Compares `args` with the stored topology, or stores the topology if the cluster is new.
///
/// # Errors
///
/// - [`Exit::Config`] if the topologies differ.
/// - [`Exit::DataDir`] if the directory cannot be used.
/// - [`Exit::Incompatible`] if the directory of a new cluster contains unrelated files.
/// - [`Exit::System`] if a port of a new cluster is in use. Nothing is written in that case.
fn check_or_create(args: &LocalArgs) -> Result<(), Failure> {
    let dir = &args.data_dir;
    let path = dir.join(TOPOLOGY_FILE);
    let requested = Topology {
        base_port: args.base_port,
        nodes: args.nodes,
        groups: args.groups,
    };
    let dir_failure = |error: &dyn std::fmt::Display| {
        Failure::new(
            Exit::DataDir,
            format!("cannot use the data directory {}: {error}", dir.display()),
        )
    };
    let stored: Topology = match fs::read_to_string(&path) {
        Ok(text) => toml::from_str(&text).map_err(|error| dir_failure(&error.message()))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if let Some(name) = find_foreign_file(dir).map_err(|error| dir_failure(&error))? {
                return Err(Failure::new(
                    Exit::Incompatible,
                    format!(
                        "{} contains {name:?} and is not a `trellis local` cluster: pass a new or empty directory \
                         to --data-dir",
                        dir.display()
                    ),
                ));
            }
            // Check the ports first. Once the topology is stored, a later start cannot choose
            // others.
            check_ports_free(args)?;
            let text = toml::to_string(&requested).map_err(|error| dir_failure(&error))?;
            fs::create_dir_all(dir).map_err(|error| dir_failure(&error))?;
            return fs::write(&path, text).map_err(|error| dir_failure(&error));
        }
        Err(error) => return Err(dir_failure(&error)),
    };
    let mismatch = |flag: &str, requested: u16, stored: u16| {
        let dir = dir.display();
        Failure::new(
            Exit::Config,
            format!(
                "configuration: {flag} is {requested}, but the cluster in {dir} was created with {stored}; use that \
                 value, or another --data-dir"
            ),
        )
    };
    if requested.base_port != stored.base_port {
        return Err(mismatch(
            "--base-port",
            requested.base_port,
            stored.base_port,
        ));
    }
    if requested.nodes != stored.nodes {
        return Err(mismatch("--nodes", requested.nodes, stored.nodes));
    }
    if requested.groups != stored.groups {
        return Err(mismatch("--groups", requested.groups, stored.groups));
    }
    Ok(())
}
