//! Delivers some Raft messages a second time, up to three seconds late.
//!
//! A duplicate can arrive after newer messages, in a later term, or at a process that has
//! restarted. TCP does not duplicate messages, but retries after broken connections do.

use std::{cell::RefCell, sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream, stream::BoxStream};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use trellis_consensus::{Member, Transport, TransportResult};
use trellis_rpc::pb;

thread_local! {
    /// The random generator, and the probability of a duplicate per thousand messages.
    static DUPLICATION: RefCell<Option<(StdRng, u32)>> = const { RefCell::new(None) };
}

/// Duplicates `permille` out of a thousand messages from now on, on all nodes.
pub(super) fn set_duplication_rate(seed: u64, permille: u32) {
    DUPLICATION.set(Some((
        StdRng::seed_from_u64(seed ^ 0x7265_7065_6174),
        permille,
    )));
}

/// Decides whether to duplicate a message, and returns the delay of the duplicate.
fn duplicate_delay() -> Option<Duration> {
    DUPLICATION.with_borrow_mut(|duplication| {
        let (random, permille) = duplication.as_mut()?;
        let is_duplicated = random.random_range(0..1_000) < *permille;
        is_duplicated.then(|| Duration::from_millis(random.random_range(1..3_000)))
    })
}

/// A Raft transport that randomly duplicates appends, heartbeats and vote requests.
pub(super) struct DuplicatingTransport(Arc<dyn Transport>);

impl DuplicatingTransport {
    pub(super) fn wrap(transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(Self(transport))
    }
}

impl Transport for DuplicatingTransport {
    fn append(
        &self,
        to: &Member,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::AppendReply>>>>
    {
        let (inner, target) = (self.0.clone(), to.clone());
        let requests = requests.inspect(move |request| {
            if let Some(delay) = duplicate_delay() {
                let (inner, target, request) = (inner.clone(), target.clone(), request.clone());
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    let once = stream::iter([request]).boxed();
                    if let Ok(mut replies) = inner.append(&target, once).await {
                        drop(replies.next().await);
                    }
                });
            }
        });
        self.0.append(to, requests.boxed())
    }

    fn heartbeat(
        &self,
        to: &Member,
        request: pb::AppendRequest,
    ) -> BoxFuture<'static, TransportResult<pb::AppendReply>> {
        if let Some(delay) = duplicate_delay() {
            let (inner, target, request) = (self.0.clone(), to.clone(), request.clone());
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                drop(inner.heartbeat(&target, request).await);
            });
        }
        self.0.heartbeat(to, request)
    }

    fn vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        if let Some(delay) = duplicate_delay() {
            let (inner, target) = (self.0.clone(), to.clone());
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                drop(inner.vote(&target, request).await);
            });
        }
        self.0.vote(to, request)
    }

    fn pre_vote(
        &self,
        to: &Member,
        request: pb::VoteRequest,
    ) -> BoxFuture<'static, TransportResult<pb::VoteReply>> {
        self.0.pre_vote(to, request)
    }

    fn snapshot(
        &self,
        to: &Member,
        parts: BoxStream<'static, pb::SnapshotPart>,
    ) -> BoxFuture<'static, TransportResult<BoxStream<'static, TransportResult<pb::SnapshotReply>>>>
    {
        self.0.snapshot(to, parts)
    }

    fn transfer_leader(
        &self,
        to: &Member,
        request: pb::TransferRequest,
    ) -> BoxFuture<'static, TransportResult<pb::TransferReply>> {
        self.0.transfer_leader(to, request)
    }
}
