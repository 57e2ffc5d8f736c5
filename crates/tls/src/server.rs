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
    PortState, RateLimitedLog, Watched, describe,
    pair::{self, provider},
    port::Ends,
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
    set: Watched<Set>,
    state: PortState,
    failures: Arc<RateLimitedLog>,
}

struct Set {
    config: Arc<ServerConfig>,
    ends: i64,
}

impl Ends for Set {
    fn ends(&self) -> i64 {
        self.ends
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
        folder: PathBuf,
        clients: ClientCertificates,
    ) -> Result<Self, String> {
        let mut files = vec![folder.join(pair::CERTIFICATE), folder.join(pair::KEY)];
        if clients == ClientCertificates::Required {
            files.push(folder.join(pair::AUTHORITIES));
        }
        let set = Watched::new("TLS", files, {
            let folder = folder.clone();
            move |files| Set::read(&folder, files)
        })?;
        let state = PortState::new(port, &folder, &set);
        Ok(Self {
            set,
            state,
            failures: Arc::new(RateLimitedLog::new(
                "refusing clients whose TLS handshake failed",
            )),
        })
    }

    /// For metrics.
    pub fn state(&self) -> &PortState {
        &self.state
    }

    /// Says in the log why there is no TLS with somebody.
    pub fn failures(&self) -> &RateLimitedLog {
        &self.failures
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
        let config = Arc::clone(&self.set.get().config);
        let answered = TlsAcceptor::from(config).accept(stream).await;
        self.state.count(answered.is_ok());
        answered.map_err(|error| describe::failure(&error).0)
    }
}

impl Set {
    fn read(folder: &Path, files: &[Vec<u8>]) -> Result<Self, String> {
        let [certificate, key, authorities @ ..] = files else {
            return Err("expected two files".to_owned());
        };
        let pair = pair::pair(folder, certificate, key)?;
        let mut ends = pair.ends;
        let verifier: Arc<dyn ClientCertVerifier> = match authorities.first() {
            None => Arc::new(NoClientAuth),
            Some(file) => {
                let authorities = pair::authorities(folder, file)?;
                ends = ends.min(authorities.ends);
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(authorities.roots, provider());
                verifier.build().map_err(|error| error.to_string())?
            }
        };
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.key)));
        // Sent unasked, so a client that says something and closes has not read them: its kernel would answer with a
        // reset, which overtakes what it said.
        config.send_tls13_tickets = 0;
        Ok(Self {
            config: Arc::new(config),
            ends,
        })
    }
}

/// Whether the first thing that a client says is a TLS greeting; `None` if it says nothing and goes. Nothing is taken out
/// of the stream.
///
/// # Errors
///
/// The connection is broken.
pub async fn begins_with_tls(stream: &TcpStream) -> std::io::Result<Option<bool>> {
    let mut first = [0];
    let count = stream.peek(&mut first).await?;
    Ok((count > 0).then_some(first == [HANDSHAKE]))
}

/// The first byte of each TLS connection: a record with a part of the handshake. No command and no HTTP begins so.
const HANDSHAKE: u8 = 0x16;
