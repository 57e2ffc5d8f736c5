use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures::future::{Either, Ready, ready};
use parking_lot::RwLock;
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
};
use tower::{Layer, Service};
use trellis_types::NodeId;

use crate::{BootId, PeerBootIds, boot_id::BootIdError};

const CLUSTER_KEY: &str = "trellis-cluster";
const FROM_KEY: &str = "trellis-from";
const TO_KEY: &str = "trellis-to";
const FROM_BOOT_ID_KEY: &str = "trellis-from-start";
const TO_BOOT_ID_KEY: &str = "trellis-to-start";
const REMOVED_KEY: &str = "trellis-removed";

/// Names one cluster: drawn at random when it is formed. 0 is no cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Of a node that belongs to no cluster yet.
    pub const NONE: Self = Self(0);

    /// Reads what [`Display`](fmt::Display) writes.
    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == 32)
            .then(|| u128::from_str_radix(text, 16).ok().map(Self))
            .flatten()
    }
}

/// As people see it everywhere else.
impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Thirty-two lower-case hexadecimal digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Who a node is. Every request between nodes says who sends it and for whom it is meant.
///
/// Source: design 12.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster; [`ClusterId::NONE`] before the node is bound to one.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
}

/// The identity of this process, which learns its cluster while it runs, and which processes count
/// as the other nodes.
#[derive(Clone, Debug)]
pub struct SharedIdentity {
    identity: Arc<RwLock<Identity>>,
    boot_ids: PeerBootIds,
    saw_foreign_request: Arc<AtomicBool>,
}

impl SharedIdentity {
    /// Starts as `identity`, and does not say which process of it this is.
    pub fn new(identity: Identity) -> Self {
        Self::with_boot_id(identity, BootId::UNKNOWN)
    }

    /// Starts as process `start` of `identity`.
    pub fn with_boot_id(identity: Identity, boot_id: BootId) -> Self {
        Self {
            identity: Arc::new(RwLock::new(identity)),
            boot_ids: PeerBootIds::new(boot_id),
            saw_foreign_request: Arc::default(),
        }
    }

    /// As of now.
    pub fn get(&self) -> Identity {
        *self.identity.read()
    }

    /// The node has bound itself (fsynced) to `cluster`, or unbound itself.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.identity.write().cluster = cluster;
    }

    /// Whether a node of another cluster took this one for a member of its own.
    pub fn saw_foreign_request(&self) -> bool {
        self.saw_foreign_request.load(Ordering::Relaxed)
    }

    /// Which process counts as which node.
    pub fn boot_ids(&self) -> &PeerBootIds {
        &self.boot_ids
    }

    /// Says in `metadata` that this node asks `to`; nobody in particular for `NodeId(0)`.
    pub(crate) fn write_metadata(
        &self,
        metadata: &mut MetadataMap,
        to: NodeId,
    ) -> Result<(), Status> {
        let identity = self.get();
        let mut insert = |key, value: String| {
            let value = MetadataValue::try_from(value)
                .map_err(|_| Status::internal("a node identity must be hexadecimal"))?;
            metadata.insert(key, value);
            Ok::<_, Status>(())
        };
        insert(CLUSTER_KEY, identity.cluster.to_string())?;
        insert(FROM_KEY, identity.node.to_string())?;
        if to != NodeId::default() {
            insert(TO_KEY, to.to_string())?;
        }
        // An older node does not look at them.
        let boot_ids = [
            (FROM_BOOT_ID_KEY, self.boot_ids.own()),
            (TO_BOOT_ID_KEY, self.boot_ids.get(to)),
        ];
        for (key, boot_id) in boot_ids {
            if boot_id != BootId::UNKNOWN {
                insert(key, boot_id.to_string())?;
            }
        }
        Ok(())
    }
}

/// Who sent a request; `None` if it does not say.
pub fn sender_node(metadata: &MetadataMap) -> Option<NodeId> {
    parse_node_id(metadata.get(FROM_KEY)?.to_str().ok()?)
}

/// The cluster of who sent a request; `None` if it says none.
pub fn sender_cluster(metadata: &MetadataMap) -> Option<ClusterId> {
    let cluster = ClusterId::parse(metadata.get(CLUSTER_KEY)?.to_str().ok()?)?;
    (cluster != ClusterId::NONE).then_some(cluster)
}

/// The cluster of a node that refused a request because the caller belongs to another one.
pub fn responder_cluster(status: &Status) -> Option<ClusterId> {
    ClusterId::parse(status.metadata().get(CLUSTER_KEY)?.to_str().ok()?)
}

