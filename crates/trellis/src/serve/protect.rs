//! Opens the certificates and tokens that protect a node's ports, so that a mistake in them is told at the start.

use std::{path::PathBuf, sync::Arc};

use trellis_http::{AdminPort, ApiPort};
use trellis_rpc::{Network, Secured, Tcp};
use trellis_service::{AccessControl, AccessFile, TokenPolicy};
use trellis_tls::{ClientCertificates, Handshakes, PeerTls, PortState, ServerTls};
use trellis_types::AllowList;

use crate::{
    exit::{Exit, Failure},
    settings::Settings,
};

/// What protects each port.
pub(crate) struct Guards {
    /// What carries bytes between nodes.
    pub network: Arc<dyn Network>,
    /// For clients that begin with TLS.
    pub clients: Option<Handshakes>,
    /// Of all ports with TLS, for metrics.
    pub tls: Vec<PortState>,
    /// For the HTTP API.
    pub api: AccessControl,
    /// For clients of Adf.QueueServer, which know no tokens.
    pub adf: AccessControl,
    admin: AccessControl,
    admin_tls: Option<(ServerTls, bool)>,
    api_tls: Option<(ServerTls, bool)>,
}

impl Guards {
    /// Reads all files that the settings name.
    ///
    /// # Errors
    ///
    /// [`Exit::Config`] with what is wrong in which file.
    pub(crate) fn open(settings: &Settings) -> Result<Self, Failure> {
        let wrong = |key: &'static str| {
            move |why: String| Failure::new(Exit::Config, format!("configuration: {key}: {why}"))
        };
        let protection = &settings.protection;
        let mut tls = Vec::new();

        let tcp = Tcp::allowing(protection.peer_allow.clone());
        let network: Arc<dyn Network> = match &protection.peer_tls {
            None => Arc::new(tcp),
            Some(peers) => {
                let opened = PeerTls::open(peers.folder.clone(), &peers.names);
                let opened = opened.map_err(wrong("peer_tls_dir"))?;
                tls.push(opened.state().clone());
                Arc::new(Secured::new(tcp, opened, peers.required))
            }
        };
        let clients = match &protection.client_tls {
            None => None,
            Some((folder, certificates)) => {
                let opened = ServerTls::open("clients", folder.clone(), *certificates);
                let opened = opened.map_err(wrong("tls_dir"))?;
                tls.push(opened.state().clone());
                let handshakes = Handshakes::new(opened);
                Some(handshakes.map_err(|error| Failure::new(Exit::System, error.to_string()))?)
            }
        };
        let file = protection.admin_access.clone().map(AccessFile::open);
        let file = file.transpose().map_err(wrong("admin_access"))?;
        let asks = settings
            .api
            .as_ref()
            .map_or(TokenPolicy::All, |api| api.asks);
        let api = AccessControl::new(AllowList::default(), asks, file.clone());
        let admin = AccessControl::new(protection.admin_allow.clone(), protection.admin_asks, file);
        let mut open = |port, key, folder: &Option<(PathBuf, bool)>| match folder {
            None => Ok::<_, Failure>(None),
            Some((folder, required)) => {
                let opened = ServerTls::open(port, folder.clone(), ClientCertificates::None);
                let opened = opened.map_err(wrong(key))?;
                tls.push(opened.state().clone());
                Ok(Some((opened, *required)))
            }
        };
        let admin_tls = open("admin", "admin_tls_dir", &protection.admin_tls)?;
        let api_tls = open("api", "api_tls_dir", &protection.api_tls)?;
        let adf = AccessControl::new(protection.listen_allow.clone(), TokenPolicy::Nobody, None);
        Ok(Self {
            network,
            clients,
            tls,
            api,
            adf,
            admin,
            admin_tls,
            api_tls,
        })
    }

    /// Puts itself before the admin port.
    pub(crate) fn guard(&self, admin: AdminPort) -> AdminPort {
        let admin = admin.guarded(self.admin.clone());
        match self.admin_tls.clone() {
            Some((tls, required)) => admin.secured(tls, required),
            None => admin,
        }
    }

    /// Gives the port of the HTTP API its certificates.
    pub(crate) fn secure(&self, api: ApiPort) -> ApiPort {
        match self.api_tls.clone() {
            Some((tls, required)) => api.secured(tls, required),
            None => api,
        }
    }
}

/// Says in the log what an operator may not have meant.
pub(super) fn warn_of_open_ports(settings: &Settings) {
    if settings.protection.admin_asks == TokenPolicy::Nobody
        && !settings.admin_listen.ip().is_loopback()
    {
        tracing::warn!(
            "anyone who can reach {} can change this cluster: see admin_auth in docs/secure.md",
            settings.admin_listen
        );
    }
}
