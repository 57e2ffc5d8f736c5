//! Clusters whose nodes have small disks (tmpfs) or little memory (cgroups).

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use super::Nodes;

/// The mount point of the memory controller under cgroup v1.
const CGROUP_V1_MEMORY_ROOT: &str = "/sys/fs/cgroup/memory";
/// The mount point of the unified hierarchy under cgroup v2.
const CGROUP_V2_ROOT: &str = "/sys/fs/cgroup";

/// Three nodes, each with a limit on its disk size or its memory. Requires root. Dropping it
/// removes the processes, mounts and cgroups.
pub struct ResourceLimitedCluster {
    /// The nodes. With a disk limit, each data directory is a separate tmpfs mount.
    pub nodes: Nodes,
    disks: Vec<PathBuf>,
    cgroups: Vec<PathBuf>,
}

impl ResourceLimitedCluster {
    /// Starts a cluster whose data directories have these sizes in MiB.
    pub fn with_disks(binary: &Path, mib: [u32; 3]) -> io::Result<Self> {
        let mut machines = Self::prepare(binary);
        for (node, mib) in mib.into_iter().enumerate() {
            let disk = machines.nodes.data_dir(node);
            fs::create_dir(&disk)?;
            let status = Command::new("mount")
                .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "small"])
                .arg(&disk)
                .status()?;
            if !status.success() {
                return Err(io::Error::other(format!("mount: {status}")));
            }
            machines.disks.push(disk);
        }
        machines.nodes.start_all();
        Ok(machines)
    }

    /// Starts a cluster in which each node has `mib` MiB of memory. The limit is set on the parent
    /// of the node's own cgroup.
    pub fn with_memory(binary: &Path, mib: u64) -> io::Result<Self> {
        let mut machines = Self::prepare(binary);
        let (root, limit_file) = if Path::new(CGROUP_V1_MEMORY_ROOT).is_dir() {
            (CGROUP_V1_MEMORY_ROOT, "memory.limit_in_bytes")
        } else {
            fs::write(
                format!("{CGROUP_V2_ROOT}/cgroup.subtree_control"),
                "+memory",
            )?;
            (CGROUP_V2_ROOT, "memory.max")
        };
        for node in 0..3 {
            let machine = format!("{root}/trellis-small-{}-{node}", std::process::id());
            let cgroup = format!("{machine}/node");
            fs::create_dir_all(&cgroup)?;
            machines.cgroups.push(cgroup.clone().into());
            fs::write(format!("{machine}/{limit_file}"), (mib << 20).to_string())?;
            // The shell moves itself into the cgroup and then replaces itself with the node.
            let enter = r#"echo $$ >"$0/cgroup.procs"; exec "$@""#;
            machines.nodes.launch(node).wrapper =
                ["sh", "-c", enter, &cgroup].map(str::to_owned).into();
        }
        machines.nodes.start_all();
        Ok(machines)
    }

    /// The address of the first node's HTTP API.
    #[must_use]
    pub fn api_address(nodes: &Nodes) -> SocketAddr {
        let clients = nodes.address(0);
        (clients.ip(), clients.port() + 3).into()
    }

    fn prepare(binary: &Path) -> Self {
        let mut nodes = Nodes::prepare(3, binary);
        let api = Self::api_address(&nodes).to_string();
        let setting = ("TRELLIS_API_LISTEN".to_owned(), api);
        nodes.launch(0).variables.push(setting);
        Self {
            nodes,
            disks: Vec::new(),
            cgroups: Vec::new(),
        }
    }
}

impl Drop for ResourceLimitedCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes.nodes {
            // The process may have exited already.
            let _ = node.kill();
        }
        for disk in &self.disks {
            let _ = Command::new("umount").arg(disk).status();
        }
        for cgroup in &self.cgroups {
            let _ = fs::remove_dir(cgroup);
            let _ = cgroup.parent().map(fs::remove_dir);
        }
    }
}
