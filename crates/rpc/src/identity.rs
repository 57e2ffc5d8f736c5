//! Identifies the sender and the intended receiver of requests between nodes.
//!
//! An address does not identify a node: a replacement, a node of another cluster or a process with
//! a copied data directory can take it over. None of them may vote or acknowledge entries on the
//! node's behalf. The client therefore writes its cluster ID, both node IDs and both [`BootId`]s,
//! as far as it knows them, into the gRPC metadata. On the server, [`IdentityGuard`] checks them
//! before any service sees the request. See design 12.2 and ADR 0010.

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
    Code, Status,
    metadata::{MetadataMap, MetadataValue},
};
use tower::{Layer, Service};
use trellis_types::{GroupId, NodeId};

use crate::{BootId, PeerBootIds, boot_id::BootIdError};

// The gRPC metadata keys. They are part of the wire format.
const CLUSTER_KEY: &str = "trellis-cluster";
const FROM_KEY: &str = "trellis-from";
const TO_KEY: &str = "trellis-to";
const FROM_BOOT_ID_KEY: &str = "trellis-from-start";
const TO_BOOT_ID_KEY: &str = "trellis-to-start";
const REMOVED_KEY: &str = "trellis-removed";
pub(crate) const TO_GROUP_KEY: &str = "trellis-to-group";

// Only their messages identify these rejections, so the messages are part of the wire format too.
const WRONG_RECEIVER: &str = "the request is for";
/// The message with which a node rejects a call from a cluster that is not one of its groups.
pub const NOT_SHARDED: &str = "this node is not sharded with the calling cluster";

/// A random ID that is generated when a cluster is bootstrapped.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Returns the high and the low half, as the replicated state stores them.
    pub fn halves(self) -> [u64; 2] {
        let low = |word: u128| u64::try_from(word & u128::from(u64::MAX)).unwrap_or_default();
        [low(self.0 >> 64), low(self.0)]
    }

    /// The inverse of [`Self::halves`].
    pub fn from_halves([high, low]: [u64; 2]) -> Self {
        Self((u128::from(high) << 64) | u128::from(low))
    }

    /// The value for a node that is not bound to a cluster yet.
    pub const NONE: Self = Self(0);

    /// Parses the format that [`Display`](fmt::Display) writes.
    pub fn parse(text: &str) -> Option<Self> {
        (text.len() == 32)
            .then(|| u128::from_str_radix(text, 16).ok().map(Self))
            .flatten()
    }
}

/// Uses the same hexadecimal format as `Display`, so that an ID looks the same in all output.
impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Formats the ID as 32 lowercase hexadecimal digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The IDs that a node sends with its requests to other nodes (design 12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// [`ClusterId::NONE`] until the node is bound to a cluster.
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// This process's [`Identity`] and the boot IDs that it accepts from other nodes. Clones share
/// their state, because the cluster ID can be set after startup.
#[derive(Clone, Debug)]
pub struct SharedIdentity {
    identity: Arc<RwLock<Identity>>,
    boot_ids: PeerBootIds,
    saw_foreign_request: Arc<AtomicBool>,
}

impl SharedIdentity {
    /// Creates an identity that sends no boot ID.
    pub fn new(identity: Identity) -> Self {
        Self::with_boot_id(identity, BootId::UNKNOWN)
    }

    /// Creates the identity of the process with this boot ID.
    pub fn with_boot_id(identity: Identity, boot_id: BootId) -> Self {
        Self {
            identity: Arc::new(RwLock::new(identity)),
            boot_ids: PeerBootIds::new(boot_id),
            saw_foreign_request: Arc::default(),
        }
    }

    pub fn get(&self) -> Identity {
        *self.identity.read()
    }

    /// Sets the cluster ID after the node has durably bound itself to `cluster`.
    /// [`ClusterId::NONE`] unbinds it.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.identity.write().cluster = cluster;
    }

    /// Whether [`IdentityGuard`] has rejected a request because of its cluster ID. This suggests
    /// that another cluster has a member at this node's address.
    pub fn saw_foreign_request(&self) -> bool {
        self.saw_foreign_request.load(Ordering::Relaxed)
    }

    pub fn boot_ids(&self) -> &PeerBootIds {
        &self.boot_ids
    }

    /// Adds the IDs of this node and of the receiver `to` to a request. With `NodeId(0)`, the
    /// request names no receiver.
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

/// Returns the ID of the node that sent a request, or `None` if it is missing or malformed.
pub fn sender_node(metadata: &MetadataMap) -> Option<NodeId> {
    parse_node_id(metadata.get(FROM_KEY)?.to_str().ok()?)
}

/// Returns the cluster ID of a request's sender, or `None` if the sender is unbound or sent no
/// valid ID.
pub fn sender_cluster(metadata: &MetadataMap) -> Option<ClusterId> {
    let cluster = ClusterId::parse(metadata.get(CLUSTER_KEY)?.to_str().ok()?)?;
    (cluster != ClusterId::NONE).then_some(cluster)
}

/// If a node rejected a request because of its cluster ID, returns the cluster ID of that node.
pub fn responder_cluster(status: &Status) -> Option<ClusterId> {
    ClusterId::parse(status.metadata().get(CLUSTER_KEY)?.to_str().ok()?)
}

/// Whether a request was rejected because its sender has been permanently removed from the cluster.
pub fn is_sender_removed(status: &Status) -> bool {
    status.metadata().contains_key(REMOVED_KEY)
}

/// Whether a request was rejected because it reached another node, group or cluster than intended.
pub(crate) fn is_misdirected(status: &Status) -> bool {
    responder_cluster(status).is_some()
        || status.message() == NOT_SHARDED
        || (status.code() == Code::NotFound && status.message().starts_with(WRONG_RECEIVER))
}

/// Rejects a request that is addressed to another group than `own`.
pub fn check_receiver_group(metadata: &MetadataMap, own: GroupId) -> Result<(), Status> {
    let group = metadata.get(TO_GROUP_KEY);
    match group.and_then(|group| group.to_str().ok()?.parse().ok().map(GroupId)) {
        Some(group) if group != own => Err(Status::not_found(format!(
            "{WRONG_RECEIVER} shard {group}, but this node belongs to shard {own}"
        ))),
        _ => Ok(()),
    }
}

fn parse_node_id(text: &str) -> Option<NodeId> {
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok().map(NodeId))
        .flatten()
}

