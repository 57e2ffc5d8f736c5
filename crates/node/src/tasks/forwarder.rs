//! The task that streams this node's batches to the current leader.
//!
//! A stream is bound to one leader, term and incarnation. It ends when any of them changes, on any
//! error, or when the pings stop. The next stream starts by resending every batch that this node
//! has not applied, and there is no other retransmission. The task also answers the leader's pings,
//! which carry the cluster time and the delivery lease. See design 5.6.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tracing::debug;
use trellis_consensus::{Consensus, Role, time};
use trellis_rpc::pb::{self, forward_downstream::FromLeader, forward_upstream::ToLeader};
use trellis_types::{IncarnationId, NodeId, Timestamp};

use super::leader::{Downstream, IncomingStream, open_local_stream};
use crate::{
    PeerCalls,
    context::NodeContext,
    incidents::IncidentReport,
    session::{DeliveryLease, Phase},
};

/// The capacity of a stream's outgoing channel. It holds all batches in flight, with space left for
/// pongs.
const UPSTREAM_MESSAGES_MAX: usize = 64;
/// A stream is closed if no ping arrives within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// A ping proves that the leader is valid only if a majority acknowledged that leader within this
/// time (design 7.5).
const QUORUM_AGE_MAX_MS: u64 = 1_000;
/// The padding of a pong, if the leader asks for it. It fills several jumbo frames, and takes
/// noticeable time on a link of a few Mbit/s.
const PADDING_BYTES: usize = 64 * 1024;

/// Keeps a stream open to the leader while this node has an incarnation. Returns when consensus
/// stops.
pub(crate) async fn run_forwarder(
    context: Arc<NodeContext>,
    consensus: Consensus,
    peers: Arc<dyn PeerCalls>,
) {
    let mut role = consensus.role();
    let mut phase = context.phase.subscribe();
    let mut backoff = BACKOFF_MIN;
    loop {
        let target = leader_and_term(*role.borrow_and_update());
        let incarnation = incarnation_of(*phase.borrow_and_update());
        let (Some((leader, term)), Some(incarnation)) = (
            target.map(|(leader, term)| (leader.unwrap_or(context.node_id), term)),
            incarnation,
        ) else {
            tokio::select! {
                changed = role.changed() => if changed.is_err() { return },
                changed = phase.changed() => if changed.is_err() { return },
            }
            continue;
        };
        let stream = ForwardStream {
            context: &context,
            consensus: &consensus,
            incarnation,
            leader,
            term,
        };
        if stream
            .run(&peers, &mut role.clone(), &mut phase.clone())
            .await
        {
            backoff = BACKOFF_MIN;
        } else {
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        // Reconnect at once if the role or phase changes, and otherwise after the backoff.
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = phase.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(backoff) => {}
        }
    }
}

/// Returns the leader and its term, if a leader is known. The node ID is `None` if this node is the
/// leader.
fn leader_and_term(role: Role) -> Option<(Option<NodeId>, u64)> {
    match role {
        Role::Leader { term } => Some((None, term)),
        Role::Follower {
            term,
            leader: Some(leader),
        }
        | Role::Learner {
            term,
            leader: Some(leader),
        } => Some((Some(leader), term)),
        _ => None,
    }
}

fn incarnation_of(phase: Phase) -> Option<IncarnationId> {
    match phase {
        Phase::Opening(incarnation) | Phase::Open(incarnation) => Some(incarnation),
        Phase::Fenced => None,
    }
}

struct ForwardStream<'a> {
    context: &'a Arc<NodeContext>,
    consensus: &'a Consensus,
    incarnation: IncarnationId,
    leader: NodeId,
    term: u64,
}

