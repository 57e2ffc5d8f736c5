//! Server-side TLS for the ports that clients connect to.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::bail;
use rustls::{
    ServerConfig,
    server::{
        NoClientAuth, NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
    sign::SingleCertAndKey,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use trellis_limits::ClientLog;

use crate::{
    HandshakeValidity, PortMonitor, Reloadable,
    certificates::{
        self, crypto_provider, describe,
        lifetime::{Lifetime, unix_now},
    },
    client_verifier::LoggingVerifier,
    metrics::Expiring,
};

/// Whether a port requires its clients to present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Clients are not asked for a certificate.
    #[default]
    None,
    /// Clients must present a certificate that was issued by a CA in `ca.crt`.
    Required,
}

/// Accepts TLS 1.2 and 1.3 connections on one port. Clones share their state.
#[derive(Clone, Debug)]
pub struct ServerTls {
    material: Reloadable<ServerTlsMaterial>,
    monitor: PortMonitor,
    failure_log: Arc<ClientLog>,
}

/// The rustls configuration that was built from the TLS directory, and the earliest expiry of its
/// certificates.
struct ServerTlsMaterial {
    config: Arc<ServerConfig>,
    expires_at: i64,
    lifetimes: Vec<Lifetime>,
}

impl Expiring for ServerTlsMaterial {
    fn expires_at(&self) -> i64 {
        self.expires_at
    }

    fn lifetimes(&self) -> &[Lifetime] {
        &self.lifetimes
    }
}

impl ServerTls {
    /// Loads `tls.crt` and `tls.key` from `dir`, and also `ca.crt` if clients need a certificate.
    /// The files are reloaded when they change. `port` is the label for metrics.
    pub fn open(
        port: &'static str,
        dir: PathBuf,
        clients: ClientCertificates,
    ) -> anyhow::Result<Self> {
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
            failure_log: Arc::new(ClientLog::new(
                "refusing clients whose TLS handshake failed",
            )),
        })
    }

    /// Returns the source of this port's TLS metrics.
    pub fn monitor(&self) -> &PortMonitor {
        &self.monitor
    }

    /// Returns the log in which callers record failed handshakes.
    pub fn failure_log(&self) -> &ClientLog {
        &self.failure_log
    }

    /// Returns the configuration from the latest valid files.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.material.get().config)
    }

    /// Returns the validity of a handshake that starts now.
    pub(crate) fn handshake_validity(&self) -> HandshakeValidity {
        let reloads = self.material.subscribe();
        let material = self.material.get();
        let now = unix_now();
        // A bundle may contain an expired CA, on which the handshake cannot depend.
        let expires_at = material
            .lifetimes
            .iter()
            .map(|lifetime| lifetime.not_after)
            .filter(|end| *end >= now)
            .min()
            .unwrap_or(0);
        HandshakeValidity {
            reloads,
            expires_at,
        }
    }

    /// Performs the server side of the handshake. An error is a message for the log.
    pub async fn accept<S>(&self, stream: S) -> Result<TlsStream<S>, String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let result = TlsAcceptor::from(self.config()).accept(stream).await;
        self.monitor.record_handshake(result.is_ok());
        result.map_err(|error| describe::handshake_error(&error).0)
    }
}

impl ServerTlsMaterial {
    fn parse(dir: &Path, files: &[Vec<u8>]) -> anyhow::Result<Self> {
        let [certificate, key, cas @ ..] = files else {
            bail!("expected two files");
        };
        let pair = certificates::parse_pair(dir, certificate, key)?;
        let mut expires_at = pair.expires_at;
        let mut lifetimes = pair.lifetimes;
        let verifier: Arc<dyn ClientCertVerifier> = match cas.first() {
            None => Arc::new(NoClientAuth),
            Some(file) => {
                let cas = certificates::parse_cas(dir, file)?;
                expires_at = expires_at.min(cas.expires_at);
                lifetimes.extend(cas.lifetimes);
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(cas.roots, crypto_provider());
                verifier.build()?
            }
        };
        let mut config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(LoggingVerifier::new(verifier))
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.key)));
        // Send no session tickets. A client that writes a command and closes would leave them
        // unread, so its kernel would send a TCP reset, which can discard the command.
        config.send_tls13_tickets = 0;
        // rustls does not verify the certificate of a resumed session again, so a TLS 1.2 client
        // could go on connecting after its certificate has expired.
        if !cas.is_empty() {
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }
        Ok(Self {
            config: Arc::new(config),
            expires_at,
            lifetimes,
        })
    }
}

/// Peeks at the client's first byte, and returns whether it starts a TLS handshake. Returns `None`
/// if the client closes without sending anything.
pub async fn starts_with_tls(stream: &TcpStream) -> std::io::Result<Option<bool>> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    Ok((count > 0).then_some(first == [HANDSHAKE_RECORD_TYPE]))
}

/// The first byte of every TLS connection. No beanstalkd command or HTTP request starts with it.
const HANDSHAKE_RECORD_TYPE: u8 = 0x16;
