//! TLS for the proxy and for command-line clients.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    path::Path,
    sync::Arc,
};

use rustls::{
    CertificateError, ClientConfig, ClientConnection, Error, RootCertStore, StreamOwned,
    pki_types::ServerName, sign::SingleCertAndKey,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::{
    HandshakeValidity, Reloadable,
    certificates::{
        CERTIFICATE_FILE, KEY_FILE, describe, lifetime::unix_now, parse_certificates, parse_pair,
    },
    crypto_provider, outgoing,
};

/// The TLS settings of a long-running client. Its files are reloaded when they change. Clones share
/// them.
#[derive(Clone)]
pub struct ClientTls(Reloadable<ClientMaterial>);

struct ClientMaterial {
    config: Arc<ClientConfig>,
    /// The expiry of the client's certificate in Unix seconds, or the maximum if it has none.
    expires_at: i64,
}

/// This close to the expiry, each handshake reads the files first. Waiting for the periodic reload
/// of a last-minute renewal could cost the sessions their jobs.
const EAGER_RELOAD_SECONDS: u64 = 10;

impl ClientTls {
    /// Trusts the CAs in the file `ca`, or by default those of the system. `certificate_dir`
    /// contains `tls.crt` and `tls.key` for servers that require a client certificate.
    pub fn new(ca: Option<&Path>, certificate_dir: Option<&Path>) -> anyhow::Result<Self> {
        let (ca, dir) = (ca.map(Path::to_owned), certificate_dir.map(Path::to_owned));
        let pair = dir
            .iter()
            .flat_map(|dir| [dir.join(CERTIFICATE_FILE), dir.join(KEY_FILE)]);
        let files = pair.chain(ca.clone()).collect();
        let parse = move |contents: &[Vec<u8>]| {
            let mut config = match ca.as_ref().zip(contents.last()) {
                Some((path, file)) => config_with_ca(path, file)?,
                None => outgoing().map_err(anyhow::Error::msg)?,
            };
            let mut expires_at = i64::MAX;
            if let (Some(dir), [certificate, key, ..]) = (&dir, contents) {
                let pair = parse_pair(dir, certificate, key)?;
                expires_at = pair.expires_at;
                config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair.key));
            }
            Ok(ClientMaterial {
                config: Arc::new(config),
                expires_at,
            })
        };
        Reloadable::new("TLS to the nodes", files, parse).map(Self)
    }

    /// Returns the validity of a handshake that starts now.
    pub fn handshake_validity(&self) -> HandshakeValidity {
        HandshakeValidity {
            reloads: self.0.subscribe(),
            expires_at: self.0.get().expires_at,
        }
    }

    /// Performs the handshake with a server whose certificate must contain `name`.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        name: String,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + use<S>> {
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        if self.0.get().expires_at.abs_diff(unix_now()) <= EAGER_RELOAD_SECONDS {
            self.0.refresh();
        }
        let config = Arc::clone(&self.0.get().config);
        let handshake = TlsConnector::from(config).connect(name, stream).await;
        handshake.map_err(|error| match handshake_failure(&error) {
            Some(reason) => io::Error::new(error.kind(), reason),
            None => error,
        })
    }
}

/// Performs a blocking handshake with `host`. It trusts the CAs in the file `ca`, or by default
/// those of the system.
pub fn connect_blocking(
    mut socket: TcpStream,
    host: &str,
    ca: Option<&Path>,
) -> io::Result<impl Read + Write + use<>> {
    let config = match ca {
        Some(path) => crate::reload::read_file(path).and_then(|file| config_with_ca(path, &file)),
        None => outgoing().map_err(anyhow::Error::msg),
    };
    let config = Arc::new(config.map_err(|error| io::Error::other(format!("{error:#}")))?);
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection
            .complete_io(&mut socket)
            .map_err(|error| handshake_failure(&error).map_or(error, io::Error::other))?;
    }
    Ok(StreamOwned::new(connection, socket))
}

fn config_with_ca(path: &Path, file: &[u8]) -> anyhow::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(parse_certificates(path, file)?);
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns a message with the cause, and a remedy where one is known, if a client's connection
/// failed because of TLS.
pub fn handshake_failure(error: &io::Error) -> Option<String> {
    let reason = match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(reason) => reason,
        Error::InvalidMessage(_) => return Some("this port does not use TLS".to_owned()),
        _ => return Some(describe::handshake_error(error).0),
    };
    let cause = match reason {
        CertificateError::UnknownIssuer => {
            "is not issued by a trusted CA; pass the CA's certificate with --ca"
        }
        CertificateError::BadSignature => {
            "is not signed by the trusted CA of that name; check --ca"
        }
        // rustls reports the next two cases only as opaque errors, so they are recognized by their
        // debug text.
        other if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "is a CA certificate; create a self-signed one with basicConstraints=CA:FALSE"
        }
        other if format!("{other:?}").contains("UnsupportedCertVersion") => {
            describe::OLD_VERSION_HINT
        }
        other => return Some(format!("the server's certificate is not valid: {other}")),
    };
    Some(format!("the server's certificate {cause}"))
}
