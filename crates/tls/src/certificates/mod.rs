//! Parses and validates the files in a TLS directory: the certificate chain, its private key and
//! the trusted CAs.

pub(crate) mod describe;
pub(crate) mod lifetime;

use std::{path::Path, sync::Arc};

use anyhow::{Context as _, anyhow, bail};
use rustls::{
    CertificateError, Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    crypto::{CryptoProvider, ring},
    pki_types::{
        CertificateDer, PrivateKeyDer, UnixTime,
        pem::{Error as PemError, PemObject as _},
    },
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use self::lifetime::Lifetime;

/// The file with the certificate and any intermediate certificates.
pub(crate) const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with the certificate's private key.
pub(crate) const KEY_FILE: &str = "tls.key";
/// The file with the CAs that are trusted to issue the other side's certificate.
pub(crate) const CA_FILE: &str = "ca.crt";

/// Returns the cryptography provider for all TLS configurations.
#[expect(
    deprecated,
    reason = "it lacks key exchange that outlives quantum computers; aws-lc is fifteen times its size"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A certificate chain with its private key.
#[derive(Debug)]
pub(crate) struct CertifiedPair {
    pub key: Arc<CertifiedKey>,
    pub lifetimes: Vec<Lifetime>,
    /// The earliest expiry of a certificate in the chain, in Unix seconds.
    pub expires_at: i64,
}

/// The CAs that are trusted to issue the other side's certificate.
#[derive(Debug)]
pub(crate) struct TrustedCas {
    pub roots: Arc<RootCertStore>,
    /// Omits a CA whose renewal is also in the file, because tools keep both until one expires.
    pub lifetimes: Vec<Lifetime>,
    /// The earliest expiry of one of the CAs, in Unix seconds.
    pub expires_at: i64,
}

/// Parses the contents of the certificate and key files, and checks that the key matches one of the
/// certificates. `dir` is used only in error messages.
pub(crate) fn parse_pair(
    dir: &Path,
    certificate: &[u8],
    key: &[u8],
) -> anyhow::Result<CertifiedPair> {
    let key_path = dir.join(KEY_FILE);
    let key_path = key_path.display();
    if key.windows(9).any(|part| part == b"ENCRYPTED") {
        bail!("{key_path} is encrypted; the key must not have a passphrase");
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| match error {
        PemError::NoItemsFound => anyhow!("{key_path} contains no private key (PEM)"),
        other => anyhow!(other).context(format!("{key_path} contains no readable private key")),
    })?;
    let path = dir.join(CERTIFICATE_FILE);
    let chain = parse_certificates(&path, certificate)?;
    let signing_key = ring::sign::any_supported_type(&key).map_err(|_| {
        let mut sizes = chain.iter().filter_map(describe::rsa_bits);
        let cause = match sizes.find(|bits| !(2_048..=4_096).contains(bits)) {
            Some(bits) => format!("is an RSA key of {bits} bits"),
            None => "is damaged or of an unsupported type".to_owned(),
        };
        anyhow!("{key_path} {cause}; use RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519")
    })?;
    let matches_key = |certificate: &CertificateDer<'static>| {
        let candidate = CertifiedKey::new(vec![certificate.clone()], Arc::clone(&signing_key));
        candidate.keys_match().is_ok()
    };
    let leaf_index = chain.iter().position(matches_key);
    let leaf_index = leaf_index.with_context(|| {
        // rustls cannot compare the key of a certificate below X.509 version 3. Report that cause
        // instead of a mismatch.
        if chain.iter().any(describe::is_old_version) {
            return format!(
                "the certificate in {} {}",
                path.display(),
                describe::OLD_VERSION_HINT
            );
        }
        format!(
            "{key_path} does not belong to the certificate in {}",
            path.display()
        )
    })?;
    let chain = order_chain(chain, leaf_index);
    let expires_at = chain
        .iter()
        .filter_map(|der| describe::validity(der))
        .map(|(_, not_after)| not_after)
        .min();
    Ok(CertifiedPair {
        lifetimes: Lifetime::of_all(&path, &chain),
        key: Arc::new(CertifiedKey::new(chain, signing_key)),
        expires_at: expires_at.unwrap_or_default(),
    })
}

