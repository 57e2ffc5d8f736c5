//! The server's side of one handshake on the beanstalkd port.
//!
//! It drives rustls directly, because `tokio-rustls` sends an alert at once, and does not show
//! whether a handshake is waiting for the client or for the server.

use std::{io, time::Duration};

use rustls::{Error, ServerConnection};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use crate::{ClientStream, ServerTls, certificates::describe, socket::NonBlockingIo};

/// A client counts as stalled if its first message takes longer than this.
const HELLO_TIME: Duration = Duration::from_secs(1);
/// The same limit for later messages, which need a round trip and a signature.
const RESPONSE_TIME: Duration = Duration::from_secs(2);

/// The delay before a certificate is refused. It slows down libraries that reconnect at once.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

enum Failure {
    Stalled,
    ProxyHeader,
    Io(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Performs a handshake, but gives up if `pool_full` is notified while the client is stalled. An
/// error is a message for the log.
pub(crate) async fn accept(
    tls: &ServerTls,
    stream: &ClientStream,
    pool_full: &Notify,
) -> Result<ServerConnection, String> {
    let result = match exchange(tls, stream, pool_full).await {
        Ok(session) => Ok(session),
        Err(Failure::Stalled) => {
            return Err("the TLS handshake stalled, and other clients are waiting".to_owned());
        }
        Err(Failure::ProxyHeader) => {
            Err("unexpected PROXY header; see proxy_protocol_from".to_owned())
        }
        Err(Failure::Io(error)) => Err(describe::handshake_error(&error).0),
    };
    tls.monitor().record_handshake(result.is_ok());
    result
}

async fn exchange(
    tls: &ServerTls,
    stream: &ClientStream,
    pool_full: &Notify,
) -> Result<ServerConnection, Failure> {
    let mut deadline = Instant::now() + HELLO_TIME;
    // The handshake would fail anyway, but with an error that does not point to the load balancer.
    let mut start = [0; 5];
    unless_stalled(stream.tcp().peek(&mut start), deadline, pool_full).await?;
    if matches!(&start, b"PROXY" | b"\r\n\r\n\0") {
        return Err(Failure::ProxyHeader);
    }
    let mut session = ServerConnection::new(tls.config()).map_err(io::Error::other)?;
    let mut socket = NonBlockingIo(stream);
    while session.is_handshaking() || session.wants_write() {
        let transferred = if session.wants_write() {
            unless_stalled(stream.tcp().writable(), deadline, pool_full).await?;
            deadline = Instant::now() + RESPONSE_TIME;
            session.write_tls(&mut socket)
        } else {
            unless_stalled(stream.tcp().readable(), deadline, pool_full).await?;
            session.read_tls(&mut socket)
        };
        match transferred {
            Ok(0) => return Err(Failure::Io(io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(Failure::Io(error)),
        }
        if let Err(error) = session.process_new_packets() {
            if matches!(
                error,
                Error::InvalidCertificate(_) | Error::NoCertificatesPresented
            ) {
                sleep(REFUSAL_DELAY).await;
            }
            // Closing with an unread command would cause a reset, which can destroy the alert. Both
            // calls fail if the client has left.
            let _ = stream.try_read(&mut [0; 4_096]);
            let _ = session.write_tls(&mut socket);
            return Err(Failure::Io(io::Error::other(error)));
        }
        // A client that always has more to send must not monopolize the thread.
        tokio::task::coop::consume_budget().await;
    }
    Ok(session)
}

async fn unless_stalled<T>(
    ready: impl Future<Output = io::Result<T>>,
    deadline: Instant,
    pool_full: &Notify,
) -> Result<T, Failure> {
    let stalled = async {
        sleep_until(deadline).await;
        pool_full.notified().await;
    };
    tokio::select! {
        // Input comes first, so that a busy server does not blame the client for the delay.
        biased;
        result = ready => result.map_err(Failure::Io),
        () = stalled => Err(Failure::Stalled),
    }
}
