//! The `[[client]]` entries of the access file, which identify beanstalkd clients (ADR 0035).

use std::{collections::BTreeSet, fmt, net::IpAddr, num::NonZeroUsize};

use serde::Deserialize;
use trellis_api::permissions::Permissions;
use trellis_types::{AllowList, Network, limits};

/// What a node has verified about a connection. It contains nothing that the client merely claims.
#[derive(Clone, Debug, Default)]
pub struct ClientOrigin {
    /// The client's IP address. `None` for a Unix socket, or if a load balancer has not forwarded
    /// the address.
    pub address: Option<IpAddr>,
    /// The DNS and URI names of the client's certificate, or `None` without a certificate.
    pub certificate_names: Option<Vec<String>>,
    /// Whether the client is on this machine, and not behind a load balancer.
    pub is_local: bool,
}

impl fmt::Display for ClientOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(f, "{address}")?,
            None => f.write_str("no address")?,
        }
        match self.certificate_names.as_deref() {
            Some([name, ..]) => write!(f, ", certificate {name:?}"),
            Some([]) => f.write_str(", a certificate without a DNS or URI name"),
            None => Ok(()),
        }
    }
}

/// What the access file grants to a client. The default is for a client without an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedClient {
    pub name: String,
    pub permissions: Permissions,
    /// The maximum number of connections that the client may have to each node.
    pub connections_max: Option<NonZeroUsize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClientEntry {
    name: String,
    certificate: Option<String>,
    networks: Option<Vec<String>>,
    rights: Vec<String>,
    connections_max: Option<NonZeroUsize>,
}

/// The `[[client]]` entries of the access file, in file order.
#[derive(Debug, Default)]
pub(super) struct ClientList {
    by_certificate: Vec<(String, ListedClient)>,
    by_network: Vec<(AllowList, ListedClient)>,
}

impl ClientList {
    /// Validates the entries and builds the list. An error is worded to be appended to the file's
    /// name.
    pub(super) fn parse(entries: Vec<ClientEntry>) -> Result<Self, String> {
        let (mut list, mut names) = (Self::default(), BTreeSet::new());
        for entry in entries {
            let named = format!(", client {:?}", entry.name);
            if !names.insert(entry.name.clone()) {
                return Err(format!("{named}: another client has the same name"));
            }
            list.add(entry)
                .map_err(|reason| format!("{named}: {reason}"))?;
        }
        Ok(list)
    }

    /// Returns the first entry that matches the client's certificate, or else the first entry that
    /// matches its address.
    pub(super) fn find(&self, origin: &ClientOrigin) -> Option<&ListedClient> {
        let names = origin.certificate_names.as_deref().unwrap_or_default();
        let find_by = |is_match: fn(&str, &str) -> bool| {
            self.by_certificate.iter().find_map(|(listed, client)| {
                names
                    .iter()
                    .any(|name| is_match(listed, name))
                    .then_some(client)
            })
        };
        // A file may have entries that differ only in case, so the exact spelling is tried first.
        let certified =
            find_by(|listed, name| listed == name).or_else(|| find_by(is_same_dns_name));
        certified.or_else(|| {
            let address = origin.address?;
            self.by_network
                .iter()
                .find_map(|(networks, client)| networks.allows(address).then_some(client))
        })
    }

    /// Returns the permissions of each entry.
    pub(super) fn permissions(&self) -> Vec<Permissions> {
        let certified = self.by_certificate.iter().map(|(_, client)| client);
        certified
            .chain(self.by_network.iter().map(|(_, client)| client))
            .map(|client| client.permissions.clone())
            .collect()
    }

    pub(super) fn any(&self, test: impl Fn(&ListedClient) -> bool) -> bool {
        self.by_certificate.iter().any(|(_, client)| test(client))
            || self.by_network.iter().any(|(_, client)| test(client))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_certificate.is_empty() && self.by_network.is_empty()
    }

    /// Describes the entries and networks that [`Self::find`] can never match. They are not
    /// errors, because a file that an earlier release accepted must still start a node.
    pub(super) fn unmatchable(&self, checks_certificates: bool) -> Vec<String> {
        let mut messages = Vec::new();
        if !checks_certificates && !self.by_certificate.is_empty() {
            let message = "the [[client]] entries with a certificate have no effect: they need a \
                tls: listener and tls_clients = \"certificate\"";
            messages.push(message.to_owned());
        }
        for (index, (networks, client)) in self.by_network.iter().enumerate() {
            for (wider, other) in self.by_network.iter().take(index) {
                if let Some(network) = wider.first_covered(networks) {
                    messages.push(format!(
                        "the [[client]] entry {:?} has no effect for {network}: move it before \
                         {:?}, which contains that network",
                        client.name, other.name
                    ));
                    break;
                }
            }
        }
        messages
    }

