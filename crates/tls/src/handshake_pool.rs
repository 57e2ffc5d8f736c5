//! Runs the TLS handshakes of clients on a separate, low-priority thread.
//!
//! A handshake's signature can take a millisecond or more, and all clients of a failed node
//! reconnect at once. On the main runtime, that burst would delay Raft and the established
//! connections.

use std::{io, pin::pin, sync::Arc, thread, time::Duration};

use tokio::{
    net::TcpStream,
    runtime::{Builder, Handle},
    sync::{Notify, Semaphore, SemaphorePermit, oneshot},
    time::timeout,
};

use crate::{
    ClientCertificate, ClientRenewals, ClientStream, ServerTls, TlsSocket,
    certificates::lifetime::unix_now, handshake, stream::HANDSHAKE_TIMEOUT,
};

/// The niceness of the handshake thread, which gives it a lower priority than the work that the
/// cluster depends on.
const THREAD_NICENESS: i32 = 10;

/// The maximum number of concurrent handshakes. At this limit, the stalled ones are closed, and
/// further clients wait to be accepted.
const HANDSHAKES_MAX: usize = 1_024;

/// How often a full pool closes its stalled handshakes.
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// Performs server-side TLS handshakes on a dedicated thread. Clones share the thread.
#[derive(Clone, Debug)]
pub struct HandshakePool {
    tls: ServerTls,
    runtime: Handle,
    permits: Arc<Semaphore>,
    /// Tells stalled handshakes to give up.
    full: Arc<Notify>,
    /// The thread ends when the last clone drops this sender.
    _stop_on_drop: Arc<oneshot::Sender<()>>,
}

impl HandshakePool {
    /// Starts the handshake thread. Fails if the thread or its runtime cannot be created.
    pub fn new(tls: ServerTls) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        thread::Builder::new()
            .name("trellis-tls".to_owned())
            .spawn(move || {
                // Ignore a failure, because handshakes also work at normal priority.
                let _ = rustix::process::nice(THREAD_NICENESS);
                let _ = runtime.block_on(stopped);
            })?;
        Ok(Self {
            tls,
            runtime: handle,
            permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            full: Arc::default(),
            _stop_on_drop: Arc::new(stop),
        })
    }

    /// Waits until fewer than the maximum number of handshakes are in progress. This does not
    /// reserve a slot.
    pub async fn wait_for_capacity(&self) {
        drop(self.acquire().await);
    }

    /// Returns the record of the certificates that this port's clients use.
    pub fn client_renewals(&self) -> &ClientRenewals {
        self.tls.monitor().client_renewals()
    }

    /// The result is `None` only for a closed semaphore, and this one is never closed.
    async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        let mut acquiring = pin!(self.permits.acquire());
        loop {
            if self.permits.available_permits() == 0 {
                self.full.notify_waiters();
            }
            if let Ok(permit) = timeout(EVICTION_INTERVAL, &mut acquiring).await {
                return permit.ok();
            }
        }
    }

    /// Performs the handshake on the pool's thread, then moves the connection back to the caller's
    /// runtime. An error is a message for the log.
    pub async fn accept(&self, stream: TcpStream) -> Result<TlsSocket, String> {
        let to_message = |error: io::Error| error.to_string();
        let _permit = self.acquire().await;
        let tls = self.tls.clone();
        let validity = tls.handshake_validity();
        let full = Arc::clone(&self.full);
        let stream = stream.into_std().map_err(to_message)?;
        let task = self.runtime.spawn(async move {
            let stream = TcpStream::from_std(stream).map_err(to_message)?;
            let stream = ClientStream::for_handshake(stream);
            let started_at = unix_now();
            let result = timeout(HANDSHAKE_TIMEOUT, handshake::accept(&tls, &stream, &full)).await;
            let session =
                result.unwrap_or_else(|_| Err("the TLS handshake timed out".to_owned()))?;
            let certificate = session
                .peer_certificates()
                .and_then(|chain| ClientCertificate::new(chain, started_at));
            let stream = stream.into_tcp().into_std().map_err(to_message)?;
            Ok::<_, String>((stream, session, certificate))
        });
        let (stream, session, certificate) = task.await.map_err(|error| error.to_string())??;
        let stream = TcpStream::from_std(stream).map_err(to_message)?;
        Ok(TlsSocket::new(stream, session, certificate, validity))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};
    use trellis_testkit::certificates::{CertificateAuthority, CertificateKind};

    use super::*;
    use crate::{ClientCertificates, ClientTls};

    #[tokio::test]
    async fn a_stalled_handshake_gives_its_place_to_a_new_client() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path();
        let authority = CertificateAuthority::new("ours").unwrap();
        authority
            .write_tls_dir(dir, &["localhost"], CertificateKind::Server)
            .unwrap();
        let tls = ServerTls::open("clients", dir.to_owned(), ClientCertificates::None).unwrap();
        let pool = HandshakePool::new(tls).unwrap();
        pool.permits.forget_permits(HANDSHAKES_MAX - 1);
        let client = ClientTls::new(Some(&dir.join("ca.crt")), None).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for sent in ["", "\x16\x03"] {
            let mut stalled = TcpStream::connect(address).await.unwrap();
            stalled.write_all(sent.as_bytes()).await.unwrap();
            let (first, _) = listener.accept().await.unwrap();
            let new = TcpStream::connect(address).await.unwrap();
            let (second, _) = listener.accept().await.unwrap();
            let (first, second, _connected) = tokio::join!(
                pool.accept(first),
                pool.accept(second),
                client.connect(new, "localhost".to_owned())
            );
            assert!(first.unwrap_err().contains("stalled"));
            second.unwrap();
        }
    }
}