impl ForwardStream<'_> {
    /// Opens the stream and runs it until it ends. Returns whether any ping was received.
    async fn run(
        &self,
        peers: &Arc<dyn PeerCalls>,
        role: &mut watch::Receiver<Role>,
        phase: &mut watch::Receiver<Phase>,
    ) -> bool {
        let (upstream, downstream) = match self.open(peers).await {
            Ok(stream) => stream,
            Err(error) => {
                debug!(leader = %self.leader, %error, "no stream to the leader");
                return false;
            }
        };
        let received_ping = self.exchange(&upstream, downstream, role, phase).await;
        if let Upstream::Local(stream) = upstream {
            stream.close().await;
        }
        received_ping
    }

    /// Sends batches and answers pings until the stream must end. Returns whether any ping was
    /// received.
    async fn exchange(
        &self,
        upstream: &Upstream,
        mut downstream: Downstream,
        role: &mut watch::Receiver<Role>,
        phase: &mut watch::Receiver<Phase>,
    ) -> bool {
        let resets_at_open = self.context.with_sessions(|table| table.stream_resets());
        for (_, batch) in self
            .context
            .with_sessions(|table| table.inflight_batches(self.incarnation))
        {
            if !upstream.send(ToLeader::Batch(batch)).await {
                return false;
            }
        }
        let mut received_ping = false;
        // Only a ping extends this deadline. Sending batches does not.
        let mut ping_deadline = tokio::time::Instant::now() + PING_TIMEOUT;
        // The delivery lease from the latest ping, and the index that this node must apply before
        // it uses that lease.
        let mut pending_lease: Option<(u64, DeliveryLease)> = None;
        let mut applied = self.consensus.applied();
        loop {
            while let Some((_, batch)) = self
                .context
                .with_sessions(|table| table.send_next(self.incarnation))
            {
                if !upstream.send(ToLeader::Batch(batch)).await {
                    return received_ping;
                }
            }
            if self.context.with_sessions(|table| table.stream_resets()) != resets_at_open {
                return received_ping;
            }
            if let Some((_, pending_lease)) = pending_lease.take_if(|(min_applied_index, _)| {
                *applied.borrow_and_update() >= *min_applied_index
            }) {
                let now = time::now();
                self.context.with_sessions(|table| {
                    table.extend_delivery_lease(self.incarnation, pending_lease, now)
                });
            }
            tokio::select! {
                message = tokio::time::timeout_at(ping_deadline, downstream.next()) => {
                    let ping = match message {
                        Ok(Some(Ok(pb::ForwardDownstream { from_leader: Some(FromLeader::Ping(ping)) }))) => ping,
                        Ok(end) => {
                            debug!(leader = %self.leader, ?end, "the stream to the leader ended");
                            return received_ping;
                        }
                        Err(_) => {
                            debug!(leader = %self.leader, "the leader does not respond");
                            return received_ping;
                        }
                    };
                    received_ping = true;
                    ping_deadline = tokio::time::Instant::now() + PING_TIMEOUT;
                    let number = ping.number;
                    self.on_ping(&ping);
                    if ping.incarnation_ended {
                        return true;
                    }
                    let expiry = Timestamp(ping.lease_expiry_ms);
                    let term = self.term;
                    pending_lease = Some((ping.lease_min_applied_index, DeliveryLease { term, expiry }));
                    let applied = *applied.borrow();
                    let IncidentReport { total: incidents, queues: queue_incidents } = self.context.incidents();
                    let padding = self.padding(&ping);
                    let next_sequence = self.context.sessions.lock().next_sequence();
                    let pong = pb::Pong { number, applied, incidents, queue_incidents, padding, next_sequence };
                    if !upstream.send(ToLeader::Pong(pong)).await {
                        return true;
                    }
                }
                changed = applied.changed(), if pending_lease.is_some() => {
                    if changed.is_err() {
                        return received_ping;
                    }
                }
                () = self.context.forwarder_wakeup.notified() => {
                    // Yielding lets the other tasks that are ready to run add their commands to the
                    // same batch.
                    let concurrency = self.context.sessions.lock().outbound.batches.concurrency;
                    if !concurrency.is_sequential() {
                        tokio::task::yield_now().await;
                    }
                }
                changed = role.changed() => {
                    let target = leader_and_term(*role.borrow_and_update());
                    let leader = target.map(|(leader, term)| (leader.unwrap_or(self.context.node_id), term));
                    if changed.is_err() || leader != Some((self.leader, self.term)) {
                        return received_ping;
                    }
                }
                changed = phase.changed() => {
                    if changed.is_err() || incarnation_of(*phase.borrow_and_update()) != Some(self.incarnation) {
                        return received_ping;
                    }
                }
            }
        }
    }

    async fn open(&self, peers: &Arc<dyn PeerCalls>) -> Result<(Upstream, Downstream), Status> {
        if self.leader == self.context.node_id {
            let opened = open_local_stream(self.context, self.incarnation, self.term).await;
            let (stream, downstream) =
                opened.map_err(|reason| Status::unavailable(reason.as_str_name()))?;
            return Ok((Upstream::Local(stream), downstream));
        }
        let (sender, messages) = mpsc::channel(UPSTREAM_MESSAGES_MAX);
        let downstream = tokio::time::timeout(OPEN_TIMEOUT, peers.forward(self.leader, messages))
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out opening the stream")))?;
        let upstream = Upstream::Remote(sender);
        let open = ToLeader::Open(pb::ForwardOpen {
            incarnation: Some(self.incarnation.into()),
            term: self.term,
        });
        if upstream.send(open).await {
            Ok((upstream, downstream))
        } else {
            Err(Status::unavailable("the stream was closed"))
        }
    }

    /// A slow node sends no padding while it has clients, because that could block their commands.
    fn padding(&self, ping: &pb::Ping) -> Bytes {
        let is_slow = || self.context.slow_since.borrow().is_some();
        let has_clients = || !self.context.sessions.lock().session_ids().is_empty();
        if !ping.wants_padding || (is_slow() && has_clients()) {
            return Bytes::new();
        }
        vec![0; PADDING_BYTES].into()
    }

    fn on_ping(&self, ping: &pb::Ping) {
        self.context
            .leader_commit
            .store(ping.commit_index, Ordering::Relaxed);
        if ping.quorum_age_ms <= QUORUM_AGE_MAX_MS {
            self.context
                .on_valid_ping(Timestamp(ping.cluster_time_ms), ping.wall_ms);
        }
        if ping.incarnation_ended {
            self.context.on_incarnation_ended(self.incarnation);
        }
    }
}

/// The sending side of a forward stream.
enum Upstream {
    Remote(mpsc::Sender<pb::ForwardUpstream>),
    /// This node is the leader.
    Local(IncomingStream),
}

impl Upstream {
    /// Returns false if the stream is full or closed. The caller must then end it.
    async fn send(&self, message: ToLeader) -> bool {
        match self {
            Self::Remote(sender) => {
                let to_leader = Some(message);
                sender.try_send(pb::ForwardUpstream { to_leader }).is_ok()
            }
            Self::Local(stream) => stream.receive(message).await.is_ok(),
        }
    }
}
