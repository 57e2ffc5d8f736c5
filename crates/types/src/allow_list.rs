//! IP allow lists, which restrict the addresses that may connect to a port.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use ipnet::IpNet;

/// The networks from which connections are accepted. An empty list allows every address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList(Vec<Network>);

/// An IP network in CIDR notation, such as `10.0.0.0/8` or `2001:db8::/32`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

/// The text is not a valid [`Network`]. The error's `Display` output describes the expected format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseNetworkError;

impl AllowList {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the list admits every IPv4 or every IPv6 address.
    pub fn is_open(&self) -> bool {
        self.0.is_empty() || self.0.iter().any(|network| network.0.prefix_len() == 0)
    }

    /// Returns whether a client at `address` may connect. An IPv4-mapped IPv6 address, as a
    /// dual-stack socket reports it, is matched as IPv4.
    pub fn allows(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.is_empty() || self.0.iter().any(|network| network.0.contains(&address))
    }

    /// Returns the first network of `other` that lies within a network of this list.
    pub fn first_covered(&self, other: &Self) -> Option<Network> {
        let is_covered = |inner: &Network| self.0.iter().any(|outer| outer.0.contains(&inner.0));
        other.0.iter().copied().find(is_covered)
    }
}

impl FromIterator<Network> for AllowList {
    fn from_iter<I: IntoIterator<Item = Network>>(networks: I) -> Self {
        Self(networks.into_iter().collect())
    }
}

/// `IpNet` has its own parser, but that rejects a single address and accepts IPv4-mapped networks,
/// which never match.
impl FromStr for Network {
    type Err = ParseNetworkError;

    fn from_str(text: &str) -> Result<Self, ParseNetworkError> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| ParseNetworkError)?;
        let width = if address.is_ipv4() { 32 } else { 128 };
        let prefix = match prefix {
            // Parsing a `u8` would also accept a leading `+`.
            Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
                digits.parse().map_err(|_| ParseNetworkError)?
            }
            Some(_) => return Err(ParseNetworkError),
            None => width,
        };
        let is_mapped =
            matches!(address, IpAddr::V6(v6) if Ipv6Addr::to_ipv4_mapped(&v6).is_some());
        if is_mapped {
            return Err(ParseNetworkError);
        }
        IpNet::new(address, prefix)
            .map(Self)
            .map_err(|_| ParseNetworkError)
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for ParseNetworkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a network such as 10.0.0.0/8 or 2001:db8::/32, or an address")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(networks: &[&str], address: &str) -> bool {
        let networks = networks
            .iter()
            .map(|text| text.parse::<Network>().expect("a network"));
        let list: AllowList = networks.collect();
        list.allows(address.parse().expect("an address"))
    }

    #[test]
    fn only_listed_networks_are_allowed() {
        let networks = ["10.1.0.0/16", "192.0.2.7", "2001:db8::/33"];
        for inside in [
            "10.1.255.255",
            "::ffff:10.1.2.3",
            "192.0.2.7",
            "2001:db8:7fff::1",
        ] {
            assert!(allows(&networks, inside), "{inside}");
        }
        for outside in [
            "10.2.0.0",
            "192.0.2.6",
            "2001:db8:8000::1",
            "::1",
            "::ffff:10.2.0.1",
        ] {
            assert!(!allows(&networks, outside), "{outside}");
        }
    }

    #[test]
    fn an_empty_list_allows_all_and_a_zero_prefix_allows_its_family() {
        assert!(allows(&[], "::1") && allows(&[], "192.0.2.1"));
        assert!(allows(&["0.0.0.0/0"], "192.0.2.1") && !allows(&["0.0.0.0/0"], "::1"));
        assert!(allows(&["::/0"], "::1") && !allows(&["::/0"], "192.0.2.1"));
    }

    #[test]
    fn invalid_networks_are_rejected() {
        for text in [
            "",
            "10.0.0.0/33",
            "10.0.0/8",
            "::1/129",
            "10.0.0.0/",
            "10.0.0.0/+8",
            "::ffff:10.0.0.0/104",
            "lan",
        ] {
            assert_eq!(text.parse::<Network>(), Err(ParseNetworkError), "{text}");
        }
    }
}
