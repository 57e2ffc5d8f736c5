//! Keeps a proxy's connection open between two sessions (ADR 0022).
//!
//! A *spare* connection is only a socket. It has no session and no rights, and its next hello gets
//! both as on a new connection. Closing it is always safe, because the proxy then opens another.

use std::{io, sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use trellis_limits::descriptor_shortage;
use trellis_node::ProxyStatus;
use trellis_wire::beanstalk::proxy::{Notice, SPARE_TIMEOUT_MS};

use super::{
    proxied::read_hello,
    reader::{Connection, SpareConnection, serve_session},
};
use crate::{context::FrontendContext, identity::Room, node_handle::NodeHandle, socket::Socket};

/// How often a spare connection checks the state of its node.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Serves the sessions of a connection until it ends or `closed` is canceled.
pub(crate) async fn serve<B: NodeHandle>(
    mut connection: Connection<B>,
    context: Arc<FrontendContext>,
    closed: CancellationToken,
) {
    let _counted = context.count_connection();
    while let Some(spare) = serve_session(connection, &context, &closed).await {
        match open_next_session(&spare, &context, &closed).await {
            Some(next) => connection = next,
            None => return spare.socket.close_gracefully(),
        }
    }
}

/// Returns `None` if the connection must be closed instead.
async fn open_next_session<B: NodeHandle>(
    spare: &SpareConnection<B>,
    context: &Arc<FrontendContext>,
    closed: &CancellationToken,
) -> Option<Connection<B>> {
    let input = tokio::select! {
        biased;
        () = closed.cancelled() => None,
        () = context.spare_eviction.notified() => None,
        () = descriptor_shortage() => None,
        () = wait_until_unwanted(spare) => None,
        input = offer(&spare.socket) => input,
    }?;
    if !is_usable(spare) {
        return None;
    }
    let identity = match &spare.origin {
        Some(origin) => context.clients.get()?.identify(origin.clone()),
        None => None,
    };
    // The proxy tries a new connection next, whose refusal is logged and counted.
    if identity
        .as_ref()
        .is_some_and(|identity| identity.room != Room::Available)
    {
        return None;
    }
    let socket = Arc::clone(&spare.socket);
    let mut connection = Connection::open(&spare.node, socket, spare.address, identity, context)?;
    connection.early_input = input;
    Some(connection)
}

/// The expiry of the proxy's certificate needs no check here, because it ends a session before the
/// first command.
fn is_usable<B: NodeHandle>(spare: &SpareConnection<B>) -> bool {
    let (status, _) = spare.node.proxy_status();
    matches!(status, ProxyStatus::Available { is_slow: false, .. })
        && !spare.socket.is_handshake_outdated()
}

async fn wait_until_unwanted<B: NodeHandle>(spare: &SpareConnection<B>) {
    for _ in 0..SPARE_TIMEOUT_MS / CHECK_INTERVAL_MS {
        sleep(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        if !is_usable(spare) || spare.node.body_pool().is_short() {
            return;
        }
    }
}

/// Tells the proxy that the connection is spare. Returns the next input if it starts with a hello.
async fn offer(socket: &Socket) -> Option<BytesMut> {
    let mut notice = BytesMut::new();
    Notice::Spare.encode(&mut notice);
    let mut unsent = &notice[..];
    while !unsent.is_empty() {
        match socket.try_write(unsent) {
            Ok(count) => unsent = &unsent[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                socket.writable().await.ok()?
            }
            Err(_) => return None,
        }
    }
    read_hello(socket).await.map(|(_, input)| input)
}
