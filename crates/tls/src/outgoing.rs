//! TLS client configurations for connections to external servers, such as webhook receivers.

use std::{env, path::Path, sync::Arc};

use rustls::{ClientConfig, RootCertStore, pki_types::CertificateDer};
use rustls_platform_verifier::Verifier;

use crate::{certificates::read_certificates, crypto_provider, self_signed::AllowSelfSigned};

/// Returns a configuration that trusts the system's CAs, from `/etc/ssl/certs` or the file that
/// `SSL_CERT_FILE` names. A server may also present one of the certificates in that file as its
/// own.
///
/// Fails if the system's certificates cannot be loaded, for example because it has none.
pub fn outgoing() -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let inner = Verifier::new(crypto_provider())
        .map_err(|error| format!("cannot load the system's trusted certificates: {error}"))?;
    let trusted = named_certificates().unwrap_or_else(|reason| {
        tracing::warn!(
            why = reason,
            "no self-signed certificate of SSL_CERT_FILE is trusted"
        );
        Vec::new()
    });
    let verifier = AllowSelfSigned { inner, trusted };
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Returns the certificates in the file that `SSL_CERT_FILE` names, or none if it is not set.
pub fn named_certificates() -> Result<Vec<CertificateDer<'static>>, String> {
    match env::var_os("SSL_CERT_FILE") {
        Some(path) if !path.is_empty() => read_certificates(Path::new(&path)),
        _ => Ok(Vec::new()),
    }
}

/// Returns a configuration that trusts no server, so that a machine without CA certificates can
/// still send plain HTTP.
pub fn outgoing_without_roots() -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(builder
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}
