//! Opens the certificates and tokens that protect a node's ports, so that a mistake in them is told at the start.

use std::{path::PathBuf, sync::Arc};

use trellis_http::{AdminPort, ApiPort};
use trellis_rpc::{Network, TcpNetwork, TlsNetwork};
use trellis_service::{AccessControl, AccessFile, TokenPolicy};
use trellis_tls::{ClientCertificates, HandshakePool, PeerTls, PortMonitor, ServerTls};
use trellis_types::AllowList;

use crate::{
    exit::{Exit, Failure},
    settings::Settings,
};

/// What protects each port.
pub(crate) struct PortSecurity {
    /// What carries bytes between nodes.
    pub network: Arc<dyn Network>,
    /// For clients that begin with TLS.
    pub client_handshakes: Option<HandshakePool>,
    /// Of all ports with TLS, for metrics.
    pub tls_monitors: Vec<PortMonitor>,
    /// For the HTTP API.
    pub api_access: AccessControl,
    /// For clients of Adf.QueueServer, which know no tokens.
    pub adf_access: AccessControl,
    admin_access: AccessControl,
    admin_tls: Option<(ServerTls, bool)>,
    api_tls: Option<(ServerTls, bool)>,
}

impl PortSecurity {
    /// Reads all files that the settings name.
    ///
    /// # Errors
    ///
    /// [`Exit::Config`] with what is wrong in which file.
    pub(crate) fn open(settings: &Settings) -> Result<Self, Failure> {
        let config_failure = |key: &'static str| {
            move |reason: String| {
                Failure::new(Exit::Config, format!("configuration: {key}: {reason}"))
            }
        };
        let security = &settings.security;
        let mut tls_monitors = Vec::new();

        let tcp = TcpNetwork::with_allow_list(security.peer_allow.clone());
        let network: Arc<dyn Network> = match &security.peer_tls {
            None => Arc::new(tcp),
            Some(peers) => {
                let opened = PeerTls::open(peers.dir.clone(), &peers.names);
                let opened = opened.map_err(config_failure("peer_tls_dir"))?;
                tls_monitors.push(opened.monitor().clone());
                Arc::new(TlsNetwork::new(tcp, opened, peers.required))
            }
        };
        let client_handshakes = match &security.client_tls {
            None => None,
            Some((dir, certificates)) => {
                let opened = ServerTls::open("clients", dir.clone(), *certificates);
                let opened = opened.map_err(config_failure("tls_dir"))?;
                tls_monitors.push(opened.monitor().clone());
                let handshakes = HandshakePool::new(opened);
                Some(handshakes.map_err(|error| Failure::new(Exit::System, error.to_string()))?)
            }
        };
        let file = security.admin_access.clone().map(AccessFile::open);
        let file = file.transpose().map_err(config_failure("admin_access"))?;
        let token_policy = settings
            .api
            .as_ref()
            .map_or(TokenPolicy::All, |api_access| api_access.token_policy);
        let api_access = AccessControl::new(AllowList::default(), token_policy, file.clone());
        let admin_access = AccessControl::new(
            security.admin_allow.clone(),
            security.admin_token_policy,
            file,
        );
        let mut open = |port, key, dir: &Option<(PathBuf, bool)>| match dir {
            None => Ok::<_, Failure>(None),
            Some((dir, required)) => {
                let opened = ServerTls::open(port, dir.clone(), ClientCertificates::None);
                let opened = opened.map_err(config_failure(key))?;
                tls_monitors.push(opened.monitor().clone());
                Ok(Some((opened, *required)))
            }
        };
        let admin_tls = open("admin", "admin_tls_dir", &security.admin_tls)?;
        let api_tls = open("api", "api_tls_dir", &security.api_tls)?;
        let adf_access =
            AccessControl::new(security.listen_allow.clone(), TokenPolicy::Nobody, None);
        Ok(Self {
            network,
            client_handshakes,
            tls_monitors,
            api_access,
            adf_access,
            admin_access,
            admin_tls,
            api_tls,
        })
    }

    /// Puts itself before the admin port.
    pub(crate) fn secure_admin(&self, admin: AdminPort) -> AdminPort {
        let admin = admin.with_access(self.admin_access.clone());
        match self.admin_tls.clone() {
            Some((tls, required)) => admin.with_tls(tls, required),
            None => admin,
        }
    }

    /// Gives the port of the HTTP API its certificates.
    pub(crate) fn secure_api(&self, api: ApiPort) -> ApiPort {
        match self.api_tls.clone() {
            Some((tls, required)) => api.with_tls(tls, required),
            None => api,
        }
    }
}

/// Says in the log what an operator may not have meant.
pub(super) fn warn_if_admin_is_open(settings: &Settings) {
    if settings.security.admin_token_policy == TokenPolicy::Nobody
        && !settings.admin_listen.ip().is_loopback()
    {
        tracing::warn!(
            "anyone who can reach {} can change this cluster: see admin_auth in docs/secure.md",
            settings.admin_listen
        );
    }
}
