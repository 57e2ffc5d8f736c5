//! Restricts webhooks to public addresses and to the networks in `push_allow`, which prevents
//! server-side request forgery.
//!
//! Host names are checked in the resolver that the connection itself uses, so DNS rebinding cannot
//! substitute another address after the check.

use std::{
    future::Future,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs},
    pin::Pin,
    sync::Arc,
};

use reqwest::{
    Url,
    dns::{Addrs, Name, Resolve, Resolving},
};
use tokio::sync::Semaphore;
use trellis_types::AllowList;

/// The maximum number of concurrent DNS lookups. Each occupies a thread of the pool that also
/// serves disk reads.
const LOOKUPS_MAX: usize = 32;

/// The reason why a webhook URL is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlPolicyError {
    /// The text is not a valid webhook URL.
    #[error("{0}")]
    Malformed(String),
    /// The host resolves to an address that is neither public nor allowed.
    #[error(
        "{host} resolves to {address}, which is not a public address; add its network to push_allow to permit it"
    )]
    NotPublic {
        /// The host as written in the URL.
        host: String,
        /// The address that it resolves to.
        address: IpAddr,
    },
    /// The URL uses `http` outside the allowed networks, which would expose credentials and
    /// messages in transit.
    #[error("http is allowed only for networks in push_allow; use https")]
    PlainHttp,
}

/// Decides which destinations webhooks may be sent to.
#[derive(Clone, Debug, Default)]
pub struct UrlPolicy(Option<AllowList>);

impl UrlPolicy {
    /// Allows public addresses and the given networks.
    pub fn new(allowed: AllowList) -> Self {
        // An empty `AllowList` would allow every address.
        Self(Some(allowed).filter(|allowed| !allowed.is_empty()))
    }

    fn is_allow_listed(&self, address: IpAddr) -> bool {
        let allowed = self.0.as_ref();
        allowed.is_some_and(|networks| networks.allows(address))
    }

    fn allows(&self, address: IpAddr, is_plain_http: bool) -> bool {
        self.is_allow_listed(address) || !is_plain_http && is_public(address)
    }

    /// Parses a URL and applies the checks that need no DNS lookup.
    ///
    /// # Errors
    ///
    /// A [`UrlPolicyError`] if the URL is invalid or not allowed.
    pub fn check(&self, url: &str) -> Result<Url, UrlPolicyError> {
        let parsed = Url::parse(url).map_err(|error| malformed(&error.to_string()))?;
        self.check_parsed(&parsed)?;
        Ok(parsed)
    }

    /// Like [`Self::check`], for a URL that has been parsed.
    pub(super) fn check_parsed(&self, url: &Url) -> Result<(), UrlPolicyError> {
        let is_plain_http = match url.scheme() {
            "https" => false,
            "http" => true,
            _ => return Err(malformed("the URL must start with https://")),
        };
        if !url.username().is_empty() || url.password().is_some() {
            return Err(malformed(
                "the URL must not contain a user name or password; receivers authenticate webhooks by their signature",
            ));
        }
        let host = url.host_str().unwrap_or_default();
        if host.is_empty() {
            return Err(malformed("the URL has no host"));
        }
        match ip_literal(host) {
            Some(address) if !self.allows(address, is_plain_http) => {
                if is_plain_http && is_public(address) {
                    Err(UrlPolicyError::PlainHttp)
                } else {
                    Err(UrlPolicyError::NotPublic {
                        host: host.to_owned(),
                        address,
                    })
                }
            }
            None if is_plain_http && self.0.is_none() => Err(UrlPolicyError::PlainHttp),
            _ => Ok(()),
        }
    }
}

fn malformed(reason: &str) -> UrlPolicyError {
    UrlPolicyError::Malformed(format!("invalid webhook URL: {reason}"))
}

/// Parses a host that is an IP literal. The URL parser has already normalized alternative
/// notations.
fn ip_literal(host: &str) -> Option<IpAddr> {
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    bare.unwrap_or(host).parse().ok()
}

/// Whether an address is globally routable, according to the IANA registries of special-purpose
/// addresses.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    !matches!(
        address.octets(),
        [0 | 10 | 127, ..]
            | [100, 64..=127, ..]
            | [169, 254, ..]
            | [172, 16..=31, ..]
            | [192, 168, ..]
            | [192, 0, 0 | 2, _]
            | [192, 88, 99, _]
            | [198, 18 | 19, ..]
            | [198, 51, 100, _]
            | [203, 0, 113, _]
            | [224..=255, ..]
    )
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let inner = |high: u16, low: u16| {
        let [a, b] = high.to_be_bytes();
        let [c, d] = low.to_be_bytes();
        is_public_v4(Ipv4Addr::new(a, b, c, d))
    };
    match address.segments() {
        // These embed an IPv4 address: IPv4-mapped, NAT64 and 6to4.
        [0, 0, 0, 0, 0, 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
            inner(high, low)
        }
        [0x2002, high, low, ..] => inner(high, low),
        // These are IETF protocol assignments, including Teredo, and documentation ranges.
        [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => false,
        // Global unicast addresses are only allocated from this range.
        [0x2000..=0x3fff, ..] => true,
        _ => false,
    }
}

type Addresses = Pin<Box<dyn Future<Output = io::Result<Vec<IpAddr>>> + Send>>;

/// Resolves a host name to its addresses.
pub(crate) type Lookup = Arc<dyn Fn(String) -> Addresses + Send + Sync>;

