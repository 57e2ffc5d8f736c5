use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ServerConfig,
    server::{NoClientAuth, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::SingleCertAndKey,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::{
    PortMonitor, RateLimitedLog, Reloadable,
    certificates::{self, crypto_provider},
    describe,
    metrics::Expiring,
};

/// What a port wants to see of its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Nothing.
    #[default]
    None,
    /// A certificate from a CA in `ca.crt`.
    Required,
}

/// TLS for the clients of one port, 1.2 or 1.3. Clones are the same.
#[derive(Clone, Debug)]
pub struct ServerTls {
    material: Reloadable<ServerTlsMaterial>,
    monitor: PortMonitor,
    failure_log: Arc<RateLimitedLog>,
}

struct ServerTlsMaterial {
    config: Arc<ServerConfig>,
    expires_at: i64,
}

impl Expiring for ServerTlsMaterial {
    fn expires_at(&self) -> i64 {
        self.expires_at
    }
}

impl ServerTls {
    /// Takes `tls.crt` and `tls.key` out of `folder`, and `ca.crt` if clients need a certificate; now and whenever they
    /// change. `port` names it in log and metrics.
    ///
    /// # Errors
    ///
    /// What is wrong with the files.
    pub fn open(
        port: &'static str,
        dir: PathBuf,
        clients: ClientCertificates,
    ) -> Result<Self, String> {
        let mut files = vec![
            dir.join(certificates::CERTIFICATE_FILE),
            dir.join(certificates::KEY_FILE),
        ];
        if clients == ClientCertificates::Required {
            files.push(dir.join(certificates::CA_FILE));
        }
        let material = Reloadable::new("TLS", files, {
            let dir = dir.clone();
            move |files| ServerTlsMaterial::parse(&dir, files)
        })?;
        let monitor = PortMonitor::new(port, &dir, &material);
        Ok(Self {
            material,
            monitor,
            failure_log: Arc::new(RateLimitedLog::new(
                "refusing clients whose TLS handshake failed",
            )),
        })
    }

    /// For metrics.
    pub fn monitor(&self) -> &PortMonitor {
        &self.monitor
    }

    /// Says in the log why there is no TLS with somebody.
    pub fn failure_log(&self) -> &RateLimitedLog {
        &self.failure_log
    }

    /// Answers a client's greeting.
    ///
    /// # Errors
    ///
    /// Why there is no TLS with it, in words.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = Arc::clone(&self.material.get().config);
        let result = TlsAcceptor::from(config).accept(stream).await;
        self.monitor.record_handshake(result.is_ok());
        result.map_err(|error| describe::handshake_error(&error).0)
    }
}

impl ServerTlsMaterial {
    fn parse(dir: &Path, files: &[Vec<u8>]) -> Result<Self, String> {
        let [certificate, key, cas @ ..] = files else {
            return Err("expected two files".to_owned());
        };
        let pair = certificates::parse_pair(dir, certificate, key)?;
        let mut expires_at = pair.expires_at;
        let verifier: Arc<dyn ClientCertVerifier> = match cas.first() {
            None => Arc::new(NoClientAuth),
            Some(file) => {
                let cas = certificates::parse_cas(dir, file)?;
                expires_at = expires_at.min(cas.expires_at);
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(cas.roots, crypto_provider());
                verifier.build().map_err(|error| error.to_string())?
            }
        };
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.key)));
        // Sent unasked, so a client that says something and closes has not read them: its kernel would answer with a
        // reset, which overtakes what it said.
        config.send_tls13_tickets = 0;
        Ok(Self {
            config: Arc::new(config),
            expires_at,
        })
    }
}

/// Whether the first thing that a client says is a TLS greeting; `None` if it says nothing and goes. Nothing is taken out
/// of the stream.
///
/// # Errors
///
/// The connection is broken.
pub async fn starts_with_tls(stream: &TcpStream) -> std::io::Result<Option<bool>> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    Ok((count > 0).then_some(first == [HANDSHAKE_RECORD_TYPE]))
}

/// The first byte of each TLS connection: a record with a part of the handshake. No command and no HTTP begins so.
const HANDSHAKE_RECORD_TYPE: u8 = 0x16;
