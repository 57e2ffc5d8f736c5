//! A thread for handshakes: a signature takes up to a millisecond, and after a node's death all of its clients come at once.

use std::{io, net::TcpStream as StdTcpStream, sync::Arc, thread};

use tokio::{
    net::TcpStream,
    runtime::{Builder, Handle},
    sync::{Semaphore, oneshot},
    time::timeout,
};

use crate::{ServerTls, TlsSocket, stream::HANDSHAKE_TIMEOUT};

/// Below everything that the cluster waits for.
const THREAD_NICENESS: i32 = 10;

/// Handshakes under way at once; more clients wait to be accepted.
const HANDSHAKES_MAX: usize = 1_024;

/// Answers the greetings of clients beside all other work. Clones are the same.
#[derive(Clone, Debug)]
pub struct HandshakePool {
    tls: ServerTls,
    runtime: Handle,
    permits: Arc<Semaphore>,
    /// The thread ends when the last clone is gone.
    _stop_on_drop: Arc<oneshot::Sender<()>>,
}

impl HandshakePool {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// There is none to be had.
    pub fn new(tls: ServerTls) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        thread::Builder::new()
            .name("trellis-tls".to_owned())
            .spawn(move || {
                // Where it may not be lowered it works all the same.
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

    /// Waits until another handshake may begin.
    pub async fn wait_for_capacity(&self) {
        // Fails only if it is closed, which nobody does.
        drop(self.permits.acquire().await);
    }

    /// Answers a client's greeting; the connection belongs to the caller's runtime again afterwards.
    ///
    /// # Errors
    ///
    /// Why there is no TLS with it, in words.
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

/// The handshake would fail anyway, but with an error that does not point to the load balancer.
async fn starts_with_proxy_header(stream: &TcpStream) -> bool {
    let mut start = [0; 5];
    stream.peek(&mut start).await.is_ok() && matches!(&start, b"PROXY" | b"\r\n\r\n\0")
}