/// Returns the resolver of the operating system.
pub(crate) fn system_lookup() -> Lookup {
    let permits = Arc::new(Semaphore::new(LOOKUPS_MAX));
    Arc::new(move |name| {
        let permits = Arc::clone(&permits);
        Box::pin(async move {
            let permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            // The thread owns the permit, because a lookup continues after its request has timed
            // out.
            let lookup = trellis_node::blocking(move || {
                let _permit = permit;
                let found = (name, 0).to_socket_addrs()?;
                Ok(found.map(|address| address.ip()).collect())
            });
            lookup.await
        })
    })
}

/// The DNS resolver for webhook connections. It refuses a name if the policy forbids any of its
/// addresses.
pub(crate) struct PolicyResolver {
    pub(crate) policy: UrlPolicy,
    pub(crate) is_plain_http: bool,
    pub(crate) lookup: Lookup,
}

/// The reason why a host name has no usable address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error(transparent)]
    Lookup(#[from] io::Error),
    #[error(transparent)]
    Refused(#[from] UrlPolicyError),
}

impl PolicyResolver {
    pub(crate) fn resolve_checked(
        &self,
        host: String,
    ) -> impl Future<Output = Result<Vec<IpAddr>, ResolveError>> + Send + 'static {
        let (policy, is_plain_http) = (self.policy.clone(), self.is_plain_http);
        let resolving = (self.lookup)(host.clone());
        async move {
            let found = resolving.await?;
            let forbidden = found
                .iter()
                .find(|address| !policy.allows(**address, is_plain_http));
            match forbidden {
                None => Ok(found),
                Some(address) if is_plain_http && is_public(*address) => {
                    Err(UrlPolicyError::PlainHttp.into())
                }
                Some(address) => Err(UrlPolicyError::NotPublic {
                    host,
                    address: *address,
                }
                .into()),
            }
        }
    }
}

impl Resolve for PolicyResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let resolving = self.resolve_checked(name.as_str().to_owned());
        Box::pin(async move {
            let found = match resolving.await {
                Ok(found) => found,
                // Return the inner error, so that the sender can find it in the chain of sources.
                Err(ResolveError::Refused(refused)) => return Err(refused.into()),
                Err(ResolveError::Lookup(error)) => return Err(error.into()),
            };
            let found = found.into_iter().map(|address| SocketAddr::new(address, 0));
            let found: Addrs = Box::new(found);
            Ok(found)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn only_globally_routable_addresses_are_public() {
        for public in [
            "1.1.1.1",
            "100.128.0.1",
            "172.32.0.1",
            "198.20.0.1",
            "2606:4700::1111",
            "::ffff:8.8.8.8",
            "64:ff9b::808:808",
        ] {
            assert!(is_public(address(public)), "{public}");
        }
        for special in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "169.254.169.254",
            "172.31.255.255",
            "192.168.1.1",
            "198.18.0.1",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::127.0.0.1",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::7f00:1",
            "64:ff9b:1::1",
            "2002:7f00:1::",
            "2001:0:53aa:64c::1",
            "2001:db8::1",
            "fc00::1",
            "fe80::1",
            "fec0::1",
            "ff02::1",
        ] {
            assert!(!is_public(address(special)), "{special}");
        }
    }

    /// A DNS server can return one address for the check and another for the connection.
    #[tokio::test]
    async fn every_dns_lookup_is_checked() {
        let answers = std::sync::Mutex::new(vec![
            vec!["8.8.8.8", "127.0.0.1"],
            vec!["::ffff:10.0.0.1"],
            vec!["127.0.0.1"],
            vec!["8.8.8.8"],
        ]);
        let lookup: Lookup = Arc::new(move |_| {
            let next = answers.lock().expect("the lock is not poisoned").pop();
            let found = next.unwrap_or_default().into_iter().map(address).collect();
            Box::pin(async move { Ok(found) })
        });
        let resolver = PolicyResolver {
            policy: UrlPolicy::default(),
            is_plain_http: false,
            lookup,
        };
        let resolve = || resolver.resolve_checked("hooks.example".to_owned());
        assert!(resolve().await.is_ok(), "the first address is public");
        for forbidden in ["127.0.0.1", "::ffff:10.0.0.1", "127.0.0.1"] {
            let refused = resolve().await.expect_err(forbidden);
            assert!(refused.to_string().contains(forbidden), "{refused}");
        }
    }

    #[test]
    fn urls_are_checked_without_a_dns_lookup() {
        let default_policy = UrlPolicy::default();
        assert!(default_policy.check("https://hooks.example/in?a=b").is_ok());
        for invalid in [
            "",
            "hooks.example",
            "ftp://hooks.example",
            "https://",
            "https://me:secret@hooks.example",
            "http://hooks.example",
            "https://127.0.0.1/",
            "https://2130706433/",
            "https://0x7f.1/",
            "https://0177.0.0.1/",
            "https://[::ffff:7f00:1]/",
            "https://169.254.169.254/latest/",
        ] {
            assert!(default_policy.check(invalid).is_err(), "{invalid}");
        }
        let network = "10.1.0.0/16".parse::<trellis_types::Network>();
        let allowed = UrlPolicy::new(network.into_iter().collect());
        assert!(allowed.check("http://10.1.2.3:8080/").is_ok());
        assert!(
            allowed.check("http://hooks.internal/").is_ok(),
            "a host name is checked when it is resolved"
        );
        assert!(allowed.check("https://10.2.0.1/").is_err());
        assert_eq!(
            allowed.check("http://1.1.1.1/"),
            Err(UrlPolicyError::PlainHttp)
        );
    }
}
