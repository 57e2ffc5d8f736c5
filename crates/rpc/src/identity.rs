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

use crate::{Start, Starts, starts::Mistaken};

const CLUSTER: &str = "trellis-cluster";
const FROM: &str = "trellis-from";
const TO: &str = "trellis-to";
const FROM_START: &str = "trellis-from-start";
const TO_START: &str = "trellis-to-start";
const REMOVED: &str = "trellis-removed";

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
    starts: Starts,
    mistaken: Arc<AtomicBool>,
}

impl SharedIdentity {
    /// Starts as `identity`, and does not say which process of it this is.
    pub fn new(identity: Identity) -> Self {
        Self::started(identity, Start::UNKNOWN)
    }

    /// Starts as process `start` of `identity`.
    pub fn started(identity: Identity, start: Start) -> Self {
        Self {
            identity: Arc::new(RwLock::new(identity)),
            starts: Starts::new(start),
            mistaken: Arc::default(),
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
    pub fn is_mistaken(&self) -> bool {
        self.mistaken.load(Ordering::Relaxed)
    }

    /// Which process counts as which node.
    pub fn starts(&self) -> &Starts {
        &self.starts
    }

    /// Says in `metadata` that this node asks `to`; nobody in particular for `NodeId(0)`.
    pub(crate) fn sign(&self, metadata: &mut MetadataMap, to: NodeId) -> Result<(), Status> {
        let identity = self.get();
        let mut insert = |key, value: String| {
            let value = MetadataValue::try_from(value)
                .map_err(|_| Status::internal("a node identity must be hexadecimal"))?;
            metadata.insert(key, value);
            Ok::<_, Status>(())
        };
        insert(CLUSTER, identity.cluster.to_string())?;
        insert(FROM, identity.node.to_string())?;
        if to != NodeId::default() {
            insert(TO, to.to_string())?;
        }
        // An older node does not look at them.
        let starts = [
            (FROM_START, self.starts.own()),
            (TO_START, self.starts.of(to)),
        ];
        for (key, start) in starts {
            if start != Start::UNKNOWN {
                insert(key, start.to_string())?;
            }
        }
        Ok(())
    }
}

/// Who sent a request; `None` if it does not say.
pub fn sender(metadata: &MetadataMap) -> Option<NodeId> {
    node_id(metadata.get(FROM)?.to_str().ok()?)
}

/// The cluster of who sent a request; `None` if it says none.
pub fn sender_cluster(metadata: &MetadataMap) -> Option<ClusterId> {
    let cluster = ClusterId::parse(metadata.get(CLUSTER)?.to_str().ok()?)?;
    (cluster != ClusterId::NONE).then_some(cluster)
}

/// The cluster of a node that refused a request because the caller belongs to another one.
pub fn other_cluster(status: &Status) -> Option<ClusterId> {
    ClusterId::parse(status.metadata().get(CLUSTER)?.to_str().ok()?)
}

/// Whether a request was refused because its sender was removed from the cluster for ever.
pub fn is_removed(status: &Status) -> bool {
    status.metadata().contains_key(REMOVED)
}

fn node_id(text: &str) -> Option<NodeId> {
    (text.len() == 16)
        .then(|| u64::from_str_radix(text, 16).ok().map(NodeId))
        .flatten()
}

type Removed = dyn Fn(NodeId) -> bool + Send + Sync;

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
    any_target: &'static [&'static str],
    any_cluster: &'static [&'static str],
    removed: Arc<Removed>,
}

impl IdentityGuard {
    /// Guards for `identity`. Paths (`/trellis.v1.Peer/Hello`) in `any_target` may come without or
    /// with another target, those in `any_cluster` also with another cluster: their handlers look
    /// themselves. `removed` tells whether a node id was removed for ever.
    pub fn new(
        identity: SharedIdentity,
        any_target: &'static [&'static str],
        any_cluster: &'static [&'static str],
        removed: impl Fn(NodeId) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            identity,
            any_target,
            any_cluster,
            removed: Arc::new(removed),
        }
    }

    fn check(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let Identity { cluster, node } = self.identity.get();

        let theirs = header(CLUSTER)
            .and_then(ClusterId::parse)
            .unwrap_or(ClusterId::NONE);
        let from = header(FROM).and_then(node_id);
        // A cluster that took another one's place has removed all nodes of that, and the other may live.
        let is_ours = theirs == cluster || theirs == ClusterId::NONE;
        if is_ours && from.is_some_and(|from| (self.removed)(from)) {
            let mut status = Status::permission_denied(
                "this node was removed from the cluster and can only join as a new one",
            );
            status
                .metadata_mut()
                .insert(REMOVED, MetadataValue::from_static("1"));
            return Err(status);
        }

        let any_cluster = self.any_cluster.contains(&path);
        if !any_cluster && (theirs != cluster || cluster == ClusterId::NONE) {
            self.identity.mistaken.store(true, Ordering::Relaxed);
            let mut status = Status::failed_precondition(format!(
                "this node belongs to cluster {cluster}, the caller to cluster {theirs}"
            ));
            if let Ok(value) = MetadataValue::try_from(cluster.to_string()) {
                status.metadata_mut().insert(CLUSTER, value);
            }
            return Err(status);
        }

        let to = header(TO).and_then(node_id);
        if !any_cluster && !self.any_target.contains(&path) && to != Some(node) {
            let asked = to.unwrap_or_default();
            return Err(Status::not_found(format!(
                "the request is for node {asked}, but this is node {node}"
            )));
        }

        let start = |name| header(name).and_then(Start::parse).unwrap_or_default();
        let Some(from) = from.filter(|_| !any_cluster) else {
            return Ok(());
        };
        // A request for anybody may have been meant for somebody else.
        let meant_for = match to == Some(node) {
            true => start(TO_START),
            false => Start::UNKNOWN,
        };
        let starts = self.identity.starts();
        match starts.check(from, start(FROM_START), meant_for) {
            Ok(()) => Ok(()),
            Err(Mistaken::Sender) => Err(Status::failed_precondition(format!(
                "another process is registered as node {from}"
            ))),
            // The sender is about to hear who this is, and may try again at once.
            Err(Mistaken::Receiver) => Err(Status::aborted(format!(
                "this is another process of node {node}"
            ))),
        }
    }
}

