//! Loads the certificates and tokens that protect a node's ports, so that errors in them are
//! reported at startup.

mod inspector;

use std::{path::PathBuf, sync::Arc};

use trellis_http::{AdminPort, ApiPort};
use trellis_rpc::{Network, TcpNetwork, TlsNetwork};
use trellis_service::{AccessControl, AccessFile, ClientAccess, TokenPolicy};
use trellis_tls::{ClientCertificates, HandshakePool, PeerTls, PortMonitor, ServerTls};
use trellis_types::AllowList;

pub(crate) use self::inspector::SecurityInspector;
use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
};

/// The TLS state and access control of a node's ports.
pub(crate) struct PortSecurity {
    /// The transport between nodes, with its allow list and optional TLS.
    pub network: Arc<dyn Network>,
    /// Performs the TLS handshakes of beanstalkd clients. `None` if there is no `tls:` listener.
    pub client_handshakes: Option<HandshakePool>,
    /// The sources of metrics for the ports that use TLS.
    pub tls_monitors: Vec<PortMonitor>,
    pub access_file: Option<AccessFile>,
    pub inspector: Arc<SecurityInspector>,
    /// The access rules of the beanstalkd port, or `None` if `listen_auth` is `none`.
    pub client_access: Option<ClientAccess>,
    pub api_access: AccessControl,
    /// Checks only `listen_allow`, because Adf.QueueServer clients do not support tokens.
    pub adf_access: AccessControl,
    admin_access: AccessControl,
    /// The admin port's TLS state, and whether TLS is required.
    admin_tls: Option<(ServerTls, bool)>,
    /// The HTTP API's TLS state, and whether TLS is required.
    api_tls: Option<(ServerTls, bool)>,
}

impl PortSecurity {
    /// Reads the certificates and the token file. An invalid file yields [`Exit::Config`], with the
    /// name of its setting.
    pub(crate) fn open(settings: &Settings) -> Result<Self, Failure> {
        let config_failure = |key: &'static str| {
            move |error: anyhow::Error| {
                Failure::new(Exit::Config, format!("configuration: {key}: {error:#}"))
            }
        };
        let security = &settings.security;
        let mut tls_monitors = Vec::new();
        let mut peer_tls = None;

        let tcp = TcpNetwork::with_allow_list(security.peer_allow.clone());
        let network: Arc<dyn Network> = match &security.peer_tls {
            None => Arc::new(tcp),
            Some(peers) => {
                let opened = PeerTls::open(peers.dir.clone(), &peers.names);
                let opened = opened.map_err(config_failure("peer_tls_dir"))?;
                tls_monitors.push(opened.monitor().clone());
                peer_tls = Some(opened.clone());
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
            file.clone(),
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
        let inspector = Arc::new(SecurityInspector {
            settings: settings.clone(),
            peer_tls,
            tls_monitors: tls_monitors.clone(),
            access_file: file.clone(),
        });
        Ok(Self {
            network,
            client_handshakes,
            tls_monitors,
            client_access: file
                .clone()
                .and_then(|file| ClientAccess::new(security.listen_policy, file)),
            access_file: file,
            inspector,
            api_access,
            adf_access,
            admin_access,
            admin_tls,
            api_tls,
        })
    }

    /// Describes the rights of beanstalkd clients that the settings do not enforce. This is no
    /// error, because the access file is usually distributed before the settings change.
    pub(crate) fn ineffective_rights(&self, settings: &Settings) -> Vec<String> {
        let Some(file) = &self.access_file else {
            return Vec::new();
        };
        if self.client_access.is_none() {
            if !file.has_clients() {
                return Vec::new();
            }
            let message = "the [[client]] entries have no effect, and every beanstalkd client has \
                all rights: set listen_auth";
            return vec![message.to_owned()];
        }
        let checks_certificates = matches!(
            settings.security.client_tls,
            Some((_, ClientCertificates::Required))
        );
        let mut messages = file.unmatchable_clients(checks_certificates);
        if let Some(api) = &settings.api
            && api.token_policy == TokenPolicy::Nobody
            && !api.address.ip().is_loopback()
        {
            messages.push(format!(
                "listen_auth is set, but anyone who can reach {} can read and change all queues: \
                 set api_auth",
                api.address
            ));
        }
        messages
    }

    /// Adds access control to the admin port, and TLS if it is configured.
    pub(crate) fn secure_admin(&self, admin: AdminPort) -> AdminPort {
        let admin = admin.with_access(self.admin_access.clone());
        match self.admin_tls.clone() {
            Some((tls, required)) => admin.with_tls(tls, required),
            None => admin,
        }
    }

    /// Adds TLS to the port of the HTTP API, if it is configured.
    pub(crate) fn secure_api(&self, api: ApiPort) -> ApiPort {
        match self.api_tls.clone() {
            Some((tls, required)) => api.with_tls(tls, required),
            None => api,
        }
    }
}

#[cfg(test)]
mod tests;
