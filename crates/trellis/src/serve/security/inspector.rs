//! Finds certificates and access files that would break the next connection or start (design 19.6).

use trellis_api::assessment::{Warning, WarningKind};
use trellis_node::cluster::Inspector;
use trellis_service::{AccessFile, TokenPolicy};
use trellis_tls::{ClientCertificates, PeerTls, PortMonitor, RenewalStatus};
use trellis_types::manual_link;

use crate::config::settings::Settings;

/// Warnings are part of every report to the leader, and many clients may share one broken issuer.
const CLIENT_WARNINGS_MAX: usize = 10;

/// Inspects the security files that a node has loaded.
pub(crate) struct SecurityInspector {
    pub(super) settings: Settings,
    pub(super) peer_tls: Option<PeerTls>,
    pub(super) tls_monitors: Vec<PortMonitor>,
    pub(super) access_file: Option<AccessFile>,
}

impl SecurityInspector {
    /// Returns the certificates that beanstalkd clients use. Clients without rights are omitted,
    /// because nobody will renew the certificate of a removed team.
    pub(crate) fn client_certificates(&self) -> Vec<RenewalStatus> {
        let has_rights = |client: &str| {
            let file = self.access_file.as_ref();
            file.is_some_and(|file| file.grants_rights_to(|name| name == client))
        };
        self.tls_monitors
            .iter()
            .flat_map(|monitor| monitor.client_renewals().statuses())
            .filter(|status| !status.holder.is_listed || has_rights(&status.holder.name))
            .collect()
    }

    /// Returns why this node's peer certificate would fail a handshake now.
    pub(crate) fn peer_certificate_error(&self) -> Option<String> {
        let (host, _) = self.settings.peer_address.rsplit_once(':')?;
        self.peer_tls.as_ref()?.verify_own_certificate(host).err()
    }

    /// Whether the settings show that a failed handshake would cut this node off. With `peer_tls =
    /// "both"`, connections fall back to plaintext. A peer that requires TLS nonetheless, or has
    /// joined a single node, reports the refusal through its own test connections.
    pub(crate) fn needs_peer_certificate(&self) -> bool {
        let has_peers = self.settings.initial_members.len() > 1 || !self.settings.join.is_empty();
        let peer_tls = self.settings.security.peer_tls.as_ref();
        has_peers && peer_tls.is_some_and(|tls| tls.required)
    }
}

impl Inspector for SecurityInspector {
    fn warnings(&self) -> Vec<Warning> {
        let mut warnings: Vec<Warning> = Vec::new();
        let mut add = |kind: WarningKind, cause: String, next_step: String| {
            let warning = Warning::new(kind, cause, next_step);
            // Several ports can share a directory.
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        };
        if self.needs_peer_certificate()
            && let Some(cause) = self.peer_certificate_error()
        {
            let link = manual_link("docs/operations/security.md#rejected-connections");
            let next_step = format!("replace the certificate in peer_tls_dir ({link})");
            add(WarningKind::CertificateRefused, cause, next_step);
        }
        for cause in self
            .tls_monitors
            .iter()
            .filter_map(PortMonitor::overdue_renewal)
        {
            let link = manual_link("docs/operations/security.md#renew-certificates");
            let next_step = format!("renew it, or remove it if it is an unused CA ({link})");
            add(WarningKind::CertificateRenewalOverdue, cause, next_step);
        }
        let overdue_clients = self.client_certificates().into_iter().filter_map(|status| {
            let expiry = status.overdue_renewal?.replace(char::is_control, "?");
            Some(format!("client {:?}: {expiry}", status.holder.name))
        });
        for cause in overdue_clients.take(CLIENT_WARNINGS_MAX) {
            let link = manual_link("docs/operations/security.md#renew-certificates");
            let next_step = format!("renew it, and reconnect a client that has no proxy ({link})");
            add(WarningKind::CertificateRenewalOverdue, cause, next_step);
        }
        let tls_errors = self
            .tls_monitors
            .iter()
            .filter_map(PortMonitor::reload_error);
        let access_error = self.access_file.as_ref().and_then(AccessFile::reload_error);
        for cause in tls_errors.chain(access_error) {
            let next_step = "correct the file, or the node cannot start again".to_owned();
            add(WarningKind::ReloadFailed, cause, next_step);
        }
        warnings
    }

    fn security_settings(&self) -> Vec<(String, String)> {
        let security = &self.settings.security;
        let peer_tls = match &security.peer_tls {
            None => "off",
            Some(tls) if tls.required => "required",
            Some(_) => "both",
        };
        let hash = self.access_file.as_ref().map(AccessFile::entries_hash);
        let mut values = vec![
            ("listen_auth", policy_name(security.listen_policy)),
            ("admin_auth", policy_name(security.admin_token_policy)),
            ("peer_tls", peer_tls),
            ("access file", hash.as_deref().unwrap_or("none")),
        ];
        // A port that this node does not open admits nobody, so its setting is not compared.
        if let Some(api) = &self.settings.api {
            values.push(("api_auth", policy_name(api.token_policy)));
        }
        match &security.client_tls {
            None => {}
            Some((_, ClientCertificates::None)) => values.push(("tls_clients", "any")),
            Some((_, ClientCertificates::Required)) => values.push(("tls_clients", "certificate")),
        }
        values
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn refresh(&self) {
        for monitor in &self.tls_monitors {
            monitor.refresh();
        }
        if let Some(file) = &self.access_file {
            file.refresh();
        }
    }
}

fn policy_name(policy: TokenPolicy) -> &'static str {
    match policy {
        TokenPolicy::Nobody => "none",
        // Both keep other machines out, so a cluster that has some of each needs no warning.
        TokenPolicy::Remote | TokenPolicy::OtherMachines { .. } => "remote",
        TokenPolicy::All => "all",
    }
}