/// Parses the contents of the CA file. `dir` is used only in error messages.
pub(crate) fn parse_cas(dir: &Path, file: &[u8]) -> anyhow::Result<TrustedCas> {
    let path = dir.join(CA_FILE);
    let mut roots = RootCertStore::empty();
    let mut expires_at = i64::MAX;
    let certificates = parse_certificates(&path, file)?;
    let all = Lifetime::of_all(&path, &certificates);
    let mut lifetimes = all.clone();
    lifetimes.retain(|ca| !all.iter().any(|other| other.renews(ca)));
    for certificate in certificates {
        expires_at = expires_at
            .min(describe::validity(&certificate).map_or(i64::MAX, |(_, not_after)| not_after));
        let description = describe::summary(&certificate);
        roots
            .add(certificate)
            .with_context(|| format!("{}: {description} is not a valid CA", path.display()))?;
    }
    Ok(TrustedCas {
        roots: Arc::new(roots),
        lifetimes,
        expires_at,
    })
}

/// Reads the certificates of a PEM file. An error names the file.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    crate::reload::read_file(path)
        .and_then(|file| parse_certificates(path, &file))
        .map_err(|error| format!("{error:#}"))
}

pub(crate) fn parse_certificates(
    path: &Path,
    file: &[u8],
) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(file).collect();
    let parsed = parsed.with_context(|| format!("{} is not valid PEM", path.display()))?;
    // The parser ignores a marker that is not at the start of a line, and with it a certificate.
    const MARKER: &[u8] = b"-----BEGIN CERTIFICATE-----";
    if file
        .windows(MARKER.len())
        .filter(|part| *part == MARKER)
        .count()
        > parsed.len()
    {
        bail!(
            "{} is not valid PEM: each BEGIN and END marker must be on a line of its own, without indentation",
            path.display()
        );
    }
    if parsed.is_empty() {
        bail!("{} contains no certificate (PEM)", path.display());
    }
    Ok(parsed)
}

/// Orders a chain for the handshake: the certificate at `leaf_index`, then each certificate's
/// issuer, then any others. Some clients cannot handle a chain that is out of order.
fn order_chain(
    mut rest: Vec<CertificateDer<'static>>,
    leaf_index: usize,
) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![rest.remove(leaf_index)];
    while let Some((subject, issuer)) = chain
        .last()
        .and_then(|last| describe::subject_and_issuer(last))
    {
        let is_issuer = |der: &CertificateDer<'_>| {
            describe::subject_and_issuer(der).is_some_and(|(name, _)| name == issuer)
        };
        match rest.iter().position(is_issuer) {
            Some(next) if subject != issuer => chain.push(rest.remove(next)),
            _ => break,
        }
    }
    chain.append(&mut rest);
    chain
}

/// Verifies that `pair` was issued by one of `cas`, as a peer will when it connects.
///
/// A certificate outside its validity period passes, because that must not prevent a start.
/// `PortMonitor` reports an expiry separately.
pub(crate) fn verify_chain(pair: &CertifiedPair, cas: &TrustedCas) -> anyhow::Result<()> {
    let Some((leaf, intermediates)) = pair.key.cert.split_first() else {
        bail!("no certificate found");
    };
    let algorithms = crypto_provider().signature_verification_algorithms;
    let verify = |now| {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &cas.roots,
            intermediates,
            now,
            algorithms.all,
        )
    };
    let verified = match verify(UnixTime::now()) {
        Err(Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => {
            let expires_at = u64::try_from(pair.expires_at).unwrap_or_default();
            verify(UnixTime::since_unix_epoch(std::time::Duration::from_secs(
                expires_at,
            )))
        }
        verified => verified,
    };
    verified.map_err(|error| anyhow!(describe::rejection_reason(leaf, &error)))
}
