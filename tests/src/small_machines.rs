use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use crate::Nodes;

/// Where control groups of version 1 that limit memory are.
const CGROUP_V1_MEMORY_ROOT: &str = "/sys/fs/cgroup/memory";
/// And all of version 2.
const CGROUP_V2_ROOT: &str = "/sys/fs/cgroup";

/// Three machines with a disk of so many bytes each, or so much memory, and a node on each. Needs root.
/// All of it is gone when dropped.
pub struct SmallMachines {
    /// The nodes; the folder of each is the whole of its disk.
    pub nodes: Nodes,
    disks: Vec<PathBuf>,
    cgroups: Vec<PathBuf>,
}

impl SmallMachines {
    /// Machines whose disks have so many MiB.
    ///
    /// # Errors
    ///
    /// A disk can't be made.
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

    /// Machines with so many MiB of memory each. The limit is that of the group above the node's own.
    ///
    /// # Errors
    ///
    /// A group can't be made.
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
            // The shell puts itself into the group, and then it is the node.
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

impl Drop for SmallMachines {
    fn drop(&mut self) {
        for node in &mut self.nodes.nodes {
            // It may have ended.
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
