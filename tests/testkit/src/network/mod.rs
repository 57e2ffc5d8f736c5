//! Networks for processes: each place is a network namespace with an address of its own, all of
//! them plugged into one bridge of this machine, so that packets can be lost between them while
//! the processes live. Needs root.

mod filter;

pub use filter::{Filter, Hook};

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

use crate::{process::LaunchConfig, reservation::Reservation};

/// Where nodes listen for clients; for each other, and for admins, at the two ports above.
const PORT: u16 = 11_300;

/// Where nodes listen for each other.
pub const PEER_PORT: u16 = PORT + 1;

/// What every name of ours starts with.
const PREFIX: &str = "tr";

/// The last byte of this machine's own address on the bridge.
const ROOT_HOST: u8 = 254;

/// A bridge and the places behind it. All of it is gone when dropped.
#[derive(Debug)]
pub struct Network {
    /// Starts the names of everything that is made, so that two of these do not meet.
    prefix: String,
    /// Third byte of all addresses, 10.231.x.*.
    subnet: u8,
    _reservation: Reservation,
    hosts: Mutex<Vec<u8>>,
}

impl Network {
    /// True if this process may make networks.
    pub fn is_supported() -> bool {
        rustix::process::geteuid().is_root()
    }

    /// Lays the bridge. What processes that were killed left behind is taken away first.
    ///
    /// # Errors
    ///
    /// The kernel can't do it, or all subnets are taken.
    pub fn create() -> io::Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        remove_stale_networks();
        let pid = std::process::id();
        let count = COUNT.fetch_add(1, Ordering::Relaxed) % 26;
        let letter = char::from(b'a' + count as u8);
        let (subnet, reservation) = reserve_subnet(pid)?;
        let network = Self {
            // An interface's name has at most 15 bytes.
            prefix: format!("{PREFIX}{pid}{letter}"),
            subnet,
            _reservation: reservation,
            hosts: Mutex::new(Vec::new()),
        };
        let bridge = network.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        network.add_root_address(ROOT_HOST)?;
        ip(&["link", "set", &bridge, "up"])?;
        Ok(network)
    }

    /// The address of the place `host`, or any other on this network.
    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 231, self.subnet, host)
    }

    /// This machine's own address on the network: where clients come from.
    pub fn root_address(&self) -> Ipv4Addr {
        self.address(ROOT_HOST)
    }

    /// Gives this machine one more address on the network.
    ///
    /// # Errors
    ///
    /// It has it already.
    pub fn add_root_address(&self, host: u8) -> io::Result<()> {
        let address = format!("{}/24", self.address(host));
        ip(&["addr", "add", &address, "dev", &self.bridge()])?;
        Ok(())
    }

    /// Makes a place with the address `host` and plugs it in.
    ///
    /// # Errors
    ///
    /// The kernel can't do it, or the place is there already.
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

    /// Gives the place `host` the address `address` besides those it has.
    ///
    /// # Errors
    ///
    /// It has it already, or there is no such place.
    pub fn add_address(&self, host: u8, address: u8) -> io::Result<()> {
        let address = format!("{}/24", self.address(address));
        self.run(host, &["ip", "addr", "add", &address, "dev", "eth0"])?;
        Ok(())
    }

    /// Makes names known in the place `host`; those from before are forgotten.
    ///
    /// # Errors
    ///
    /// The file can't be written.
    pub fn set_host_names(&self, host: u8, names: &[(String, Ipv4Addr)]) -> io::Result<()> {
        let dir = self.config_dir(host);
        fs::create_dir_all(&dir)?;
        let lines = names
            .iter()
            .map(|(name, address)| format!("{address} {name}\n"));
        let text: String = lines.collect();
        // In place: a running process there sees this very file.
        fs::write(dir.join("hosts"), format!("127.0.0.1 localhost\n{text}"))
    }

    /// A node that is to run in the place `host`.
    pub fn launch(&self, host: u8, binary: &Path, name: String, data_dir: PathBuf) -> LaunchConfig {
        let namespace = self.namespace(host);
        LaunchConfig {
            wrapper: ["ip", "netns", "exec", &namespace]
                .map(str::to_owned)
                .into(),
            ..LaunchConfig::at(self.address(host), PORT, binary, name, data_dir)
        }
    }

    /// A command that will run in the place `host`. Its process is the one that is started, so
    /// signals reach it.
    pub fn command(&self, host: u8, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = crate::process::clean_command(Path::new("ip"));
        command.args(["netns", "exec", &self.namespace(host)]);
        command.arg(program).stdin(Stdio::null());
        command
    }

    /// Runs a command in the place `host` to its end; what it printed.
    ///
    /// # Errors
    ///
    /// It fails; its own words are included.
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
            // The kernel takes a network down after the word is given; the cable, by itself, at once.
            let _ = ip(&["link", "del", &self.veth(host)]);
            let _ = ip(&["netns", "del", &self.namespace(host)]);
            let _ = fs::remove_dir_all(self.config_dir(host));
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

/// Runs `ip`; what it printed.
fn ip(args: &[&str]) -> io::Result<String> {
    let output = Command::new("ip")
        .args(args)
        .stdin(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(io::Error::other(format!("ip {}: {stderr}", args.join(" "))))
}

/// Reserves a subnet that no interface of this machine uses.
fn reserve_subnet(pid: u32) -> io::Result<(u8, Reservation)> {
    let addresses = ip(&["-o", "-4", "addr", "show"])?;
    for subnet in (0..250).map(|step| ((pid + step) % 250) as u8) {
        if !addresses.contains(&format!("10.231.{subnet}."))
            && let Some(reservation) = Reservation::acquire(&format!("subnet/{subnet}"))?
        {
            return Ok((subnet, reservation));
        }
    }
    Err(io::Error::other("all subnets 10.231.x.0 are taken"))
}

/// Takes away what processes that no longer live have left behind.
fn remove_stale_networks() {
    let is_stale = |name: &str| {
        let pid: String = name
            .strip_prefix(PREFIX)
            .unwrap_or_default()
            .chars()
            .take_while(char::is_ascii_digit)
            .collect();
        // Ours go on: pid, a letter. Other programs' names are none of our business.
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
