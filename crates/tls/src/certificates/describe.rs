//! Reads fields of X.509 certificates, and describes certificates and TLS errors for log messages.

use rustls::{AlertDescription, CertificateError, Error, pki_types::CertificateDer};
use x509_parser::{
    prelude::{ASN1Time, FromDer as _, GeneralName, X509Certificate, X509Name, X509Version},
    public_key::PublicKey,
};

/// A failed handshake's error contains this text if the other side has refused our certificate.
pub const OWN_CERTIFICATE: &str = "this side's certificate";

/// The maximum number of a certificate's names that a log message lists.
const LOGGED_NAMES_MAX: usize = 4;

/// The end of an error message about an old X.509 version. `openssl x509 -req` can issue such a
/// certificate if it is given no extensions.
pub(crate) const OLD_VERSION_HINT: &str =
    "is not X.509 version 3; issue it again with a subjectAltName extension";

/// The end of an error message about a key or signature that the crypto provider cannot verify.
const UNSUPPORTED_ALGORITHM_HINT: &str = "uses an unsupported algorithm; issue it with RSA, Ed25519, \
    or ECDSA on P-256 or P-384 with SHA-256 or SHA-384";

fn is_unsupported_algorithm(error: &CertificateError) -> bool {
    matches!(
        error,
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
    )
}

pub(crate) fn is_old_version(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der)
        .is_ok_and(|(_, certificate)| certificate.version() != X509Version::V3)
}

/// Returns the size of a certificate's key in bits, if it is an RSA key.
pub(crate) fn rsa_bits(der: &CertificateDer<'_>) -> Option<usize> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    match certificate.public_key().parsed().ok()? {
        PublicKey::RSA(key) => Some(key.key_size()),
        _ => None,
    }
}

/// Describes a certificate by its issuer and its alternative names, or its subject if it has none.
pub(crate) fn summary(der: &CertificateDer<'_>) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return "an unreadable certificate".to_owned();
    };
    let names = alternative_names(&certificate);
    let mut subject = match names.len() {
        0 => display_name(certificate.subject()),
        _ => names
            .iter()
            .take(LOGGED_NAMES_MAX)
            .cloned()
            .collect::<Vec<_>>()
            .join(", "),
    };
    if names.len() > LOGGED_NAMES_MAX {
        subject.push_str(", …");
    }
    format!(
        "the certificate for {subject} (issued by {})",
        display_name(certificate.issuer())
    )
}

/// Returns the DNS and URI names of a certificate, which can identify a client. A name is a URI if
/// and only if it contains a colon.
///
/// A name whose form contradicts its type is omitted, because a CA's name constraints apply only to
/// names of one type. A CA that is limited to `DNS:billing.example.com` can still issue
/// `URI:shop.example.com`, which must not pass for that DNS name.
pub(crate) fn client_names(der: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return Vec::new();
    };
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension
        .iter()
        .flat_map(|names| &names.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) if !name.contains(':') => Some((*name).to_owned()),
            GeneralName::URI(name) if name.contains(':') => Some((*name).to_owned()),
            _ => None,
        })
        .collect()
}

fn alternative_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension
        .iter()
        .flat_map(|names| &names.value.general_names);
    let printable = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(v4) => Some(std::net::Ipv4Addr::from(v4).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes)
                .ok()
                .map(|v6| std::net::Ipv6Addr::from(v6).to_string()),
        },
        _ => None,
    });
    printable.collect()
}

fn display_name(name: &X509Name<'_>) -> String {
    match name.to_string() {
        empty if empty.is_empty() => "an empty name".to_owned(),
        name => name,
    }
}

/// Returns the start and end of a certificate's validity period, in Unix seconds.
pub(crate) fn validity(der: &CertificateDer<'_>) -> Option<(i64, i64)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let validity = certificate.validity();
    Some((
        validity.not_before.timestamp(),
        validity.not_after.timestamp(),
    ))
}

/// Returns the raw DER encodings of a certificate's subject and issuer.
pub(crate) fn subject_and_issuer(der: &CertificateDer<'_>) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Some((
        certificate.subject().as_raw().to_vec(),
        certificate.issuer().as_raw().to_vec(),
    ))
}

