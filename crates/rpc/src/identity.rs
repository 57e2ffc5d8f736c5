//! Identifies the sender and the intended receiver of requests between nodes.
//!
//! An address does not identify a node: a replacement, a node of another cluster or a process with
//! a copied data directory can take it over. None of them may vote or acknowledge entries on the
//! node's behalf. The client therefore writes its cluster ID, both node IDs and both [`BootId`]s,
//! as far as it knows them, into the gRPC metadata. On the server, [`IdentityGuard`] checks them
//! before any service sees the request. The IDs are public, so the client also sends its
//! [`NodeSecret`]. See design 12.2, ADR 0010 and ADR 0057.

use std::{
    fmt,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures::future::{BoxFuture, Either};
use parking_lot::RwLock;
use tonic::{
    Code, Status,
    metadata::{AsciiMetadataValue, MetadataMap, MetadataValue},
};
use tower::{Layer, Service, ServiceExt as _};
use trellis_types::{GroupId, NodeId};

use crate::{BootId, Fingerprint, NodeSecret, PeerBootIds, boot_id::BootIdError, network::Source};

// The gRPC metadata keys. They are part of the wire format.
const CLUSTER_KEY: &str = "trellis-cluster";
const FROM_KEY: &str = "trellis-from";
const TO_KEY: &str = "trellis-to";
const FROM_BOOT_ID_KEY: &str = "trellis-from-start";
const TO_BOOT_ID_KEY: &str = "trellis-to-start";
const SECRET_KEY: &str = "trellis-secret";
const REMOVED_KEY: &str = "trellis-removed";
const NOT_ADMITTED_KEY: &str = "trellis-not-admitted";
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
    secret: Option<NodeSecret>,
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
            secret: None,
            saw_foreign_request: Arc::default(),
        }
    }

    /// Sends `secret` with every request.
    #[must_use]
    pub fn with_secret(mut self, secret: NodeSecret) -> Self {
        self.secret = Some(secret);
        self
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
        if let Some(secret) = &self.secret {
            let mut value = AsciiMetadataValue::try_from(secret.to_hex())
                .map_err(|_| Status::internal("a node's secret must be hexadecimal"))?;
            // This keeps it out of debug output, and out of HTTP/2's compression table.
            value.set_sensitive(true);
            metadata.insert(SECRET_KEY, value);
        }
        Ok(())
    }
}

/// What a request says about its sender.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// `NodeId(0)` if the request names no sender.
    pub node: NodeId,
    /// `None` if the sender is unbound.
    pub cluster: Option<ClusterId>,
    /// The fingerprint of the secret that the request carries.
    pub fingerprint: Option<Fingerprint>,
    /// Where its connection comes from. It serves only for the log of refusals.
    pub source: Option<IpAddr>,
}

impl Caller {
    pub fn from_metadata(metadata: &MetadataMap) -> Self {
        Self::from_headers(metadata.as_ref())
    }

    fn from_headers(headers: &http::HeaderMap) -> Self {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let cluster = header(CLUSTER_KEY).and_then(ClusterId::parse);
        let secret = header(SECRET_KEY).and_then(|text| NodeSecret::parse(text.as_bytes()));
        Self {
            node: header(FROM_KEY).and_then(parse_node_id).unwrap_or_default(),
            cluster: cluster.filter(|cluster| *cluster != ClusterId::NONE),
            fingerprint: secret.as_ref().map(NodeSecret::fingerprint),
            source: None,
        }
    }
}

/// Decides whose calls a node accepts.
pub trait Admission: Send + Sync + 'static {
    /// Whether the caller is known now. This runs for every request, so it must be quick.
    fn is_admitted(&self, caller: &Caller) -> bool;

    /// Tries briefly to recognize a caller that is not known yet. The error is sent to the caller.
    fn wait_for(&self, caller: Caller) -> BoxFuture<'static, Result<(), Status>>;
}

