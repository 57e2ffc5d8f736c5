//! Virtual networks in which tests can drop packets between running processes. Requires root.
//!
//! A [`Network`] is a Linux bridge with a subnet `10.231.x.0/24`. Each *host* is a network
//! namespace that is attached to the bridge through a veth pair, and is identified by the last byte
//! of its first address. The test process stays in the root namespace, and has its own address on
//! the bridge. A [`Filter`] applies iptables rules inside one host, and a [`Shaper`] limits its
//! bandwidth.
//!
//! The names of interfaces and namespaces contain the creator's PID, so a later run can remove
//! those that a killed test left.

mod cluster;
mod filter;
mod shaper;

pub use cluster::NamespaceCluster;
pub use filter::{Filter, Hook};
pub use shaper::Shaper;

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use crate::{process::LaunchConfig, reservation::ResourceLock};

/// The client port of every node. The peer and admin ports are the next two.
const PORT: u16 = 11_300;

/// The port on which nodes listen for their peers.
pub const PEER_PORT: u16 = PORT + 1;

/// The prefix of all interface and namespace names.
const PREFIX: &str = "tr";

/// The last byte of the root namespace's address on the bridge.
const ROOT_HOST: u8 = 254;

/// A bridge without a MAC address of its own takes the lowest of its ports. A new host could then
/// cut the others off from the root namespace until their ARP entries expire.
const BRIDGE_MAC: &str = "02:00:00:00:00:01";

/// A bridge and the hosts that are attached to it. Dropping it removes them all.
#[derive(Debug)]
pub struct Network {
    /// The prefix of this network's interface and namespace names, which distinguishes them from
    /// those of other networks.
    prefix: String,
    /// The third byte of all addresses: the `x` in `10.231.x.0/24`.
    subnet: u8,
    _reservation: ResourceLock,
    hosts: Mutex<Vec<u8>>,
}

