//! Who may reach which port, who may do what there, and where there is TLS.

use std::path::{Path, PathBuf};

use trellis_service::TokenPolicy;
use trellis_tls::{ClientCertificates, TlsMode};
use trellis_types::{AllowList, Network, limits};

use super::{Listen, checks::quoted};
use crate::config::{Config, ConfigError};

/// How the ports are protected.
#[derive(Clone, Debug)]
pub(crate) struct SecuritySettings {
    /// Networks from which clients may connect.
    pub listen_allow: AllowList,
    /// Networks whose client connections start with a PROXY header; empty for none.
    pub proxy_protocol_from: AllowList,
    /// Networks from which other nodes may.
    pub peer_allow: AllowList,
    /// Networks from which the admin port may be reached.
    pub admin_allow: AllowList,
    /// Who needs a token there.
    pub admin_token_policy: TokenPolicy,
    /// The file with the tokens.
    pub admin_access: Option<PathBuf>,
    /// TLS between nodes; `None` without.
    pub peer_tls: Option<PeerTlsSettings>,
    /// TLS for clients: the folder with the certificate, and what they have to show.
    pub client_tls: Option<(PathBuf, ClientCertificates)>,
    /// TLS on the admin port: the folder with the certificate, and whether there is anything without.
    pub admin_tls: Option<(PathBuf, bool)>,
    /// The same on the port of the HTTP API.
    pub api_tls: Option<(PathBuf, bool)>,
}

/// TLS between nodes.
#[derive(Clone, Debug)]
pub(crate) struct PeerTlsSettings {
    /// The folder with certificate, key and CAs.
    pub dir: PathBuf,
    /// For one of these the others' certificates must be valid; for the host that is called if there are none.
    pub names: Vec<String>,
    /// Whether there is anything without.
    pub required: bool,
}

impl SecuritySettings {
    pub(super) fn check(config: &Config, listen: &[Listen]) -> Result<Self, ConfigError> {
        let admin_token_policy = match config.admin_auth.as_str() {
            "none" => TokenPolicy::Nobody,
            "remote" => TokenPolicy::Remote,
            "all" => TokenPolicy::All,
            other => {
                return Err(ConfigError::new(
                    "admin_auth",
                    quoted(other),
                    "none, remote or all",
                ));
            }
        };
        let admin_access = non_empty(&config.admin_access);
        if admin_token_policy == TokenPolicy::All && admin_access.is_none() {
            let expected = "a token file (see `trellis token create`), without which all changes would be refused";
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
        let client_tls = match listen.iter().any(|listen| matches!(listen, Listen::Tls(_))) {
            true => Some((
                required_dir("tls_dir", &config.tls_dir)?,
                client_certificates,
            )),
            false => None,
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
            admin_token_policy,
            admin_access,
            peer_tls,
            client_tls,
            admin_tls,
            api_tls,
        })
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
