//! TLS client configurations for connections to external servers, such as webhook receivers.

use std::{env, fs, path::Path, sync::Arc};

use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::Verifier;

use crate::{certificates::parse_certificates, crypto_provider, self_signed::AllowSelfSigned};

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
    let trusted = env::var_os("SSL_CERT_FILE").and_then(|path| {
        let path = Path::new(&path);
        parse_certificates(path, &fs::read(path).ok()?).ok()
    });
    let verifier = AllowSelfSigned {
        inner,
        trusted: trusted.unwrap_or_default(),
    };
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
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
