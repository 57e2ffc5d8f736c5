//! Runs servers as child processes. Each handle stops its processes when it is dropped.

mod binary;
mod cluster;
mod copy_dir;
mod fake_clock;
mod freeze;
mod kill_on_drop;
mod node;
mod nodes;
mod port;
mod proxy;
mod server;
mod small_machines;
mod timers;

pub use binary::trellis_binary;
pub use cluster::{Cluster, ClusterBuilder};
use copy_dir::copy_dir;
pub use fake_clock::FakeClock;
use freeze::freeze;
pub use kill_on_drop::KillOnDrop;
pub use node::{LaunchConfig, NodeProcess};
pub use nodes::Nodes;
pub use port::{free_base_port, free_port};
pub use proxy::ProxyProcess;
pub use server::{Server, ServerCommand};
pub use small_machines::ResourceLimitedCluster;
pub use timers::Timers;

/// Returns a command that inherits no `TRELLIS_*` environment variables. The server reads those as
/// settings, but some are meant for the tests.
pub fn clean_command(program: &std::path::Path) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"TRELLIS_") {
            command.env_remove(name);
        }
    }
    command
}

/// Creates a directory that is removed when the returned value is dropped.
pub fn temporary_dir() -> std::io::Result<tempfile::TempDir> {
    tempfile::TempDir::with_prefix("trellis-test-")
}