type RemovedPredicate = dyn Fn(NodeId) -> bool + Send + Sync;

/// A server layer that rejects misdirected requests before any service sees them.
///
/// It checks these conditions in order:
///
/// - The sender was removed from the cluster: `PERMISSION_DENIED` (see [`is_sender_removed`]).
/// - The cluster ID is wrong or missing, or this node is unbound: `FAILED_PRECONDITION`, with both
///   IDs in the message.
/// - The receiver's node ID is wrong or missing: `NOT_FOUND`.
/// - Another process is accepted as the sending node: `FAILED_PRECONDITION`.
/// - The request is addressed to another process of this node: `ABORTED`.
///
/// Some methods must work before the caller knows this node. [`Self::new`] exempts them by path.
#[derive(Clone)]
pub struct IdentityGuard {
    identity: SharedIdentity,
    any_target_paths: &'static [&'static str],
    any_cluster_paths: &'static [&'static str],
    is_removed: Arc<RemovedPredicate>,
}

impl IdentityGuard {
    /// Creates a guard for the local `identity`.
    ///
    /// Methods in `any_target_paths`, such as `/trellis.v1.Peer/Join`, skip the check of the
    /// receiver's node ID. Those in `any_cluster_paths` also skip the cluster and boot ID checks,
    /// so their handlers must validate the caller. `removed` returns whether a node has been
    /// permanently removed.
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
        // A cluster that replaced another has removed all nodes of the old one, which may still be
        // running. Their requests must not be rejected as coming from removed nodes.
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
                "{WRONG_RECEIVER} node {target}, but this is node {node}"
            )));
        }

        let header_boot_id = |name| header(name).and_then(BootId::parse).unwrap_or_default();
        let Some(from) = from.filter(|_| !is_cluster_exempt) else {
            return Ok(());
        };
        // The receiver's boot ID is meaningful only if the request names this node.
        let expected_boot_id = if to == Some(node) {
            header_boot_id(TO_BOOT_ID_KEY)
        } else {
            BootId::UNKNOWN
        };
        let boot_ids = self.identity.boot_ids();
        match boot_ids.check(from, header_boot_id(FROM_BOOT_ID_KEY), expected_boot_id) {
            Ok(()) => Ok(()),
            Err(BootIdError::WrongSender) => Err(Status::failed_precondition(format!(
                "another process is registered as node {from}"
            ))),
            // The sender will soon learn this process's boot ID, and may retry at once.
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

/// A service whose requests are checked by an [`IdentityGuard`].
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

    /// Returns the headers that node `from` of `cluster` sends to node `to`.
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

    /// Returns the headers that node 2, with `boot_id`, sends to node 1, whose boot ID it believes
    /// to be `to`.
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
        assert!(passes(0, 0), "a tool sends no boot IDs");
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