/// Formats a time in Unix seconds as a date.
pub(crate) fn format_time(seconds: i64) -> String {
    match ASN1Time::from_timestamp(seconds) {
        Ok(time) => time.to_string(),
        Err(_) => format!("{seconds} s after 1970"),
    }
}

/// Explains why the certificate `der` was rejected with `error`.
pub(crate) fn rejection_reason(der: &CertificateDer<'_>, error: &Error) -> String {
    let description = summary(der);
    let (not_before, not_after) = validity(der).unwrap_or_default();
    let Error::InvalidCertificate(cause) = error else {
        return format!("{description} was rejected: {error}");
    };
    match cause {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            format!(
                "{description}, or a certificate in its chain, has expired: it was valid until {}",
                format_time(not_after)
            )
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            format!(
                "{description} is not valid before {}: check this machine's clock",
                format_time(not_before)
            )
        }
        CertificateError::UnknownIssuer => {
            format!("{description} was not issued by a CA in ca.crt")
        }
        CertificateError::BadSignature => {
            format!("{description} is not signed by the CA in ca.crt that has its issuer's name")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!(
                "{description} is a client certificate: its extended key usage lacks server authentication"
            )
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("{description} is not valid for {}", expected.to_str())
        }
        CertificateError::NotValidForName => {
            format!("{description} is not valid for any of the required names")
        }
        _ if is_unsupported_algorithm(cause) => {
            format!("{description} {UNSUPPORTED_ALGORITHM_HINT}")
        }
        other => format!("{description} was rejected: {other}"),
    }
}

/// Explains a failed handshake. The flag is true if the other side appears not to use TLS at all:
/// it sent an invalid message, or the connection failed without a TLS error.
///
/// [`rejection_reason`] gives more detail if this side rejected a certificate.
pub(crate) fn handshake_error(error: &std::io::Error) -> (String, bool) {
    let inner = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(Error::AlertReceived(alert)) => {
            let verb = match alert {
                AlertDescription::UnknownCA => "does not know the CA of",
                AlertDescription::CertificateExpired => "reports the expiry of",
                AlertDescription::CertificateRequired => "requires",
                AlertDescription::ProtocolVersion | AlertDescription::HandshakeFailure => {
                    return (
                        format!(
                            "the other side supports no common TLS version or cipher ({alert:?})"
                        ),
                        false,
                    );
                }
                _ => "refuses",
            };
            (
                format!(
                    "the other side {verb} {OWN_CERTIFICATE} ({alert:?}); see its log for details"
                ),
                false,
            )
        }
        Some(Error::NoCertificatesPresented) => {
            ("the other side presented no certificate".to_owned(), false)
        }
        Some(Error::InvalidMessage(_)) => ("the other side does not use TLS".to_owned(), true),
        Some(Error::InvalidCertificate(cause)) if is_unsupported_algorithm(cause) => (
            format!("the other side's certificate {UNSUPPORTED_ALGORITHM_HINT}"),
            false,
        ),
        Some(other) => (other.to_string(), false),
        None => (
            format!("the other side ended the handshake ({error})"),
            true,
        ),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    #[test]
    fn a_name_does_not_pass_for_one_of_another_type() {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![
            SanType::URI("shop.test".try_into().unwrap()),
            SanType::DnsName("spiffe://test/shop".try_into().unwrap()),
            SanType::DnsName("billing.test".try_into().unwrap()),
            SanType::URI("spiffe://test/billing".try_into().unwrap()),
        ];
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        assert_eq!(
            client_names(certificate.der()),
            ["billing.test", "spiffe://test/billing"]
        );
    }

    #[test]
    fn an_unsupported_signature_is_explained() {
        let error = Error::from(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: vec![6, 8],
            supported_algorithms: Vec::new(),
        });
        let (reason, _) = handshake_error(&std::io::Error::other(error));
        assert!(reason.ends_with(UNSUPPORTED_ALGORITHM_HINT), "{reason}");
    }
}
