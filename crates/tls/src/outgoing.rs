use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt as _;

use crate::provider;

/// For a client of servers on the internet: their certificates come from an authority that this machine trusts (its
/// `/etc/ssl/certs`, or the file that `SSL_CERT_FILE` names).
///
/// # Errors
///
/// The machine trusts nobody.
pub fn outgoing() -> Result<ClientConfig, String> {
    let versions = ClientConfig::builder_with_provider(Arc::clone(&provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let trusting = versions
        .with_platform_verifier()
        .map_err(|error| format!("cannot load the system's trusted certificates: {error}"))?;
    Ok(trusting.with_no_client_auth())
}

/// A configuration that trusts no server, so that a machine without CA certificates can still send plain HTTP.
///
/// # Errors
///
/// The provider supports no safe protocol version.
pub fn outgoing_without_roots() -> Result<ClientConfig, String> {
    let versions = ClientConfig::builder_with_provider(Arc::clone(&provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(versions
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}
