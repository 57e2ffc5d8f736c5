//! Who may reach which port, who may do what there, and where there is TLS.

use std::path::{Path, PathBuf};

use trellis_service::TokenPolicy;
use trellis_tls::{ClientCertificates, Mode};
use trellis_types::{AllowList, Network, limits};

use super::{Listen, checks::quoted};
use crate::config::{Config, Mistake};

/// How the ports are protected.
#[derive(Clone, Debug)]
pub(crate) struct Protection {
    /// Networks from which clients may connect.
    pub listen_allow: AllowList,
    /// Networks whose client connections start with a PROXY header; empty for none.
    pub proxy_protocol_from: AllowList,
    /// Networks from which other nodes may.
    pub peer_allow: AllowList,
    /// Networks from which the admin port may be reached.
    pub admin_allow: AllowList,
    /// Who needs a token there.
    pub admin_asks: TokenPolicy,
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
    pub folder: PathBuf,
    /// For one of these the others' certificates must be valid; for the host that is called if there are none.
    pub names: Vec<String>,
    /// Whether there is anything without.
    pub required: bool,
}

impl Protection {
    pub(super) fn check(config: &Config, listen: &[Listen]) -> Result<Self, Mistake> {
        let admin_asks = match config.admin_auth.as_str() {
            "none" => TokenPolicy::Nobody,
            "remote" => TokenPolicy::Remote,
            "all" => TokenPolicy::All,
            other => {
                return Err(Mistake::new(
                    "admin_auth",
                    quoted(other),
                    "none, remote or all",
                ));
            }
        };
        let admin_access = named(&config.admin_access);
        if admin_asks == TokenPolicy::All && admin_access.is_none() {
            let allowed = "a token file (see `trellis token create`), without which all changes would be refused";
            return Err(Mistake::new("admin_access", "empty", allowed));
        }
        let peer_tls = match mode("peer_tls", &config.peer_tls)? {
            Mode::Off => None,
            mode => Some(PeerTlsSettings {
                folder: folder("peer_tls_dir", &config.peer_tls_dir)?,
                names: config.peer_tls_names.clone(),
                required: mode == Mode::Required,
            }),
        };
        let clients = match config.tls_clients.as_str() {
            "any" => ClientCertificates::None,
            "certificate" => ClientCertificates::Required,
            other => {
                return Err(Mistake::new(
                    "tls_clients",
                    quoted(other),
                    "any or certificate",
                ));
            }
        };
        let client_tls = match listen.iter().any(|listen| matches!(listen, Listen::Tls(_))) {
            true => Some((folder("tls_dir", &config.tls_dir)?, clients)),
            false => None,
        };
        let on_port = |keys: [&str; 2], word: &str, own: &Path| match mode(keys[0], word)? {
            Mode::Off => Ok(None),
            mode => {
                let folder = match named(own) {
                    Some(own) => own,
                    None => folder(keys[1], &config.tls_dir)?,
                };
                Ok(Some((folder, mode == Mode::Required)))
            }
        };
        let keys = ["admin_tls", "admin_tls_dir"];
        let admin_tls = on_port(keys, &config.admin_tls, &config.admin_tls_dir)?;
        let keys = ["api_tls", "api_tls_dir"];
        let api_tls = on_port(keys, &config.api_tls, &config.api_tls_dir)?;
        Ok(Self {
            listen_allow: allow_list("listen_allow", &config.listen_allow)?,
            proxy_protocol_from: allow_list("proxy_protocol_from", &config.proxy_protocol_from)?,
            peer_allow: allow_list("peer_allow", &config.peer_allow)?,
            admin_allow: allow_list("admin_allow", &config.admin_allow)?,
            admin_asks,
            admin_access,
            peer_tls,
            client_tls,
            admin_tls,
            api_tls,
        })
    }
}

fn named(path: &Path) -> Option<PathBuf> {
    (!path.as_os_str().is_empty()).then(|| path.to_owned())
}

fn folder(key: &str, path: &Path) -> Result<PathBuf, Mistake> {
    let allowed = "a directory with tls.crt, tls.key and ca.crt";
    named(path).ok_or_else(|| Mistake::new(key, "empty", allowed))
}

fn mode(key: &str, word: &str) -> Result<Mode, Mistake> {
    Mode::parse(word).ok_or_else(|| Mistake::new(key, quoted(word), "off, both or required"))
}

pub(super) fn allow_list(key: &str, networks: &[String]) -> Result<AllowList, Mistake> {
    if networks.len() > limits::ALLOW_LIST_MAX {
        let found = format!("a list of {}", networks.len());
        let allowed = format!("up to {} networks", limits::ALLOW_LIST_MAX);
        return Err(Mistake::new(key, found, allowed));
    }
    let parse = |text: &String| {
        let network = text.parse::<Network>();
        network.map_err(|allowed| Mistake::new(key, quoted(text), allowed.to_string()))
    };
    networks.iter().map(parse).collect()
}
