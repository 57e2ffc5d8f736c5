//! Runs the TLS handshakes of clients on a separate, low-priority thread.
//!
//! A handshake's signature can take a millisecond or more, and all clients of a failed node
//! reconnect at once. On the main runtime, that burst would delay Raft and the established
//! connections.

use std::{io, net::TcpStream as StdTcpStream, sync::Arc, thread};

use tokio::{
    net::TcpStream,
    runtime::{Builder, Handle},
    sync::{Semaphore, oneshot},
    time::timeout,
};

use crate::{ServerTls, TlsSocket, stream::HANDSHAKE_TIMEOUT};

/// The niceness of the handshake thread, which gives it a lower priority than the work that the
/// cluster depends on.
const THREAD_NICENESS: i32 = 10;

/// The maximum number of concurrent handshakes. Further clients wait to be accepted.
const HANDSHAKES_MAX: usize = 1_024;

/// Performs server-side TLS handshakes on a dedicated thread. Clones share the thread.
#[derive(Clone, Debug)]
pub struct HandshakePool {
    tls: ServerTls,
    runtime: Handle,
    permits: Arc<Semaphore>,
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
            _stop_on_drop: Arc::new(stop),
        })
    }

    /// Waits until fewer than the maximum number of handshakes are in progress. This does not
    /// reserve a slot.
    pub async fn wait_for_capacity(&self) {
        // `acquire` fails only on a closed semaphore, and this one is never closed.
        drop(self.permits.acquire().await);
    }

    /// Performs the handshake on the pool's thread, then moves the connection back to the caller's
    /// runtime. An error is a message for the log.
    pub async fn accept(&self, stream: TcpStream) -> Result<TlsSocket, String> {
        let to_message = |error: io::Error| error.to_string();
        let _permit = self.permits.acquire().await;
        let (tls, stream) = (self.tls.clone(), stream.into_std().map_err(to_message)?);
        let handshake = self.runtime.spawn(async move {
            let stream = TcpStream::from_std(stream).map_err(to_message)?;
            let accepting = async {
                if starts_with_proxy_header(&stream).await {
                    tls.monitor().record_handshake(false);
                    return Err("unexpected PROXY header; see proxy_protocol_from".to_owned());
                }
                tls.accept(stream).await
            };
            let result = timeout(HANDSHAKE_TIMEOUT, accepting).await;
            let result =
                result.unwrap_or_else(|_| Err("the TLS handshake timed out".to_owned()))?;
            let (stream, session) = result.into_inner();
            Ok((stream.into_std().map_err(to_message)?, session))
        });
        let result: Result<(StdTcpStream, _), String> =
            handshake.await.map_err(|error| error.to_string())?;
        let (stream, session) = result?;
        Ok(TlsSocket::new(
            TcpStream::from_std(stream).map_err(to_message)?,
            session,
        ))
    }
}

/// Detects a PROXY protocol header of version 1 or 2. The handshake would fail anyway, but with an
/// error that does not point to the load balancer.
async fn starts_with_proxy_header(stream: &TcpStream) -> bool {
    let mut start = [0; 5];
    stream.peek(&mut start).await.is_ok() && matches!(&start, b"PROXY" | b"\r\n\r\n\0")
}