    fn add(&mut self, entry: ClientEntry) -> Result<(), String> {
        check_name(&entry.name)?;
        let client = ListedClient {
            name: entry.name,
            // An empty list revokes all rights. If it were an error, the reload would fail and the
            // client would keep its old rights.
            permissions: if entry.rights.is_empty() {
                Permissions::default()
            } else {
                Permissions::parse(&entry.rights)?
            },
            connections_max: entry.connections_max,
        };
        match (entry.certificate, entry.networks) {
            (Some(name), None) => {
                self.check_certificate(&name)?;
                self.by_certificate.push((name, client));
            }
            // An entry without networks matches no client. Skip it, because an empty `AllowList`
            // would match every address.
            (None, Some(networks)) if networks.is_empty() => {}
            (None, Some(networks)) => self.by_network.push((parse_networks(&networks)?, client)),
            _ => return Err("set either certificate or networks".to_owned()),
        }
        Ok(())
    }

    fn check_certificate(&self, name: &str) -> Result<(), String> {
        if name.is_empty()
            || !name
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b'*')
        {
            return Err(format!(
                "invalid certificate {name:?}; expected one DNS or URI name, without a wildcard"
            ));
        }
        if self.by_certificate.iter().any(|(other, _)| other == name) {
            return Err("another client has the same certificate".to_owned());
        }
        Ok(())
    }
}

/// DNS names are equal without regard to case. A name with a colon is a URI, in which case matters.
fn is_same_dns_name(listed: &str, name: &str) -> bool {
    !listed.contains(':') && listed.eq_ignore_ascii_case(name)
}

/// Validates a client's name. The name appears in metric labels, and in worker listings in place of
/// a token name.
fn check_name(name: &str) -> Result<(), String> {
    let max = limits::WORKER_TEXT_BYTES_MAX;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=max).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "invalid name; expected 1 to {max} ASCII letters, digits, hyphens, underscores or dots"
    ))
}

fn parse_networks(networks: &[String]) -> Result<AllowList, String> {
    networks
        .iter()
        .map(|text| {
            text.parse::<Network>()
                .map_err(|expected| format!("invalid network {text:?}; expected {expected}"))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(entries: &[(&str, &str)]) -> Result<ClientList, String> {
        let entry = |(name, line): &(&str, &str)| {
            toml::from_str(&format!("name = '{name}'\nrights = []\n{line}")).expect("an entry")
        };
        ClientList::parse(entries.iter().map(entry).collect())
    }

    #[test]
    fn a_certificate_precedes_the_first_matching_network() {
        let list = parse(&[
            ("nobody", "networks = []"),
            ("wide", "networks = ['10.0.0.0/8']"),
            ("narrow", "networks = ['10.2.0.0/16']"),
            ("shop", "certificate = 'shop.test'"),
            ("mail", "certificate = 'spiffe://test/mail'"),
        ])
        .expect("valid entries");
        for (address, certificate, expected) in [
            ("10.2.0.1", "shop.test", Some("shop")),
            ("::ffff:10.2.0.1", "a.shop.test", Some("wide")),
            ("192.0.2.1", "*.test", None),
            ("none", "Shop.TEST", Some("shop")),
            ("none", "spiffe://test/mail", Some("mail")),
            ("none", "spiffe://test/Mail", None),
            ("none", "10.2.0.1", None),
        ] {
            let origin = ClientOrigin {
                address: address.parse().ok(),
                certificate_names: Some(vec![certificate.to_owned()]),
                is_local: false,
            };
            assert_eq!(
                list.find(&origin).map(|client| &*client.name),
                expected,
                "{origin}"
            );
        }
    }

    #[test]
    fn one_shadowed_network_of_several_is_reported() {
        let list = parse(&[
            ("first", "networks = ['10.0.5.1']"),
            ("wide", "networks = ['10.0.5.0/24']"),
            ("late", "networks = ['10.0.6.0/24', '10.0.5.9']"),
        ])
        .expect("valid entries");
        let messages = list.unmatchable(false);
        let expected = r#""late" has no effect for 10.0.5.9/32: move it before "wide""#;
        assert_eq!(messages.len(), 1, "{messages:?}");
        assert!(messages[0].contains(expected), "{messages:?}");
    }

    #[test]
    fn an_ambiguous_or_invalid_entry_is_named() {
        for (name, line, reason) in [
            ("b", "", "either"),
            ("b", "certificate = 'b'\nnetworks = ['::1']", "either"),
            ("b", "certificate = '*.test'", "wildcard"),
            ("b", "certificate = 'a'", "same certificate"),
            ("b", "networks = ['lan']", "invalid network"),
            ("a", "certificate = 'b'", "same name"),
            ("\"", "certificate = 'b'", "invalid name"),
        ] {
            let error = parse(&[("a", "certificate = 'a'"), (name, line)]).expect_err(line);
            assert!(
                error.starts_with(&format!(", client {name:?}")) && error.contains(reason),
                "{error}"
            );
        }
    }

    #[test]
    fn a_certificate_without_names_is_logged() {
        let origin = ClientOrigin {
            address: None,
            certificate_names: Some(Vec::new()),
            is_local: false,
        };
        assert!(origin.to_string().contains("a certificate without"));
    }
}