impl<S> Layer<S> for IdentityGuard {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded {
            guard: self.clone(),
            inner,
        }
    }
}

/// A service behind an [`IdentityGuard`].
#[derive(Clone)]
pub struct Guarded<S> {
    guard: IdentityGuard,
    inner: S,
}

impl<S, B, R> Service<http::Request<B>> for Guarded<S>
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

    const ME: Identity = Identity {
        cluster: ClusterId(5),
        node: NodeId(1),
    };

    fn guard() -> IdentityGuard {
        IdentityGuard::new(SharedIdentity::new(ME), &["/Hello"], &["/Bind"], |node| {
            node == NodeId(666)
        })
    }

    /// The headers that node `from` of `cluster` sends to `to`.
    fn signed(cluster: u128, from: u64, to: u64) -> http::HeaderMap {
        let identity = Identity {
            cluster: ClusterId(cluster),
            node: NodeId(from),
        };
        let mut metadata = MetadataMap::new();
        SharedIdentity::new(identity)
            .sign(&mut metadata, NodeId(to))
            .expect("hexadecimal");
        metadata.into_headers()
    }

    #[test]
    fn a_request_for_this_node_passes() {
        assert!(guard().check("/Vote", &signed(5, 2, 1)).is_ok());
    }

    #[test]
    fn a_request_of_another_cluster_learns_both_ids() {
        let guard = guard();
        assert!(!guard.identity.is_mistaken());
        let refused = guard.check("/Vote", &signed(6, 2, 1)).expect_err("refused");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert_eq!(other_cluster(&refused), Some(ClusterId(5)));
        assert!(refused.message().contains(&ClusterId(6).to_string()));
        assert!(guard.identity.is_mistaken());
        assert!(guard.check("/Bind", &signed(6, 2, 1)).is_ok());
    }

    #[test]
    fn a_replacement_behind_a_dead_nodes_name_does_not_answer_for_it() {
        let refused = guard()
            .check("/Vote", &signed(5, 2, 9))
            .expect_err("refused");
        assert_eq!(refused.code(), Code::NotFound);
        let refused = guard()
            .check("/Vote", &signed(5, 2, 0))
            .expect_err("refused");
        assert_eq!(refused.code(), Code::NotFound);
        assert!(guard().check("/Hello", &signed(5, 2, 9)).is_ok());
        assert!(guard().check("/Hello", &signed(5, 2, 0)).is_ok());
    }

    #[test]
    fn a_removed_node_is_told_so() {
        let refused = guard()
            .check("/Hello", &signed(5, 666, 1))
            .expect_err("refused");
        assert!(is_removed(&refused));
        assert!(guard().check("/Bind", &signed(6, 666, 1)).is_ok());
    }

    /// What process `start` of node 2 sends to node 1, which it takes for process `to`.
    fn signed_by(start: u64, to: u64) -> http::HeaderMap {
        let identity = Identity {
            node: NodeId(2),
            ..ME
        };
        let two = SharedIdentity::started(identity, Start(start));
        two.starts().admit(ME.node, Start(to));
        let mut metadata = MetadataMap::new();
        two.sign(&mut metadata, ME.node).expect("hexadecimal");
        metadata.into_headers()
    }

    #[test]
    fn of_two_processes_under_one_id_the_first_counts_until_somebody_has_looked() {
        let guard = IdentityGuard::new(
            SharedIdentity::started(ME, Start(11)),
            &[],
            &["/Hello"],
            |_| false,
        );
        let passes = |start, to| guard.check("/Vote", &signed_by(start, to)).is_ok();
        assert!(passes(21, 11));
        assert!(!passes(22, 11), "a copy");
        assert!(!passes(21, 12), "meant for a copy of this node");
        assert!(passes(0, 0), "an older version does not say");
        assert!(
            passes(21, 0),
            "nor does one that has not heard this node yet"
        );
        assert!(guard.check("/Hello", &signed_by(22, 11)).is_ok());

        guard.identity.starts().admit(NodeId(2), Start(22));
        assert!(passes(22, 11) && !passes(21, 11), "the first one is gone");
    }

    #[test]
    fn an_unbound_node_belongs_to_no_cluster_not_even_to_none() {
        let guard = guard();
        guard.identity.set_cluster(ClusterId::NONE);
        assert!(guard.check("/Vote", &signed(0, 2, 1)).is_err());
    }
}
