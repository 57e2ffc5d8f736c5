use std::{collections::BTreeMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use trellis_tls::{Mode, NoTls, PeerTls, RateLimitedLog, begins_with_tls};

use crate::{Incoming, Network, PeerStream, Tcp};

/// How long a greeting may take, once there is a connection: on a busy machine both sides wait for a processor.
const GREETING_MAX: Duration = Duration::from_secs(3);

/// Greetings under way at once: more than all connections that the members of a large cluster have.
const GREETINGS_MAX: usize = 64;

/// TLS between nodes, above TCP. Clones are the same.
#[derive(Clone)]
pub struct Secured(Arc<Inner>);

struct Inner {
    tcp: Tcp,
    tls: PeerTls,
    /// Whether there is anything without it.
    required: bool,
    troubles: Mutex<BTreeMap<String, String>>,
    outgoing_log: RateLimitedLog,
    /// Separate, because the frequent retries of outgoing connections would hide the rarer refusals.
    incoming_log: RateLimitedLog,
}

/// How connections between nodes are protected, as one node finds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// Of this node.
    pub mode: Mode,
    /// Why connections to these addresses have no TLS, though whoever is there knows it.
    pub troubles: BTreeMap<String, String>,
}

impl Secured {
    /// With `tls`; unless it is `required`, those who know no TLS, or refuse a certificate, are spoken to without.
    pub fn new(tcp: Tcp, tls: PeerTls, required: bool) -> Self {
        Self(Arc::new(Inner {
            tcp,
            tls,
            required,
            troubles: Mutex::default(),
            outgoing_log: RateLimitedLog::new("peer connections are not using TLS"),
            incoming_log: RateLimitedLog::new("refusing peer connections"),
        }))
    }
}

impl Network for Secured {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<PeerStream>> {
        let (this, address) = (self.clone(), address.to_owned());
        async move {
            let host = address
                .rsplit_once(':')
                .map_or(address.as_str(), |(host, _)| host);
            let stream = this.0.tcp.stream(&address).await?;
            let greeted = timeout(GREETING_MAX, this.0.tls.connect(host, stream)).await;
            let no_tls = match greeted {
                Ok(Ok(stream)) => {
                    this.0.troubles.lock().remove(&address);
                    return Ok(PeerStream::new(stream));
                }
                Ok(Err(no_tls)) => no_tls,
                // Whoever says nothing would say nothing without it either.
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            };
            if this.0.required {
                this.0
                    .outgoing_log
                    .note(&format_args!("{address}: {no_tls}"));
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    format!("cannot establish TLS: {no_tls}"),
                ));
            }
            // A member that has none yet is no trouble: its own word says so.
            if !no_tls.is_plain {
                this.0
                    .outgoing_log
                    .note(&format_args!("{address}: {no_tls}; continuing without TLS"));
                this.0.troubles.lock().insert(address.clone(), no_tls.why);
            }
            this.0.tcp.connect(&address).await
        }
        .boxed()
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.0.tcp.probe(address)
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Incoming>> {
        let this = self.clone();
        async move {
            let mut port = this.0.tcp.port(address).await?;
            let (greeted, incoming) = mpsc::channel(GREETINGS_MAX);
            tokio::spawn(async move {
                let places = Arc::new(Semaphore::new(GREETINGS_MAX));
                loop {
                    let accepted = tokio::select! {
                        accepted = port.next() => accepted,
                        () = greeted.closed() => return,
                    };
                    let stream = match accepted {
                        Some(Ok(stream)) => stream,
                        Some(Err(error)) => {
                            if greeted.send(Err(error)).await.is_err() {
                                return;
                            }
                            continue;
                        }
                        None => return,
                    };
                    // Fails only if it is closed, which nobody does.
                    let Ok(place) = Arc::clone(&places).acquire_owned().await else {
                        return;
                    };
                    let (this, greeted) = (this.clone(), greeted.clone());
                    tokio::spawn(async move {
                        let stream = timeout(GREETING_MAX, this.greet(stream)).await;
                        if let Ok(Some(stream)) = stream {
                            // The port may be closed meanwhile.
                            let _ = greeted.send(Ok(stream)).await;
                        }
                        drop(place);
                    });
                }
            });
            Ok(ReceiverStream::new(incoming).boxed())
        }
        .boxed()
    }

    fn security(&self) -> Security {
        Security {
            mode: if self.0.required {
                Mode::Required
            } else {
                Mode::Both
            },
            troubles: self.0.troubles.lock().clone(),
        }
    }
}

impl Secured {
    /// What becomes of somebody who has connected; `None` if that is nothing.
    async fn greet(&self, stream: TcpStream) -> Option<PeerStream> {
        let from = stream.peer_addr().ok()?.ip();
        let refuse =
            |why: &dyn fmt::Display| self.0.incoming_log.note(&format_args!("{from}: {why}"));
        // Gone without a word: somebody looks whether a process listens.
        match begins_with_tls(&stream).await.ok()?? {
            true => match self.0.tls.accept(stream).await {
                Ok(stream) => Some(PeerStream::new(stream)),
                Err(NoTls { why, .. }) => {
                    refuse(&why);
                    None
                }
            },
            false if self.0.required => {
                refuse(
                    &"the peer connected without TLS, but peer_tls is \"required\" on this node",
                );
                None
            }
            false => Some(PeerStream::new(stream)),
        }
    }
}

impl fmt::Debug for Secured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secured")
            .field("required", &self.0.required)
            .finish_non_exhaustive()
    }
}