/// Returns the rejection of a caller that is not admitted. Its code makes callers retry.
pub fn not_admitted(message: String) -> Status {
    let mut status = Status::unavailable(message);
    status
        .metadata_mut()
        .insert(NOT_ADMITTED_KEY, MetadataValue::from_static("1"));
    status
}

/// Whether `status` was created by [`not_admitted`].
pub fn is_not_admitted(status: &Status) -> bool {
    status.metadata().contains_key(NOT_ADMITTED_KEY)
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

/// A server layer that rejects misdirected requests and unknown callers before any service sees
/// them.
///
/// It checks these conditions in order:
///
/// - The sender was removed from the cluster: `PERMISSION_DENIED` (see [`is_sender_removed`]).
/// - The cluster ID is wrong or missing, or this node is unbound: `FAILED_PRECONDITION`, with both
///   IDs in the message.
/// - The receiver's node ID is wrong or missing: `NOT_FOUND`.
/// - The sender is not admitted: the error of [`Admission::wait_for`].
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
    admission: Option<Arc<dyn Admission>>,
    open_paths: &'static [&'static str],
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
            admission: None,
            open_paths: &[],
        }
    }

    /// Lets only the callers that `admission` admits reach a method that is not in `open_paths`.
    #[must_use]
    pub fn with_admission(
        mut self,
        admission: Arc<dyn Admission>,
        open_paths: &'static [&'static str],
    ) -> Self {
        self.admission = Some(admission);
        self.open_paths = open_paths;
        self
    }

    /// Returns the wait for the caller's admission, or `None` if the request needs none.
    fn pending_admission<B>(
        &self,
        request: &http::Request<B>,
    ) -> Option<BoxFuture<'static, Result<(), Status>>> {
        let admission = self.admission.as_ref()?;
        let caller = Caller::from_headers(request.headers());
        if self.open_paths.contains(&request.uri().path()) || admission.is_admitted(&caller) {
            return None;
        }
        let source = request.extensions().get::<Source>();
        let source = source.and_then(|source| source.0);
        Some(admission.wait_for(Caller { source, ..caller }))
    }

    fn check_ids(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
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

        Ok(())
    }

    /// This accepts the first boot ID that it sees for a node, so the caller must be admitted.
    fn check_boot_ids(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
        if self.any_cluster_paths.contains(&path) {
            return Ok(());
        }
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let header_boot_id = |name| header(name).and_then(BootId::parse).unwrap_or_default();
        let Some(from) = header(FROM_KEY).and_then(parse_node_id) else {
            return Ok(());
        };
        let node = self.identity.get().node;
        let to = header(TO_KEY).and_then(parse_node_id);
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

impl<S> GuardedService<S> {
    /// Passes `request` on if `admission` and the remaining check succeed.
    async fn call_after<B, R>(
        self,
        admission: BoxFuture<'static, Result<(), Status>>,
        request: http::Request<B>,
    ) -> Result<http::Response<R>, S::Error>
    where
        S: Service<http::Request<B>, Response = http::Response<R>>,
        R: Default,
    {
        if let Err(status) = admission.await {
            return Ok(status.into_http());
        }
        let checked = self
            .guard
            .check_boot_ids(request.uri().path(), request.headers());
        if let Err(status) = checked {
            return Ok(status.into_http());
        }
        self.inner.oneshot(request).await
    }
}

impl<S, B, R> Service<http::Request<B>> for GuardedService<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    B: Send + 'static,
    R: Default + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let path = request.uri().path();
        let headers = request.headers();
        let mut checked = self.guard.check_ids(path, headers);
        if checked.is_ok() {
            if let Some(admission) = self.guard.pending_admission(&request) {
                return Either::Right(Box::pin(self.clone().call_after(admission, request)));
            }
            checked = self.guard.check_boot_ids(path, headers);
        }
        match checked {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(Box::pin(async move { Ok(status.into_http()) })),
        }
    }
}

#[cfg(test)]
mod tests;
