//! TLS client configurations for connections to external servers, such as webhook receivers.

use std::{env, path::Path, sync::Arc};

use rustls::{
    ClientConfig, RootCertStore, client::WebPkiServerVerifier, pki_types::CertificateDer,
};
use rustls_native_certs::{load_certs_from_paths, load_native_certs};

use crate::{certificates::read_certificates, crypto_provider, self_signed::AllowSelfSigned};

/// Returns a configuration that trusts the system's CAs, and those in `SSL_CERT_FILE` and
/// `SSL_CERT_DIR`. A server may also present one of the certificates in that file as its own.
///
/// Fails if there is no CA at all.
pub fn outgoing() -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&crypto_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let trusted = named_certificates().unwrap_or_else(|reason| {
        tracing::warn!(why = reason, "no certificate of SSL_CERT_FILE is trusted");
        Vec::new()
    });
    let inner =
        WebPkiServerVerifier::builder_with_provider(roots(&trusted).into(), crypto_provider())
            .build()
            .map_err(|error| format!("cannot load the system's trusted certificates: {error}"))?;
    let verifier = AllowSelfSigned { inner, trusted };
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Returns the system's CAs, those in `SSL_CERT_DIR`, and `named`.
fn roots(named: &[CertificateDer<'static>]) -> RootCertStore {
    // With one of the variables, `load_native_certs` loads nothing else. Trusting a private CA
    // would then cut off all public servers.
    let sources = match (env::var_os("SSL_CERT_FILE"), env::var_os("SSL_CERT_DIR")) {
        (None, None) => vec![load_native_certs()],
        (_, dirs) => (dirs.iter().flat_map(env::split_paths))
            .chain(openssl_probe::candidate_cert_dirs().map(Path::to_owned))
            .map(|dir| load_certs_from_paths(None, Some(&dir)))
            .collect(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(named.iter().cloned());
    for source in sources {
        for error in source.errors {
            tracing::warn!(%error, "cannot load a trusted CA certificate");
        }
        roots.add_parsable_certificates(source.certs);
    }
    roots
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

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_private_ca_adds_to_those_of_the_system() {
        let private = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/certificates/self-signed.crt"
        );
        // A test cannot safely change its own environment, so it runs again in a new process.
        if env::var_os("SSL_CERT_FILE").is_none_or(|path| path != private) {
            let output = Command::new(env::current_exe().expect("the test binary"))
                .arg("a_private_ca_adds_to_those_of_the_system")
                .env("SSL_CERT_FILE", private)
                .env_remove("SSL_CERT_DIR")
                .output()
                .expect("a process");
            assert!(output.status.success(), "{output:?}");
            return;
        }
        let all = load_certs_from_paths(Some(private.as_ref()), Some("/etc/ssl/certs".as_ref()));
        let mut expected = RootCertStore::empty();
        expected.add_parsable_certificates(all.certs);
        let trusted = roots(&named_certificates().expect("a PEM file")).roots;
        assert!(expected.len() > 1, "install ca-certificates");
        assert!(expected.roots.iter().all(|root| trusted.contains(root)));
    }
}
