//! A limit on the bandwidth between one host of a [`Network`] and its peers.

use std::io;

use super::{Network, PEER_PORT, run_tool};

/// Limits all peer connections of a host together, in each direction. Its clients are not affected.
/// It stays in effect until [`Shaper::remove`] is called or the host is removed.
#[derive(Debug)]
pub struct Shaper {
    host: u8,
}

impl Shaper {
    pub fn install(network: &Network, host: u8, bytes_per_second: u32) -> io::Result<Self> {
        let hosts = network.hosts().clone();
        for host in hosts {
            network.send_single_packets(host)?;
        }
        let shaper = Self { host };
        let filter = "filter add dev DEVICE parent 1: protocol ip u32 match ip";
        // Packets that no filter assigns to the class bypass it. Its queue holds about 50 ms.
        let queue_bytes = bytes_per_second / 20 + 16_384;
        for command in [
            "qdisc add dev DEVICE root handle 1: htb".to_owned(),
            format!("class add dev DEVICE parent 1: classid 1:1 htb rate {bytes_per_second}bps"),
            format!("qdisc add dev DEVICE parent 1:1 bfifo limit {queue_bytes}"),
            format!("{filter} sport {PEER_PORT} 0xffff flowid 1:1"),
            format!("{filter} dport {PEER_PORT} 0xffff flowid 1:1"),
        ] {
            shaper.tc(network, &command)?;
        }
        Ok(shaper)
    }

    /// Returns how often a packet has had to wait so far.
    pub fn delayed_packets(&self, network: &Network) -> io::Result<u64> {
        let listing = self.tc(network, "-s class show dev DEVICE")?;
        let counts = listing.split("overlimits ").skip(1);
        Ok(counts
            .filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok())
            .sum())
    }

    pub fn remove(self, network: &Network) -> io::Result<()> {
        self.tc(network, "qdisc del dev DEVICE root").map(drop)
    }

    /// Runs `tc` for both ends of the host's link, because each can only shape what it sends.
    fn tc(&self, network: &Network, command: &str) -> io::Result<String> {
        let (namespace, veth) = (network.namespace(self.host), network.veth(self.host));
        let inner = format!("-n {namespace} {}", command.replace("DEVICE", "eth0"));
        let outer = command.replace("DEVICE", &veth);
        let run = |command: String| run_tool("tc", &command.split(' ').collect::<Vec<_>>());
        Ok(run(inner)? + &run(outer)?)
    }
}
