//! iptables rules inside one host of a [`Network`].

use std::io;

use super::Network;

/// The built-in iptables chain to which a filter is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Incoming packets.
    Input,
    /// Outgoing packets.
    Output,
}

impl Hook {
    fn name(self) -> &'static str {
        match self {
            Self::Input => "INPUT",
            Self::Output => "OUTPUT",
        }
    }
}

/// A chain of iptables rules in one host. It stays in effect until [`Filter::remove`] is called or
/// the host is removed; dropping this value does not remove it.
#[derive(Debug)]
pub struct Filter {
    host: u8,
    hook: Hook,
    chain: String,
}

impl Filter {
    /// Installs `rules` in `host`. Each rule is a list of iptables arguments: a match and a target.
    /// `name` must be unique among the filters of this host and hook.
    pub fn install(
        network: &Network,
        host: u8,
        hook: Hook,
        name: &str,
        rules: &[Vec<String>],
    ) -> io::Result<Self> {
        let chain = format!("{name}-{}", hook.name());
        let iptables = |args: &[&str]| {
            let mut command_line = vec!["iptables", "-w", "5"];
            command_line.extend(args);
            network.run(host, &command_line)
        };
        iptables(&["-N", &chain])?;
        for rule in rules {
            let mut args = vec!["-A", chain.as_str()];
            args.extend(rule.iter().map(String::as_str));
            iptables(&args)?;
        }
        iptables(&["-I", hook.name(), "-j", &chain])?;
        Ok(Self { host, hook, chain })
    }

    /// Returns the number of packets that the rules have matched so far.
    pub fn matched_packets(&self, network: &Network) -> io::Result<u64> {
        let args = ["iptables", "-w", "5", "-vnxL", &self.chain];
        let listing = network.run(self.host, &args)?;
        // Two heading lines precede the rules, and the first column is the packet count.
        let counts = listing
            .lines()
            .skip(2)
            .filter_map(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        Ok(counts.sum())
    }

    /// Detaches the chain and deletes it with its rules.
    pub fn remove(self, network: &Network) -> io::Result<()> {
        let chain = self.chain.as_str();
        for args in [
            &["-D", self.hook.name(), "-j", chain][..],
            &["-F", chain],
            &["-X", chain],
        ] {
            let mut command_line = vec!["iptables", "-w", "5"];
            command_line.extend(args);
            network.run(self.host, &command_line)?;
        }
        Ok(())
    }
}
