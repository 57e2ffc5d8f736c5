//! Mutual TLS for connections between nodes.
//!
//! With `peer_tls = "required"`, all connections use TLS. With `"both"`, which allows a rolling
//! migration, the listener accepts TLS and plaintext on the same port, and an outgoing connection
//! falls back to plaintext if the handshake fails, but not if it times out.

use std::{collections::BTreeMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use trellis_limits::ClientLog;
use trellis_tls::{HandshakeError, PeerTls, TlsMode, starts_with_tls};

use crate::{Incoming, Network, PeerStream, TcpNetwork, TlsStatus};

/// The start of the error of a connection whose TLS handshake one side has refused.
pub const TLS_FAILURE: &str = "cannot establish TLS";

/// The timeout for a TLS handshake. It is generous because on busy machines both sides wait for the
/// CPU.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent incoming handshakes. It exceeds the number of connections that
/// the members of a large cluster open to one node.
const HANDSHAKES_MAX: usize = 64;

/// A [`Network`] that adds TLS to TCP. Clones share their state.
#[derive(Clone)]
pub struct TlsNetwork(Arc<Inner>);

struct Inner {
    tcp: TcpNetwork,
    tls: PeerTls,
    /// Whether plaintext connections are forbidden.
    required: bool,
    /// See [`TlsStatus::fallback_reasons`].
    fallback_reasons: Mutex<BTreeMap<String, String>>,
    outgoing_log: ClientLog,
    /// A separate log, because the frequent retries of outgoing connections would hide the rarer
    /// incoming refusals.
    incoming_log: ClientLog,
}

impl TlsNetwork {
    /// Unless TLS is `required`, plaintext connections are accepted, and an outgoing connection
    /// falls back to plaintext if its handshake fails.
    pub fn new(tcp: TcpNetwork, tls: PeerTls, required: bool) -> Self {
        Self(Arc::new(Inner {
            tcp,
            tls,
            required,
            fallback_reasons: Mutex::default(),
            outgoing_log: ClientLog::new(if required {
                "cannot connect to peers with TLS"
            } else {
                "peer connections are not using TLS"
            }),
            incoming_log: ClientLog::new("refusing peer connections"),
        }))
    }
}

impl Network for TlsNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        let (this, address) = (self.clone(), address.to_owned());
        async move {
            let host = address
                .rsplit_once(':')
                .map_or(address.as_str(), |(host, _)| host);
            let stream = this.0.tcp.connect_tcp(&address).await?;
            let handshake = timeout(HANDSHAKE_TIMEOUT, this.0.tls.connect(host, stream)).await;
            let error = match handshake {
                Ok(Ok(stream)) => {
                    this.0.fallback_reasons.lock().remove(&address);
                    return Ok(PeerStream::new(stream));
                }
                Ok(Err(error)) => error,
                // A peer that does not respond to the handshake would not respond to plaintext
                // either.
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            };
            if this.0.required {
                this.0
                    .outgoing_log
                    .record(&format_args!("{address}: {error}"));
                return Err(connect_error(&error));
            }
            // A peer that has not enabled TLS yet is expected, and its own reports show that.
            // Record only the other failures.
            if !error.peer_is_plaintext {
                this.0
                    .outgoing_log
                    .record(&format_args!("{address}: {error}; continuing without TLS"));
                this.0
                    .fallback_reasons
                    .lock()
                    .insert(address.clone(), error.reason);
            }
            this.0.tcp.connect(&address).await
        }
        .boxed()
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.0.tcp.probe(address)
    }

    fn forget_address(&self, address: &str) {
        self.0.tcp.forget_address(address);
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let this = self.clone();
        async move {
            let mut connections = this.0.tcp.listen_tcp(address).await?;
            let (sender, incoming) = mpsc::channel(HANDSHAKES_MAX);
            tokio::spawn(async move {
                let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
                loop {
                    let accepted = tokio::select! {
                        accepted = connections.next() => accepted,
                        () = sender.closed() => return,
                    };
                    let stream = match accepted {
                        Some(Ok(stream)) => stream,
                        Some(Err(error)) => {
                            if sender.send(Err(error)).await.is_err() {
                                return;
                            }
                            continue;
                        }
                        None => return,
                    };
                    // This fails only if the semaphore is closed, which never happens.
                    let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                        return;
                    };
                    let (this, sender) = (this.clone(), sender.clone());
                    tokio::spawn(async move {
                        let source = stream.peer_addr().ok().map(|source| source.ip());
                        let stream = timeout(HANDSHAKE_TIMEOUT, this.accept(stream)).await;
                        if let Ok(Some(stream)) = stream {
                            // The listener may have been dropped during the handshake.
                            let _ = sender.send(Ok(stream.coming_from(source))).await;
                        }
                        drop(permit);
                    });
                }
            });
            Ok(ReceiverStream::new(incoming).boxed())
        }
        .boxed()
    }

    fn restricts_peers(&self) -> bool {
        self.0.required || self.0.tcp.restricts_peers()
    }

    fn tls_status(&self) -> TlsStatus {
        TlsStatus {
            mode: if self.0.required {
                TlsMode::Required
            } else {
                TlsMode::Both
            },
            fallback_reasons: self.0.fallback_reasons.lock().clone(),
        }
    }
}

impl TlsNetwork {
    /// Detects whether an incoming connection uses TLS, and if so performs the handshake. Returns
    /// `None` if the connection is closed or rejected.
    async fn accept(&self, stream: TcpStream) -> Option<PeerStream> {
        let from = stream.peer_addr().ok()?.ip();
        let log_refusal = |reason: &dyn fmt::Display| {
            self.0
                .incoming_log
                .record(&format_args!("{from}: {reason}"))
        };
        // A connection that closes without sending data is not logged, because probes do that.
        if starts_with_tls(&stream).await.ok()?? {
            match self.0.tls.accept(stream).await {
                Ok(stream) => Some(PeerStream::new(stream)),
                Err(HandshakeError { reason, .. }) => {
                    log_refusal(&reason);
                    None
                }
            }
        } else if self.0.required {
            log_refusal(
                &"the peer connected without TLS, but peer_tls is \"required\" on this node",
            );
            None
        } else {
            Some(PeerStream::new(stream))
        }
    }
}

/// Converts a failed handshake. A peer that has exited or does not use TLS has refused no
/// certificate, so its error does not start with [`TLS_FAILURE`].
fn connect_error(error: &HandshakeError) -> io::Error {
    let prefix = if error.peer_is_plaintext {
        "no TLS response"
    } else {
        TLS_FAILURE
    };
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("{prefix}: {error}"),
    )
}

impl fmt::Debug for TlsNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsNetwork")
            .field("required", &self.0.required)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_handshake_is_a_tls_failure() {
        for peer_is_plaintext in [false, true] {
            let error = connect_error(&HandshakeError {
                reason: String::new(),
                peer_is_plaintext,
            });
            assert_ne!(
                error.to_string().starts_with(TLS_FAILURE),
                peer_is_plaintext
            );
        }
    }
}
