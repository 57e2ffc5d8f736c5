use std::{path::Path, sync::Arc};

use rustls::{
    CertificateError, Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use crate::{describe, normalize_pem};

/// The certificate with those between it and its CA.
pub(crate) const CERTIFICATE: &str = "tls.crt";
/// Its private key.
pub(crate) const KEY: &str = "tls.key";
/// The CAs from which others' certificates come.
pub(crate) const AUTHORITIES: &str = "ca.crt";

/// What ciphers there are; the only place that names the provider.
#[expect(
    deprecated,
    reason = "it lacks key exchange that outlives quantum computers; aws-lc is fifteen times its size"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A certificate with its key.
#[derive(Debug)]
pub(crate) struct Pair {
    pub key: Arc<CertifiedKey>,
    /// When the first of its certificates expires, in seconds since 1970.
    pub ends: i64,
}

/// The CAs that others' certificates may come from.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub roots: Arc<RootCertStore>,
    /// When the first of them expires, in seconds since 1970.
    pub ends: i64,
}

/// A certificate and its key out of two files of `folder`.
pub(crate) fn pair(folder: &Path, certificate: &[u8], key: &[u8]) -> Result<Pair, String> {
    let shown = folder.join(KEY);
    let shown = shown.display();
    let key = normalize_pem(key);
    if key.windows(9).any(|part| part == b"ENCRYPTED") {
        return Err(format!(
            "{shown} is encrypted; the key must not have a passphrase"
        ));
    }
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| match error {
        pem::Error::NoItemsFound => format!("{shown} contains no private key (PEM)"),
        other => format!("{shown} contains no readable private key: {other}"),
    })?;
    let path = folder.join(CERTIFICATE);
    let chain = certificates(&path, certificate)?;
    let signing = ring::sign::any_supported_type(&key).map_err(|_| {
        let mut sizes = chain.iter().filter_map(describe::rsa_bits);
        let cause = match sizes.find(|bits| !(2_048..=4_096).contains(bits)) {
            Some(bits) => format!("is an RSA key of {bits} bits"),
            None => "is damaged or of an unsupported type".to_owned(),
        };
        format!("{shown} {cause}; use RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519")
    })?;
    let is_own = |certificate: &CertificateDer<'static>| {
        let alone = CertifiedKey::new(vec![certificate.clone()], Arc::clone(&signing));
        alone.keys_match().is_ok()
    };
    let own = chain.iter().position(is_own);
    let own = own.ok_or_else(|| {
        // The key of such a certificate cannot be compared.
        if chain.iter().any(describe::is_old_version) {
            return format!(
                "the certificate in {} {}",
                path.display(),
                describe::OLD_VERSION
            );
        }
        format!(
            "{shown} does not belong to the certificate in {}",
            path.display()
        )
    })?;
    let chain = in_order(chain, own);
    let ends = chain
        .iter()
        .filter_map(|der| describe::validity(der))
        .map(|(_, end)| end)
        .min();
    Ok(Pair {
        key: Arc::new(CertifiedKey::new(chain, signing)),
        ends: ends.unwrap_or_default(),
    })
}

/// The CAs in a file of `folder`.
pub(crate) fn authorities(folder: &Path, file: &[u8]) -> Result<Authorities, String> {
    let path = folder.join(AUTHORITIES);
    let mut roots = RootCertStore::empty();
    let mut ends = i64::MAX;
    for certificate in certificates(&path, file)? {
        ends = ends.min(describe::validity(&certificate).map_or(i64::MAX, |(_, end)| end));
        let what = describe::certificate(&certificate);
        roots
            .add(certificate)
            .map_err(|error| format!("{}: {what} is not a valid CA: {error}", path.display()))?;
    }
    Ok(Authorities {
        roots: Arc::new(roots),
        ends,
    })
}

pub(crate) fn certificates(
    path: &Path,
    file: &[u8],
) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&normalize_pem(file)).collect();
    let found = found.map_err(|error| format!("{} is not valid PEM: {error}", path.display()))?;
    if found.is_empty() {
        return Err(format!("{} contains no certificate (PEM)", path.display()));
    }
    Ok(found)
}

/// Number `own` first, behind each certificate its issuer's, and then whatever else there is: not every client looks for
/// them.
fn in_order(mut rest: Vec<CertificateDer<'static>>, own: usize) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![rest.remove(own)];
    while let Some((subject, issuer)) = chain.last().and_then(|last| describe::parties(last)) {
        let is_issuer = |der: &CertificateDer<'_>| {
            describe::parties(der).is_some_and(|(name, _)| name == issuer)
        };
        match rest.iter().position(is_issuer) {
            Some(next) if subject != issuer => chain.push(rest.remove(next)),
            _ => break,
        }
    }
    chain.append(&mut rest);
    chain
}

/// Whether `pair` comes from one of `authorities`, as those who are shown it will see it. An expired one does: that is said
/// elsewhere, and no reason not to start.
pub(crate) fn is_vouched_for(pair: &Pair, authorities: &Authorities) -> Result<(), String> {
    let Some((own, between)) = pair.key.cert.split_first() else {
        return Err("no certificate found".to_owned());
    };
    let algorithms = provider().signature_verification_algorithms;
    let verify = |now| {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &authorities.roots,
            between,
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
            let end = u64::try_from(pair.ends).unwrap_or_default();
            verify(UnixTime::since_unix_epoch(std::time::Duration::from_secs(
                end,
            )))
        }
        verified => verified,
    };
    verified.map_err(|error| describe::refusal(own, &error))
}
