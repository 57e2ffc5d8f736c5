use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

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
    PortState, Watched, describe,
    pair::{self, Authorities, Pair},
    port::Ends,
};

/// TLS between equals: both sides show a certificate, and both look at the other's in the same way. Clones are the same.
#[derive(Clone, Debug)]
pub struct PeerTls {
    set: Watched<Set>,
    names: Arc<[ServerName<'static>]>,
    state: PortState,
}

#[derive(Debug)]
struct Set {
    pair: Pair,
    authorities: Authorities,
}

impl Ends for Set {
    fn ends(&self) -> i64 {
        self.pair.ends.min(self.authorities.ends)
    }
}

/// Why there is no TLS with somebody.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoTls {
    /// In words.
    pub why: String,
    /// The other side seems to know no TLS at all.
    pub is_plain: bool,
}

impl fmt::Display for NoTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl PeerTls {
    /// Takes `tls.crt`, `tls.key` and `ca.crt` out of `folder`, now and whenever they change. With `names` the other side's
    /// certificate must be valid for one of them; without, for the host that was called.
    ///
    /// # Errors
    ///
    /// What is wrong with the files, or which name is none.
    pub fn open(folder: PathBuf, names: &[String]) -> Result<Self, String> {
        let names = names
            .iter()
            .map(|name| host(name))
            .collect::<Result<_, _>>()?;
        let files = [pair::CERTIFICATE, pair::KEY, pair::AUTHORITIES].map(|file| folder.join(file));
        let set = Watched::new("TLS between nodes", files.to_vec(), {
            let folder = folder.clone();
            move |files| Set::read(&folder, files)
        })?;
        let state = PortState::new("peers", &folder, &set);
        Ok(Self { set, names, state })
    }

    /// For metrics.
    pub fn state(&self) -> &PortState {
        &self.state
    }

    /// Greets whoever was called at `host`, a name or an address. Returns when the other side has accepted this one's
    /// certificate: in TLS 1.3 that shows in the first thing it says, so it has to say something unasked.
    ///
    /// # Errors
    ///
    /// Why not.
    pub async fn connect<S>(&self, host: &str, stream: S) -> Result<TlsStream<S>, NoTls>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let called = self::host(host).map_err(|why| NoTls {
            why,
            is_plain: false,
        })?;
        let (verifier, said) = self.verifier();
        let set = self.set.get();
        let config =
            ClientConfig::builder_with_provider(pair::provider()).with_protocol_versions(&[&TLS13]);
        let config = config.map_err(|error| NoTls {
            why: error.to_string(),
            is_plain: false,
        })?;
        let key = SingleCertAndKey::from(Arc::clone(&set.pair.key));
        let mut config = config
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(Arc::new(key));
        config.alpn_protocols = vec![HTTP2.to_vec()];
        // A CA that was taken away must not live on in old sessions.
        config.resumption = Resumption::disabled();
        let greeted = async {
            let mut stream = TlsConnector::from(Arc::new(config))
                .connect(called, stream)
                .await?;
            if stream.fill_buf().await?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(stream)
        };
        self.outcome(greeted.await.map(TlsStream::from), &said)
    }

    /// Answers whoever calls.
    ///
    /// # Errors
    ///
    /// Why not.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, NoTls>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (verifier, said) = self.verifier();
        let set = self.set.get();
        let config =
            ServerConfig::builder_with_provider(pair::provider()).with_protocol_versions(&[&TLS13]);
        let config = config.map_err(|error| NoTls {
            why: error.to_string(),
            is_plain: false,
        })?;
        let key = SingleCertAndKey::from(Arc::clone(&set.pair.key));
        let mut config = config
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(key));
        config.alpn_protocols = vec![HTTP2.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        let answered = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        self.outcome(answered.map(TlsStream::from), &said)
    }

    fn verifier(&self) -> (Arc<Verifier>, Arc<OnceLock<String>>) {
        let refusal = Arc::new(OnceLock::new());
        let verifier = Verifier {
            roots: Arc::clone(&self.set.get().authorities.roots),
            names: Arc::clone(&self.names),
            algorithms: pair::provider().signature_verification_algorithms,
            refusal: Arc::clone(&refusal),
        };
        (Arc::new(verifier), refusal)
    }

    fn outcome<S>(
        &self,
        outcome: io::Result<TlsStream<S>>,
        refusal: &OnceLock<String>,
    ) -> Result<TlsStream<S>, NoTls> {
        self.state.count(outcome.is_ok());
        outcome.map_err(|error| match refusal.get() {
            Some(why) => NoTls {
                why: why.clone(),
                is_plain: false,
            },
            None => {
                let (why, is_plain) = describe::failure(&error);
                NoTls { why, is_plain }
            }
        })
    }
}

const HTTP2: &[u8] = b"h2";

fn host(name: &str) -> Result<ServerName<'static>, String> {
    let bare = name
        .strip_prefix('[')
        .and_then(|name| name.strip_suffix(']'))
        .unwrap_or(name);
    let name = ServerName::try_from(bare.trim_end_matches('.').to_owned());
    name.map_err(|_| format!("{bare:?} is not a valid host name"))
}

impl Set {
    fn read(folder: &Path, files: &[Vec<u8>]) -> Result<Self, String> {
        let [certificate, key, authorities] = files else {
            return Err("expected three files".to_owned());
        };
        let pair = pair::pair(folder, certificate, key)?;
        let authorities = pair::authorities(folder, authorities)?;
        pair::is_vouched_for(&pair, &authorities)
            .map_err(|why| format!("{}: {why}", folder.display()))?;
        Ok(Self { pair, authorities })
    }
}

/// Looks at the other side's certificate. It must be good for a server, whoever called: so that of a worker, which comes
/// from the same CA perhaps, makes no node.
#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    names: Arc<[ServerName<'static>]>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Why this handshake's certificate was refused, for the log; the other side is told less.
    refusal: Arc<OnceLock<String>>,
}

impl Verifier {
    fn verify(
        &self,
        shown: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        called: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let verify = || {
            let parsed = ParsedCertificate::try_from(shown)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                between,
                now,
                self.algorithms.all,
            )?;
            match called {
                Some(called) if self.names.is_empty() => verify_server_name(&parsed, called),
                _ if self.names.is_empty() => Ok(()),
                _ if self
                    .names
                    .iter()
                    .any(|name| verify_server_name(&parsed, name).is_ok()) =>
                {
                    Ok(())
                }
                _ => Err(CertificateError::NotValidForName.into()),
            }
        };
        verify().inspect_err(|error| {
            // Each handshake has its own.
            let _ = self.refusal.set(describe::refusal(shown, error));
        })
    }
}

impl ServerCertVerifier for Verifier {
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

impl ClientCertVerifier for Verifier {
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
