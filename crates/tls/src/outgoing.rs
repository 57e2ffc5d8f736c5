use std::{env, fs, path::Path, sync::Arc};

use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::Verifier;

use crate::{certificates::parse_certificates, crypto_provider, self_signed::AllowSelfSigned};

/// For a client of servers on the internet: their certificates come from an authority that this machine trusts (its
/// `/etc/ssl/certs`, or the file that `SSL_CERT_FILE` names).
///
/// # Errors
///
/// The machine trusts nobody.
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

/// A configuration that trusts no server, so that a machine without CA certificates can still send plain HTTP.
///
/// # Errors
///
/// The provider supports no safe protocol version.
pub fn outgoing_without_roots() -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    Ok(builder
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}
