//! Accepts a server certificate that is itself a trusted CA, as OpenSSL does.
//!
//! `openssl req -x509` marks a self-signed certificate as a CA, and rustls refuses a CA as a server
//! certificate. Accepting it does not extend trust: the holder of a trusted CA key can already
//! issue a certificate for any name.

use std::sync::Arc;

use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use crate::certificates::describe;

/// A verifier that accepts what `inner` accepts, and also a CA certificate in `trusted` if it is
/// within its validity period and matches the server's name.
#[derive(Debug)]
pub(crate) struct AllowSelfSigned {
    pub inner: Arc<WebPkiServerVerifier>,
    pub trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for AllowSelfSigned {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let result =
            self.inner
                .verify_server_cert(certificate, intermediates, name, ocsp_response, now);
        let is_current = |(not_before, not_after): (i64, i64)| {
            i64::try_from(now.as_secs()).is_ok_and(|now| (not_before..=not_after).contains(&now))
        };
        if result
            .as_ref()
            .is_err_and(|error| format!("{error:?}").contains("CaUsedAsEndEntity"))
            && self
                .trusted
                .iter()
                .any(|trusted| trusted[..] == certificate[..])
            && describe::validity(certificate).is_some_and(is_current)
        {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        result
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::{RootCertStore, pki_types::pem::PemObject as _};

    use super::*;
    use crate::crypto_provider;

    #[test]
    fn the_certificate_must_be_trusted_current_and_for_this_name() {
        let pem = include_bytes!("../tests/certificates/self-signed.crt");
        let certificate = CertificateDer::from_pem_slice(pem).expect("a certificate");
        let (not_before, not_after) = describe::validity(&certificate).expect("a validity period");
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).expect("a CA");
        let inner = WebPkiServerVerifier::builder_with_provider(roots.into(), crypto_provider());
        let inner = inner.build().expect("a verifier");
        let accepts = |is_trusted: bool, name: &'static str, time: i64| {
            let verifier = AllowSelfSigned {
                inner: Arc::clone(&inner),
                trusted: Vec::from_iter(is_trusted.then(|| certificate.clone())),
            };
            let name = ServerName::try_from(name).expect("a name");
            let now = UnixTime::since_unix_epoch(Duration::from_secs(time.unsigned_abs()));
            verifier
                .verify_server_cert(&certificate, &[], &name, &[], now)
                .is_ok()
        };
        assert!(accepts(true, "localhost", not_before));
        assert!(!accepts(false, "localhost", not_before));
        assert!(!accepts(true, "example.com", not_before));
        assert!(!accepts(true, "localhost", not_before - 1));
        assert!(!accepts(true, "localhost", not_after + 1));
    }
}