/// Whether a request was refused because its sender was removed from the cluster for ever.
pub fn is_sender_removed(status: &Status) -> bool {
    status.metadata().contains_key(REMOVED_KEY)
}

fn parse_node_id(text: &str) -> Option<NodeId> {
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok().map(NodeId))
        .flatten()
}

type RemovedPredicate = dyn Fn(NodeId) -> bool + Send + Sync;

/// Refuses requests that are not meant for this node, before any service sees them.
///
/// A wrong or missing cluster is FAILED_PRECONDITION and names both ids; a wrong or missing target
/// is NOT_FOUND; a sender that was removed is PERMISSION_DENIED ([`is_removed`]); one that is not the
/// process that counts as its node is FAILED_PRECONDITION, and one that takes this process for another
/// one ABORTED. Some methods must be heard by a node that the caller does not know yet; they are exempt
/// by their path.
#[derive(Clone)]
pub struct IdentityGuard {
    identity: SharedIdentity,
    any_target_paths: &'static [&'static str],
    any_cluster_paths: &'static [&'static str],
    is_removed: Arc<RemovedPredicate>,
}

impl IdentityGuard {
    /// Guards for `identity`. Paths (`/trellis.v1.Peer/Hello`) in `any_target` may come without or
    /// with another target, those in `any_cluster` also with another cluster: their handlers look
    /// themselves. `removed` tells whether a node id was removed for ever.
    pub fn new(
        identity: SharedIdentity,
        any_target_paths: &'static [&'static str],
        any_cluster_paths: &'static [&'static str],
        removed: impl Fn(NodeId) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            identity,
            any_target_paths,
            any_cluster_paths,
            is_removed: Arc::new(removed),
        }
    }

    fn check(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let Identity { cluster, node } = self.identity.get();

        let sender_cluster_id = header(CLUSTER_KEY)
            .and_then(ClusterId::parse)
            .unwrap_or(ClusterId::NONE);
        let from = header(FROM_KEY).and_then(parse_node_id);
        // A cluster that took another one's place has removed all nodes of that, and the other may live.
        let is_same_or_unbound =
            sender_cluster_id == cluster || sender_cluster_id == ClusterId::NONE;
        if is_same_or_unbound && from.is_some_and(|from| (self.is_removed)(from)) {
            let mut status = Status::permission_denied(
                "this node was removed from the cluster and can only join as a new one",
            );
            status
                .metadata_mut()
                .insert(REMOVED_KEY, MetadataValue::from_static("1"));
            return Err(status);
        }

        let is_cluster_exempt = self.any_cluster_paths.contains(&path);
        if !is_cluster_exempt && (sender_cluster_id != cluster || cluster == ClusterId::NONE) {
            self.identity
                .saw_foreign_request
                .store(true, Ordering::Relaxed);
            let mut status = Status::failed_precondition(format!(
                "this node belongs to cluster {cluster}, the caller to cluster {sender_cluster_id}"
            ));
            if let Ok(value) = MetadataValue::try_from(cluster.to_string()) {
                status.metadata_mut().insert(CLUSTER_KEY, value);
            }
            return Err(status);
        }

        let to = header(TO_KEY).and_then(parse_node_id);
        if !is_cluster_exempt && !self.any_target_paths.contains(&path) && to != Some(node) {
            let target = to.unwrap_or_default();
            return Err(Status::not_found(format!(
                "the request is for node {target}, but this is node {node}"
            )));
        }

        let header_boot_id = |name| header(name).and_then(BootId::parse).unwrap_or_default();
        let Some(from) = from.filter(|_| !is_cluster_exempt) else {
            return Ok(());
        };
        // A request for anybody may have been meant for somebody else.
        let expected_boot_id = match to == Some(node) {
            true => header_boot_id(TO_BOOT_ID_KEY),
            false => BootId::UNKNOWN,
        };
        let boot_ids = self.identity.boot_ids();
        match boot_ids.check(from, header_boot_id(FROM_BOOT_ID_KEY), expected_boot_id) {
            Ok(()) => Ok(()),
            Err(BootIdError::WrongSender) => Err(Status::failed_precondition(format!(
                "another process is registered as node {from}"
            ))),
            // The sender is about to hear who this is, and may try again at once.
            Err(BootIdError::WrongReceiver) => Err(Status::aborted(format!(
                "this is another process of node {node}"
            ))),
        }
    }
}

impl<S> Layer<S> for IdentityGuard {
    type Service = GuardedService<S>;

    fn layer(&self, inner: S) -> GuardedService<S> {
        GuardedService {
            guard: self.clone(),
            inner,
        }
    }
}

/// A service behind an [`IdentityGuard`].
#[derive(Clone)]
pub struct GuardedService<S> {
    guard: IdentityGuard,
    inner: S,
}

