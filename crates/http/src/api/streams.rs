//! The HTTP API over streams that are not sockets, for the simulation.

use std::sync::{Arc, OnceLock};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc::UnboundedReceiver,
};
use trellis_node::Node;

use super::{router::router, settings::ApiSettings};
use crate::listener::{Connection, serve_connection};

/// Serves the HTTP API on each incoming stream, as if it were a loopback connection.
pub async fn serve_api_streams<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    mut incoming: UnboundedReceiver<S>,
    node: Arc<OnceLock<Node>>,
    settings: ApiSettings,
) {
    let routes = router(node, settings);
    while let Some(stream) = incoming.recv().await {
        tokio::spawn(serve_connection(
            stream,
            Connection::local(),
            routes.clone(),
        ));
    }
}
