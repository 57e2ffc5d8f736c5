//! A gRPC channel that identifies its requests, and leaves an address that leads to the wrong node.
//!
//! When addresses are reused, a name can briefly lead to another node. That node rejects every
//! request but answers the keepalives, so the connection would never break by itself.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{
    Status,
    body::Body,
    metadata::MetadataMap,
    transport::{Channel, Endpoint, Uri},
};
use tower::{BoxError, Service, ServiceExt as _};
use trellis_types::{GroupId, NodeId};

use crate::{
    ClusterId, Network, SharedIdentity,
    identity::{TO_GROUP_KEY, is_misdirected, responder_cluster},
};

/// A connection to the wrong node is replaced at most this often, because that node may stay at the
/// address.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// A wrong node is logged again only if it has not been reached for this long.
const LOG_GAP: Duration = Duration::from_secs(60);

/// What all channels of a node share.
pub(crate) struct ChannelContext {
    pub(crate) identity: SharedIdentity,
    pub(crate) network: Arc<dyn Network>,
    /// When the wrong node last responded, by the expected node and its address.
    pub(crate) misdirected_at: Mutex<HashMap<(NodeId, String), Instant>>,
}

/// A gRPC channel that adds the IDs of sender and receiver to every request. Clones share one
/// connection, which is replaced if it reaches the wrong node.
#[derive(Clone)]
pub struct PeerChannel {
    target: Arc<Target>,
    group: Option<GroupId>,
}

struct Target {
    context: Arc<ChannelContext>,
    node: NodeId,
    address: String,
    endpoint: Endpoint,
    connection: Mutex<Option<Arc<Connection>>>,
}

struct Connection {
    channel: Channel,
    created_at: Instant,
    is_misdirected: AtomicBool,
}

impl PeerChannel {
    pub(crate) fn new(
        context: Arc<ChannelContext>,
        node: NodeId,
        address: &str,
        endpoint: Endpoint,
    ) -> Self {
        let target = Arc::new(Target {
            context,
            node,
            address: address.to_owned(),
            endpoint,
            connection: Mutex::new(None),
        });
        Self {
            target,
            group: None,
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.target.address
    }

    /// Addresses the requests to `group`, so that a node of another group rejects them.
    pub fn for_group(self, group: GroupId) -> Self {
        let group = Some(group);
        Self { group, ..self }
    }

    /// Reports which node has replied to a call that any node accepts, such as `Hello`.
    pub fn check_responder(&self, responder: NodeId) {
        let target = &self.target;
        if ![responder, NodeId::default()].contains(&target.node) {
            target.abandon(&target.connection());
            target.log(&format!("node {responder} responds there"));
        }
    }
}

impl Target {
    /// Returns the connection for the next request. It connects on first use.
    fn connection(&self) -> Arc<Connection> {
        let mut current = self.connection.lock();
        current.take_if(|connection| {
            connection.is_misdirected.load(Ordering::Relaxed)
                && connection.created_at.elapsed() >= RECONNECT_INTERVAL
        });
        let connection = current.get_or_insert_with(|| {
            let (network, address) = (self.context.network.clone(), self.address.clone());
            let connector = tower::service_fn(move |_: Uri| {
                let connecting = network.connect(&address);
                async move { connecting.await.map(TokioIo::new) }
            });
            Arc::new(Connection {
                channel: self.endpoint.connect_with_connector_lazy(connector),
                created_at: Instant::now(),
                is_misdirected: AtomicBool::new(false),
            })
        });
        connection.clone()
    }

    fn abandon(&self, connection: &Connection) {
        if !connection.is_misdirected.swap(true, Ordering::Relaxed) {
            self.context.network.forget_address(&self.address);
        }
    }

    fn log(&self, why: &str) {
        let mut recent = self.context.misdirected_at.lock();
        recent.retain(|_, at| at.elapsed() < LOG_GAP);
        let key = (self.node, self.address.clone());
        if recent.insert(key, Instant::now()).is_none() {
            let address = &self.address;
            tracing::warn!(%address, why, "a peer's address leads to another node; resolving it again");
        }
    }
}

impl Service<http::Request<Body>> for PeerChannel {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { target, group } = self.clone();
        Box::pin(async move {
            let mut metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
            let identity = &target.context.identity;
            identity.write_metadata(&mut metadata, target.node)?;
            if let Some(group) = group {
                metadata.insert(TO_GROUP_KEY, group.0.into());
            }
            *request.headers_mut() = metadata.into_headers();
            let connection = target.connection();
            let response = connection.channel.clone().oneshot(request).await?;
            // A rejection has no body, so its status is in the headers, also for a streaming call.
            if let Some(status) = Status::from_header_map(response.headers()).filter(is_misdirected)
            {
                target.abandon(&connection);
                // During bootstrap, the right node may not be bound to the cluster yet.
                if responder_cluster(&status) != Some(ClusterId::NONE) {
                    target.log(status.message());
                }
            }
            Ok(response)
        })
    }
}
