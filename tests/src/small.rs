use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use crate::Nodes;

/// Where control groups of version 1 that limit memory are.
const MEMORY_GROUPS: &str = "/sys/fs/cgroup/memory";
/// And all of version 2.
const GROUPS: &str = "/sys/fs/cgroup";

/// Three machines with a disk of so many bytes each, or so much memory, and a node on each. Needs root.
/// All of it is gone when dropped.
pub struct SmallMachines {
    /// The nodes; the folder of each is the whole of its disk.
    pub nodes: Nodes,
    disks: Vec<PathBuf>,
    groups: Vec<PathBuf>,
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
            let made = Command::new("mount")
                .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "small"])
                .arg(&disk)
                .status()?;
            if !made.success() {
                return Err(io::Error::other(format!("mount: {made}")));
            }
            machines.disks.push(disk);
        }
        machines.nodes.run_all();
        Ok(machines)
    }

    /// Machines with so many MiB of memory each. The limit is that of the group above the node's own.
    ///
    /// # Errors
    ///
    /// A group can't be made.
    pub fn with_memory(binary: &Path, mib: u64) -> io::Result<Self> {
        let mut machines = Self::prepare(binary);
        let (top, limit) = if Path::new(MEMORY_GROUPS).is_dir() {
            (MEMORY_GROUPS, "memory.limit_in_bytes")
        } else {
            fs::write(format!("{GROUPS}/cgroup.subtree_control"), "+memory")?;
            (GROUPS, "memory.max")
        };
        for node in 0..3 {
            let machine = format!("{top}/trellis-small-{}-{node}", std::process::id());
            let group = format!("{machine}/node");
            fs::create_dir_all(&group)?;
            machines.groups.push(group.clone().into());
            fs::write(format!("{machine}/{limit}"), (mib << 20).to_string())?;
            // The shell puts itself into the group, and then it is the node.
            let enter = r#"echo $$ >"$0/cgroup.procs"; exec "$@""#;
            machines.nodes.launch(node).starter =
                ["sh", "-c", enter, &group].map(str::to_owned).into();
        }
        machines.nodes.run_all();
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
            groups: Vec::new(),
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
        for group in &self.groups {
            let _ = fs::remove_dir(group);
            let _ = group.parent().map(fs::remove_dir);
        }
    }
}
