//! Mutual TLS between the nodes of a cluster.
//!
//! Both sides use TLS 1.3 and present a certificate. It must be issued by a CA in `ca.crt` and be
//! valid for server authentication, even on the connecting side, so that a worker's client
//! certificate cannot act as a node. Each handshake uses the most recently loaded files, and
//! sessions are never resumed, so a removed CA is rejected on new connections without a restart.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use anyhow::{Context as _, anyhow, bail};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::SingleCertAndKey,
    version::TLS13,
};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::{
    PortMonitor, Reloadable,
    certificates::{
        self, CertifiedPair, TrustedCas, describe,
        lifetime::{Lifetime, unix_now},
    },
    metrics::Expiring,
};

/// Performs handshakes on both incoming and outgoing connections between nodes. Clones share their
/// state.
#[derive(Clone, Debug)]
pub struct PeerTls {
    material: Reloadable<TlsMaterial>,
    allowed_names: Arc<[ServerName<'static>]>,
    monitor: PortMonitor,
}

/// The parsed contents of the TLS directory.
#[derive(Debug)]
struct TlsMaterial {
    pair: CertifiedPair,
    cas: TrustedCas,
    /// The lifetimes of both `pair` and `cas`.
    lifetimes: Vec<Lifetime>,
}

impl Expiring for TlsMaterial {
    fn expires_at(&self) -> i64 {
        self.pair.expires_at.min(self.cas.expires_at)
    }

    fn lifetimes(&self) -> &[Lifetime] {
        &self.lifetimes
    }
}

/// The reason why a handshake with a peer failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeError {
    /// A message for the log.
    pub reason: String,
    /// Whether the other side appears not to use TLS at all. A peer that exits during the handshake
    /// looks the same.
    pub peer_is_plaintext: bool,
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl PeerTls {
    /// Loads `tls.crt`, `tls.key` and `ca.crt` from `dir`, and reloads them when they change. Fails
    /// if a file or one of the `allowed_names` is invalid.
    ///
    /// If `allowed_names` is not empty, the other side's certificate must be valid for one of them.
    /// Otherwise, the connecting side checks it against the dialed host, and the accepting side
    /// checks no name.
    pub fn open(dir: PathBuf, allowed_names: &[String]) -> anyhow::Result<Self> {
        let allowed_names = allowed_names
            .iter()
            .map(|name| parse_server_name(name))
            .collect::<Result<_, _>>()?;
        let files = [
            certificates::CERTIFICATE_FILE,
            certificates::KEY_FILE,
            certificates::CA_FILE,
        ]
        .map(|file| dir.join(file));
        let material = Reloadable::new("TLS between nodes", files.to_vec(), {
            let dir = dir.clone();
            move |files| TlsMaterial::parse(&dir, files)
        })?;
        let monitor = PortMonitor::new("peers", &dir, &material);
        Ok(Self {
            material,
            allowed_names,
            monitor,
        })
    }

    /// Returns the source of the peer port's TLS metrics.
    pub fn monitor(&self) -> &PortMonitor {
        &self.monitor
    }

    /// Verifies the loaded certificate as a peer with the same CAs and allowed names would, if it
    /// dialed this node at `host` now.
    pub fn verify_own_certificate(&self, host: &str) -> Result<(), String> {
        let name = parse_server_name(host).map_err(|error| format!("{error:#}"))?;
        let material = self.material.get();
        let Some((leaf, intermediates)) = material.pair.key.cert.split_first() else {
            return Err("no certificate found".to_owned());
        };
        let now = unix_now();
        let is_current = material
            .pair
            .lifetimes
            .iter()
            .all(|lifetime| lifetime.contains(now));
        let result = if is_current {
            // Loading has verified the signatures and the key usage. Repeating that for every
            // report would cost an idle node noticeable CPU time.
            ParsedCertificate::try_from(leaf)
                .and_then(|parsed| verify_name(&parsed, &self.allowed_names, Some(&name)))
        } else {
            let (verifier, _) = self.verifier();
            verifier.verify(leaf, intermediates, Some(&name), UnixTime::now())
        };
        result.map_err(|error| describe::rejection_reason(leaf, &error))
    }

    /// Performs the client side of the handshake with the node at `host`, a DNS name or IP address.
    ///
    /// This returns once the other side has accepted this node's certificate. In TLS 1.3, only its
    /// first data shows that, so the server must send first, as it does in HTTP/2.
    pub async fn connect<S>(&self, host: &str, stream: S) -> Result<TlsStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let server_name = self::parse_server_name(host).map_err(|error| HandshakeError {
            reason: format!("{error:#}"),
            peer_is_plaintext: false,
        })?;
        let (verifier, rejection) = self.verifier();
        let material = self.material.get();
        let config = ClientConfig::builder_with_provider(certificates::crypto_provider())
            .with_protocol_versions(&[&TLS13]);
        let config = config.map_err(|error| HandshakeError {
            reason: error.to_string(),
            peer_is_plaintext: false,
        })?;
        let key = SingleCertAndKey::from(Arc::clone(&material.pair.key));
        let mut config = config
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(key));
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        // A resumed session would skip verification, and so outlive the removal of a CA.
        config.resumption = Resumption::disabled();
        let handshake = async {
            let mut stream = TlsConnector::from(Arc::new(config))
                .connect(server_name, stream)
                .await?;
            if stream.fill_buf().await?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(stream)
        };
        self.finish_handshake(handshake.await.map(TlsStream::from), &rejection)
    }

    /// Performs the server side of the handshake with a connecting node.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (verifier, rejection) = self.verifier();
        let material = self.material.get();
        let config = ServerConfig::builder_with_provider(certificates::crypto_provider())
            .with_protocol_versions(&[&TLS13]);
        let config = config.map_err(|error| HandshakeError {
            reason: error.to_string(),
            peer_is_plaintext: false,
        })?;
        let key = SingleCertAndKey::from(Arc::clone(&material.pair.key));
        let mut config = config
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(key));
        config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let result = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        self.finish_handshake(result.map(TlsStream::from), &rejection)
    }

    /// Returns a verifier for one handshake, and the cell in which it stores the reason for a
    /// rejection.
    fn verifier(&self) -> (Arc<PeerVerifier>, Arc<OnceLock<String>>) {
        let rejection = Arc::new(OnceLock::new());
        let verifier = PeerVerifier {
            roots: Arc::clone(&self.material.get().cas.roots),
            allowed_names: Arc::clone(&self.allowed_names),
            algorithms: certificates::crypto_provider().signature_verification_algorithms,
            rejection: Arc::clone(&rejection),
        };
        (Arc::new(verifier), rejection)
    }

    fn finish_handshake<S>(
        &self,
        result: io::Result<TlsStream<S>>,
        rejection: &OnceLock<String>,
    ) -> Result<TlsStream<S>, HandshakeError> {
        self.monitor.record_handshake(result.is_ok());
        result.map_err(|error| match rejection.get() {
            Some(reason) => HandshakeError {
                reason: reason.clone(),
                peer_is_plaintext: false,
            },
            None => {
                let (reason, peer_is_plaintext) = describe::handshake_error(&error);
                HandshakeError {
                    reason,
                    peer_is_plaintext,
                }
            }
        })
    }
}

