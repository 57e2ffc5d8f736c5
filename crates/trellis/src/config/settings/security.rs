//! Validates the allow lists and TLS settings of a node's ports, and the authentication on the
//! admin and beanstalkd ports.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use trellis_beanstalk::ListenAddress;
use trellis_service::TokenPolicy;
use trellis_tls::{ClientCertificates, TlsMode};
use trellis_types::{AllowList, Network, limits};

use super::checks::quoted;
use crate::config::{Config, ConfigError};

/// The validated security settings. The files that they name have not been read yet.
#[derive(Clone, Debug)]
pub(crate) struct SecuritySettings {
    /// The networks from which beanstalkd and Adf clients may connect.
    pub listen_allow: AllowList,
    /// Which beanstalkd clients are restricted to their rights in the access file.
    pub listen_policy: TokenPolicy,
    /// The networks whose client connections start with a PROXY header. Empty means none.
    pub proxy_protocol_from: AllowList,
    /// The networks from which other nodes may connect.
    pub peer_allow: AllowList,
    /// The networks from which the admin port accepts connections.
    pub admin_allow: AllowList,
    /// Which clients of the admin port need a token.
    pub admin_token_policy: TokenPolicy,
    /// The token file, which the admin port and the HTTP API share.
    pub admin_access: Option<PathBuf>,
    /// `None` if TLS between nodes is off.
    pub peer_tls: Option<PeerTlsSettings>,
    /// The certificate directory of the `tls:` listeners, and whether clients must present a
    /// certificate. `None` if there is no such listener.
    pub client_tls: Option<(PathBuf, ClientCertificates)>,
    /// The certificate directory of the admin port, and whether TLS is required. `None` if TLS is
    /// off.
    pub admin_tls: Option<(PathBuf, bool)>,
    /// The certificate directory of the HTTP API, and whether TLS is required. `None` if TLS is
    /// off.
    pub api_tls: Option<(PathBuf, bool)>,
}

/// The settings of TLS between nodes.
#[derive(Clone, Debug)]
pub(crate) struct PeerTlsSettings {
    /// The directory with the node's certificate and key, and the CAs of its peers.
    pub dir: PathBuf,
    /// A peer's certificate must be valid for one of these names or, if the list is empty, for the
    /// host that was dialed.
    pub names: Vec<String>,
    /// Whether plaintext connections are refused.
    pub required: bool,
}

impl SecuritySettings {
    pub(super) fn restricts_clients(&self) -> bool {
        self.listen_policy != TokenPolicy::Nobody
    }

    /// Refuses an Adf port through which clients could avoid `listen_auth`.
    pub(super) fn check_adf(&self, address: Option<SocketAddr>) -> Result<(), ConfigError> {
        match address {
            Some(address) if self.restricts_clients() && !address.ip().is_loopback() => {
                let expected =
                    "off or a loopback address, because listen_auth does not cover this port";
                Err(ConfigError::new("adf_listen", address, expected))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check(
        config: &Config,
        listen: &[ListenAddress],
        admin_listen: SocketAddr,
    ) -> Result<Self, ConfigError> {
        let admin_token_policy = match config.admin_auth.as_str() {
            "" => TokenPolicy::OtherMachines {
                listener: admin_listen.ip(),
            },
            text => parse_policy("admin_auth", text)?,
        };
        let listen_policy = parse_policy("listen_auth", &config.listen_auth)?;
        let admin_access = non_empty(&config.admin_access);
        if admin_token_policy == TokenPolicy::All && admin_access.is_none() {
            let expected = "a token file (see `trellis token create`), without which all changes would be refused";
            return Err(ConfigError::new("admin_access", "empty", expected));
        }
        if listen_policy != TokenPolicy::Nobody && admin_access.is_none() {
            let expected = "an access file with [[client]] entries, because listen_auth is set";
            return Err(ConfigError::new("admin_access", "empty", expected));
        }
        let peer_tls = match parse_tls_mode("peer_tls", &config.peer_tls)? {
            TlsMode::Off => None,
            mode => Some(PeerTlsSettings {
                dir: required_dir("peer_tls_dir", &config.peer_tls_dir)?,
                names: config.peer_tls_names.clone(),
                required: mode == TlsMode::Required,
            }),
        };
        let client_certificates = match config.tls_clients.as_str() {
            "any" => ClientCertificates::None,
            "certificate" => ClientCertificates::Required,
            other => {
                return Err(ConfigError::new(
                    "tls_clients",
                    quoted(other),
                    "any or certificate",
                ));
            }
        };
        let client_tls = if listen
            .iter()
            .any(|listen| matches!(listen, ListenAddress::Tls(_)))
        {
            Some((
                required_dir("tls_dir", &config.tls_dir)?,
                client_certificates,
            ))
        } else {
            None
        };
        let port_tls =
            |keys: [&str; 2], text: &str, port_dir: &Path| match parse_tls_mode(keys[0], text)? {
                TlsMode::Off => Ok(None),
                mode => {
                    let dir = match non_empty(port_dir) {
                        Some(port_dir) => port_dir,
                        None => required_dir(keys[1], &config.tls_dir)?,
                    };
                    Ok(Some((dir, mode == TlsMode::Required)))
                }
            };
        let keys = ["admin_tls", "admin_tls_dir"];
        let admin_tls = port_tls(keys, &config.admin_tls, &config.admin_tls_dir)?;
        let keys = ["api_tls", "api_tls_dir"];
        let api_tls = port_tls(keys, &config.api_tls, &config.api_tls_dir)?;
        Ok(Self {
            listen_allow: allow_list("listen_allow", &config.listen_allow)?,
            proxy_protocol_from: allow_list("proxy_protocol_from", &config.proxy_protocol_from)?,
            peer_allow: allow_list("peer_allow", &config.peer_allow)?,
            admin_allow: allow_list("admin_allow", &config.admin_allow)?,
            listen_policy,
            admin_token_policy,
            admin_access,
            peer_tls,
            client_tls,
            admin_tls,
            api_tls,
        })
    }
}

fn parse_policy(key: &str, text: &str) -> Result<TokenPolicy, ConfigError> {
    match text {
        "none" => Ok(TokenPolicy::Nobody),
        "remote" => Ok(TokenPolicy::Remote),
        "all" => Ok(TokenPolicy::All),
        other => Err(ConfigError::new(key, quoted(other), "none, remote or all")),
    }
}

fn non_empty(path: &Path) -> Option<PathBuf> {
    (!path.as_os_str().is_empty()).then(|| path.to_owned())
}

fn required_dir(key: &str, path: &Path) -> Result<PathBuf, ConfigError> {
    let expected = "a directory with tls.crt, tls.key and ca.crt";
    non_empty(path).ok_or_else(|| ConfigError::new(key, "empty", expected))
}

fn parse_tls_mode(key: &str, text: &str) -> Result<TlsMode, ConfigError> {
    TlsMode::parse(text).ok_or_else(|| ConfigError::new(key, quoted(text), "off, both or required"))
}

pub(super) fn allow_list(key: &str, networks: &[String]) -> Result<AllowList, ConfigError> {
    if networks.len() > limits::ALLOW_LIST_MAX {
        let found = format!("a list of {}", networks.len());
        let expected = format!("up to {} networks", limits::ALLOW_LIST_MAX);
        return Err(ConfigError::new(key, found, expected));
    }
    let parse = |text: &String| {
        let network = text.parse::<Network>();
        network.map_err(|expected| ConfigError::new(key, quoted(text), expected.to_string()))
    };
    networks.iter().map(parse).collect()
}
