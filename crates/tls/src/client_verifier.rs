//! Logs the names of refused client certificates, which the error of a handshake does not contain.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use trellis_limits::ClientLog;

use crate::certificates::describe;

/// Leaves every decision to another verifier.
#[derive(Debug)]
pub(crate) struct LoggingVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    /// All certificates share one rate limit, because anyone can make up a name. A line lists
    /// distinct reasons, so one client's retries do not hide another's.
    log: ClientLog,
}

impl LoggingVerifier {
    pub(crate) fn new(inner: Arc<dyn ClientCertVerifier>) -> Arc<Self> {
        let log = ClientLog::new("refusing client certificates");
        Arc::new(Self { inner, log })
    }

    fn log(&self, der: &CertificateDer<'_>, error: &Error) {
        let reason = match error {
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => format!("{} lacks the usage clientAuth", describe::summary(der)),
            _ => describe::rejection_reason(der, error),
        };
        self.log.record(&reason);
    }
}

impl ClientCertVerifier for LoggingVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.inner
            .verify_client_cert(end_entity, intermediates, now)
            .inspect_err(|error| self.log(end_entity, error))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