impl Network {
    /// Whether this process may create networks, which requires root.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root()
    }

    /// Removes the networks of dead processes, then creates a bridge on an unused subnet.
    pub fn create() -> io::Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        remove_stale_networks();
        let pid = std::process::id();
        let count = COUNT.fetch_add(1, Ordering::Relaxed) % 26;
        let letter = char::from(b'a' + count as u8);
        let (subnet, reservation) = reserve_subnet(pid)?;
        let network = Self {
            // An interface name is limited to 15 bytes.
            prefix: format!("{PREFIX}{pid}{letter}"),
            subnet,
            _reservation: reservation,
            hosts: Mutex::new(Vec::new()),
        };
        let bridge = network.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["link", "set", &bridge, "address", BRIDGE_MAC])?;
        network.add_root_address(ROOT_HOST)?;
        ip(&["link", "set", &bridge, "up"])?;
        Ok(network)
    }

    /// Returns the address in this subnet whose last byte is `host`.
    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 231, self.subnet, host)
    }

    /// Returns the root namespace's address, from which the test's clients connect.
    pub fn root_address(&self) -> Ipv4Addr {
        self.address(ROOT_HOST)
    }

    /// Gives the root namespace an additional address, whose last byte is `host`.
    pub fn add_root_address(&self, host: u8) -> io::Result<()> {
        let address = format!("{}/24", self.address(host));
        ip(&["addr", "add", &address, "dev", &self.bridge()])?;
        Ok(())
    }

    /// Creates the namespace of `host` and attaches it to the bridge.
    pub fn add_host(&self, host: u8) -> io::Result<()> {
        let (namespace, veth) = (self.namespace(host), self.veth(host));
        self.hosts().push(host);
        ip(&["netns", "add", &namespace])?;
        ip(&[
            "link", "add", &veth, "type", "veth", "peer", "name", "eth0", "netns", &namespace,
        ])?;
        ip(&["link", "set", &veth, "master", &self.bridge(), "up"])?;
        self.add_address(host, host)?;
        self.run(host, &["ip", "link", "set", "eth0", "up"])?;
        self.run(host, &["ip", "link", "set", "lo", "up"])?;
        Ok(())
    }

    /// Gives `host` an additional address, whose last byte is `address`.
    pub fn add_address(&self, host: u8, address: u8) -> io::Result<()> {
        let address = format!("{}/24", self.address(address));
        self.run(host, &["ip", "addr", "add", &address, "dev", "eth0"])?;
        Ok(())
    }

    /// Takes an additional address from `host`, and makes all hosts forget where it was.
    pub fn remove_address(&self, host: u8, address: u8) -> io::Result<()> {
        let address = format!("{}/24", self.address(address));
        self.run(host, &["ip", "addr", "del", &address, "dev", "eth0"])?;
        ip(&["neigh", "flush", "dev", &self.bridge()])?;
        for host in self.hosts().iter() {
            self.run(*host, &["ip", "neigh", "flush", "all"])?;
        }
        Ok(())
    }

    /// Switches off the segmentation offload of `host`, so that filters and shapers see its packets
    /// at their real size.
    pub fn send_single_packets(&self, host: u8) -> io::Result<()> {
        self.run(host, &["ip", "link", "set", "eth0", "gso_max_segs", "1"])?;
        Ok(())
    }

    /// Sets the names that resolve inside `host`, by replacing the content of its `/etc/hosts`.
    pub fn set_host_names(&self, host: u8, names: &[(String, Ipv4Addr)]) -> io::Result<()> {
        let dir = self.config_dir(host);
        fs::create_dir_all(&dir)?;
        let lines = names
            .iter()
            .map(|(name, address)| format!("{address} {name}\n"));
        let text: String = lines.collect();
        // Overwrite the file in place. It is bind-mounted into running processes, which would not
        // see a renamed replacement.
        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{text}"))
    }

    /// Returns the configuration of a node that runs inside `host`.
    pub fn launch(&self, host: u8, binary: &Path, name: String, data_dir: PathBuf) -> LaunchConfig {
        let namespace = self.namespace(host);
        LaunchConfig {
            wrapper: ["ip", "netns", "exec", &namespace]
                .map(str::to_owned)
                .into(),
            ..LaunchConfig::at(self.address(host), PORT, binary, name, data_dir)
        }
    }

    /// Returns a command that runs `program` inside `host`. `ip netns exec` replaces itself with
    /// the program, so signals to the child reach it.
    pub fn command(&self, host: u8, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = crate::process::clean_command(Path::new("ip"));
        command.args(["netns", "exec", &self.namespace(host)]);
        command.arg(program).stdin(Stdio::null());
        command
    }

    /// Runs a command inside `host` and returns its standard output. If it fails, the error
    /// includes its standard error.
    pub fn run(&self, host: u8, args: &[&str]) -> io::Result<String> {
        let namespace = self.namespace(host);
        let mut ip_args = vec!["netns", "exec", &namespace];
        ip_args.extend(args);
        ip(&ip_args)
    }

    fn hosts(&self) -> std::sync::MutexGuard<'_, Vec<u8>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bridge(&self) -> String {
        format!("{}b", self.prefix)
    }

    fn namespace(&self, host: u8) -> String {
        format!("{}-{host}", self.prefix)
    }

    fn veth(&self, host: u8) -> String {
        format!("{}v{host}", self.prefix)
    }

    fn config_dir(&self, host: u8) -> PathBuf {
        Path::new("/etc/netns").join(self.namespace(host))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in std::mem::take(&mut *self.hosts()) {
            // The kernel removes a namespace's interfaces asynchronously. Deleting the veth pair
            // first takes effect at once.
            let _ = ip(&["link", "del", &self.veth(host)]);
            let _ = ip(&["netns", "del", &self.namespace(host)]);
            let _ = fs::remove_dir_all(self.config_dir(host));
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

fn ip(args: &[&str]) -> io::Result<String> {
    run_tool("ip", args)
}

/// Runs a program and returns its standard output.
fn run_tool(program: &str, args: &[&str]) -> io::Result<String> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(io::Error::other(format!(
        "{program} {}: {stderr}",
        args.join(" ")
    )))
}

/// Reserves a subnet that no interface of this machine uses.
fn reserve_subnet(pid: u32) -> io::Result<(u8, ResourceLock)> {
    let addresses = ip(&["-o", "-4", "addr", "show"])?;
    for subnet in (0..250).map(|step| ((pid + step) % 250) as u8) {
        if !addresses.contains(&format!("10.231.{subnet}."))
            && let Some(reservation) = ResourceLock::acquire(&format!("subnet/{subnet}"))?
        {
            return Ok((subnet, reservation));
        }
    }
    Err(io::Error::other("all subnets 10.231.x.0 are taken"))
}

/// Removes the interfaces and namespaces whose creating process no longer exists.
fn remove_stale_networks() {
    let is_stale = |name: &str| {
        let pid: String = name
            .strip_prefix(PREFIX)
            .unwrap_or_default()
            .chars()
            .take_while(char::is_ascii_digit)
            .collect();
        // In this module's names, a PID and a letter follow the prefix. Other names belong to other
        // programs and must stay.
        let rest = name.get(PREFIX.len() + pid.len()..).unwrap_or_default();
        let ours = !pid.is_empty() && rest.starts_with(|c: char| c.is_ascii_lowercase());
        ours && !Path::new("/proc").join(&pid).exists()
    };
    let names = |args: &[&str], column: usize| -> Vec<String> {
        let text = ip(args).unwrap_or_default();
        text.lines()
            .filter_map(|line| line.split_whitespace().nth(column))
            .map(|name| name.split(['@', ':']).next().unwrap_or(name).to_owned())
            .filter(|name| is_stale(name))
            .collect()
    };
    for link in names(&["-o", "link", "show"], 1) {
        let _ = ip(&["link", "del", &link]);
    }
    for namespace in names(&["netns", "list"], 0) {
        let _ = ip(&["netns", "del", &namespace]);
        let _ = fs::remove_dir_all(Path::new("/etc/netns").join(namespace));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bridge_keeps_its_mac_address_when_a_port_has_a_lower_one() -> io::Result<()> {
        let network = Network::create()?;
        let path = format!("/sys/class/net/{}/address", network.bridge());
        network.add_host(1)?;
        let before = fs::read_to_string(&path)?;
        network.add_host(2)?;
        ip(&[
            "link",
            "set",
            &network.veth(2),
            "address",
            "00:00:00:00:00:01",
        ])?;
        assert_eq!(fs::read_to_string(&path)?, before);
        Ok(())
    }
}
