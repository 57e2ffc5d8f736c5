use std::{
    fs::{self, File},
    io,
    net::TcpListener,
    path::Path,
};

use serde::{Deserialize, Serialize};

use crate::{
    args::LocalArgs,
    exit::{Exit, Failure},
    ports::Ports,
};

/// What cannot be changed of a local cluster once it is formed: its nodes know each other by
/// their ports. Kept beside the nodes' folders.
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

/// The name of something in the folder that no local cluster puts there.
fn find_foreign_file(dir: &Path) -> io::Result<Option<String>> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for item in entries {
        let name = item?.file_name().to_string_lossy().into_owned();
        // Hidden ones come with mount points and home folders, as the nodes' own folders have it.
        let is_expected =
            name.starts_with("node-") || name.starts_with('.') || name == "lost+found";
        if !is_expected {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Looks whether all ports of a new cluster can be had.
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

/// Says that the cluster runs, for as long as it lives; the kernel lets go of it when the process
/// ends, however.
pub(super) struct ClusterLock(#[expect(dead_code, reason = "it is held, not looked at")] File);

/// Writes down the shape of a new cluster, or compares it with that of one that is there; and takes
/// care that nobody else runs it.
///
/// # Errors
///
/// As [`check`]; [`Exit::DataDir`] if the cluster runs already.
pub(super) fn lock(args: &LocalArgs) -> Result<ClusterLock, Failure> {
    check_or_create(args)?;
    let dir = args.data_dir.display();
    let dir_failure = |error: io::Error| {
        Failure::new(
            Exit::DataDir,
            format!("cannot use the data directory {dir}: {error}"),
        )
    };
    let file = File::open(args.data_dir.join(TOPOLOGY_FILE)).map_err(dir_failure)?;
    match rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(ClusterLock(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(Failure::new(
            Exit::DataDir,
            format!(
                "the cluster in {dir} is already running; use it, stop it, or start a second cluster with a \
                 different --data-dir and --base-port"
            ),
        )),
        Err(error) => Err(dir_failure(error.into())),
    }
}

/// Writes down the shape of a new cluster, and compares it with that of one that is there.
///
/// # Errors
///
/// [`Exit::Config`] with one sentence if they differ, [`Exit::DataDir`] if the folder can't be used,
/// [`Exit::Incompatible`] if something else is in it,
/// [`Exit::System`] if a new cluster's ports are in use; then nothing is written.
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
            // What a first start can't have is not to be all that the next one is allowed.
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