impl<S, B, R> Service<http::Request<B>> for GuardedService<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    R: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        match self.guard.check(request.uri().path(), request.headers()) {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const LOCAL: Identity = Identity {
        cluster: ClusterId(5),
        node: NodeId(1),
    };

    fn guard() -> IdentityGuard {
        IdentityGuard::new(
            SharedIdentity::new(LOCAL),
            &["/Hello"],
            &["/Bind"],
            |node| node == NodeId(666),
        )
    }

    /// The headers that node `from` of `cluster` sends to `to`.
    fn headers_for(cluster: u128, from: u64, to: u64) -> http::HeaderMap {
        let identity = Identity {
            cluster: ClusterId(cluster),
            node: NodeId(from),
        };
        let mut metadata = MetadataMap::new();
        SharedIdentity::new(identity)
            .write_metadata(&mut metadata, NodeId(to))
            .expect("the IDs are valid metadata");
        metadata.into_headers()
    }

    #[test]
    fn a_request_for_this_node_passes() {
        assert!(guard().check("/Vote", &headers_for(5, 2, 1)).is_ok());
    }

    #[test]
    fn a_request_from_another_cluster_is_rejected_with_both_ids() {
        let guard = guard();
        assert!(!guard.identity.saw_foreign_request());
        let status = guard
            .check("/Vote", &headers_for(6, 2, 1))
            .expect_err("refused");
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(responder_cluster(&status), Some(ClusterId(5)));
        assert!(status.message().contains(&ClusterId(6).to_string()));
        assert!(guard.identity.saw_foreign_request());
        assert!(guard.check("/Bind", &headers_for(6, 2, 1)).is_ok());
    }

    #[test]
    fn a_request_for_another_node_id_is_rejected() {
        let status = guard()
            .check("/Vote", &headers_for(5, 2, 9))
            .expect_err("refused");
        assert_eq!(status.code(), Code::NotFound);
        let status = guard()
            .check("/Vote", &headers_for(5, 2, 0))
            .expect_err("refused");
        assert_eq!(status.code(), Code::NotFound);
        assert!(guard().check("/Hello", &headers_for(5, 2, 9)).is_ok());
        assert!(guard().check("/Hello", &headers_for(5, 2, 0)).is_ok());
    }

    #[test]
    fn a_request_from_a_removed_node_is_rejected() {
        let status = guard()
            .check("/Hello", &headers_for(5, 666, 1))
            .expect_err("refused");
        assert!(is_sender_removed(&status));
        assert!(guard().check("/Bind", &headers_for(6, 666, 1)).is_ok());
    }

    /// What process `start` of node 2 sends to node 1, which it takes for process `to`.
    fn headers_with_boot_ids(boot_id: u64, to: u64) -> http::HeaderMap {
        let identity = Identity {
            node: NodeId(2),
            ..LOCAL
        };
        let node_two = SharedIdentity::with_boot_id(identity, BootId(boot_id));
        node_two.boot_ids().accept(LOCAL.node, BootId(to));
        let mut metadata = MetadataMap::new();
        node_two
            .write_metadata(&mut metadata, LOCAL.node)
            .expect("the IDs are valid metadata");
        metadata.into_headers()
    }

    #[test]
    fn the_first_boot_id_of_a_node_is_accepted_until_it_is_replaced() {
        let guard = IdentityGuard::new(
            SharedIdentity::with_boot_id(LOCAL, BootId(11)),
            &[],
            &["/Hello"],
            |_| false,
        );
        let passes = |boot_id, to| {
            guard
                .check("/Vote", &headers_with_boot_ids(boot_id, to))
                .is_ok()
        };
        assert!(passes(21, 11));
        assert!(!passes(22, 11), "a duplicate of node 2 is rejected");
        assert!(
            !passes(21, 12),
            "the request is meant for a duplicate of this node"
        );
        assert!(passes(0, 0), "an older version sends no boot IDs");
        assert!(
            passes(21, 0),
            "the sender may not know this node's boot ID yet"
        );
        assert!(
            guard
                .check("/Hello", &headers_with_boot_ids(22, 11))
                .is_ok()
        );

        guard.identity.boot_ids().accept(NodeId(2), BootId(22));
        assert!(
            passes(22, 11) && !passes(21, 11),
            "the second process has replaced the first"
        );
    }

    #[test]
    fn an_unbound_node_rejects_a_request_from_another_unbound_node() {
        let guard = guard();
        guard.identity.set_cluster(ClusterId::NONE);
        assert!(guard.check("/Vote", &headers_for(0, 2, 1)).is_err());
    }
}