const ALPN_HTTP2: &[u8] = b"h2";

fn parse_server_name(name: &str) -> anyhow::Result<ServerName<'static>> {
    let bare = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name);
    let name = ServerName::try_from(bare.trim_end_matches('.').to_owned());
    name.map_err(|_| anyhow!("{bare:?} is not a valid host name"))
}

/// Checks a certificate against `allowed_names` or, if there are none, against the dialed name.
fn verify_name(
    certificate: &ParsedCertificate<'_>,
    allowed_names: &[ServerName<'static>],
    dialed_name: Option<&ServerName<'_>>,
) -> Result<(), Error> {
    if allowed_names.is_empty() {
        return dialed_name.map_or(Ok(()), |name| verify_server_name(certificate, name));
    }
    if allowed_names
        .iter()
        .any(|name| verify_server_name(certificate, name).is_ok())
    {
        return Ok(());
    }
    Err(CertificateError::NotValidForName.into())
}

impl TlsMaterial {
    fn parse(dir: &Path, files: &[Vec<u8>]) -> anyhow::Result<Self> {
        let [certificate, key, cas] = files else {
            bail!("expected three files");
        };
        let pair = certificates::parse_pair(dir, certificate, key)?;
        let cas = certificates::parse_cas(dir, cas)?;
        certificates::verify_chain(&pair, &cas).with_context(|| dir.display().to_string())?;
        let lifetimes = [pair.lifetimes.as_slice(), cas.lifetimes.as_slice()].concat();
        Ok(Self {
            pair,
            cas,
            lifetimes,
        })
    }
}

/// Verifies the other node's certificate. It must be valid for server authentication on both sides
/// of a connection, so that a worker's client certificate from the same CA cannot act as a node.
#[derive(Debug)]
struct PeerVerifier {
    roots: Arc<RootCertStore>,
    allowed_names: Arc<[ServerName<'static>]>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The reason why the certificate was rejected, for this node's log. The other side receives
    /// only a TLS alert.
    rejection: Arc<OnceLock<String>>,
}

impl PeerVerifier {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialed_name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let verify = || {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
            verify_name(&parsed, &self.allowed_names, dialed_name)
        };
        verify().inspect_err(|error| {
            // Each handshake has its own verifier, so the cell is still empty.
            let _ = self
                .rejection
                .set(describe::rejection_reason(end_entity, error));
        })
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(end_entity, intermediates, Some(server_name), now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
