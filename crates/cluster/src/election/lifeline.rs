//! The `Lifeline` stream that every follower keeps open to its leader (design 14.2).
//!
//! The stream carries the leader's verdicts on which nodes are slow, and the leader's resignation.
//! If the stream breaks and a new connection is refused, the leader's host is up but its process
//! has exited.

use std::{
    future::pending,
    time::{Duration, Instant},
};

use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::info;
use trellis_consensus::{Consensus, Member, Role, time};
use trellis_rpc::{ChannelKind, pb};
use trellis_types::NodeId;

use crate::ClusterContext;

const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A follower accepts no entries for this long after its leader resigns. The followers compare
/// their logs to choose a successor, and that successor could lose the election if other logs grew
/// before the vote.
const APPEND_PAUSE: Duration = Duration::from_secs(1);

/// The minimum time between two [`APPEND_PAUSE`]s in one term. If the followers cannot elect a
/// successor, the leader may resign repeatedly, and each pause would stop all writes.
const APPEND_PAUSE_INTERVAL: Duration = Duration::from_secs(15);

/// Keeps a `Lifeline` stream open to the current leader, to learn when it resigns or exits. While
/// that leader refuses connections, `exited_term` holds its term. Returns when consensus stops.
pub(super) async fn watch_leaders(
    context: &ClusterContext,
    consensus: &Consensus,
    exited_term: &watch::Sender<Option<u64>>,
) {
    let mut role = consensus.role();
    loop {
        let current = *role.borrow_and_update();
        let follow = async {
            let Role::Follower {
                term,
                leader: Some(leader),
            } = current
            else {
                return pending().await;
            };
            let lifeline = Lifeline {
                context,
                consensus,
                exited_term,
                term,
                paused_at: None,
            };
            lifeline.keep_open(leader).await;
        };
        tokio::select! {
            // Check the role first, so that a former leader's last message is not mistaken for a
            // message from the new leader.
            biased;
            changed = role.changed() => if changed.is_err() { return },
            () = follow => {}
        }
    }
}

/// A follower's state for the stream on which it watches the leader of one term.
struct Lifeline<'a> {
    context: &'a ClusterContext,
    consensus: &'a Consensus,
    exited_term: &'a watch::Sender<Option<u64>>,
    term: u64,
    paused_at: Option<Instant>,
}

impl Lifeline<'_> {
    /// Reopens the stream whenever it breaks, and checks whether the leader has exited. Never
    /// returns.
    async fn keep_open(mut self, leader: NodeId) {
        let (context, term) = (self.context, self.term);
        loop {
            if let Some(leader) = context.membership().members.remove(&leader) {
                self.adopt_verdicts(&leader).await;
                let has_exited = context.peers.is_connection_refused(&leader.address).await;
                let before = self.exited_term.send_replace(has_exited.then_some(term));
                if has_exited && before != Some(term) {
                    info!(
                        leader = leader.name,
                        term, "the leader's process has exited"
                    );
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Opens the `Lifeline` stream to `leader`, and stores each update on which nodes are slow and
    /// whether the leader has resigned. Returns when the stream breaks or cannot be opened.
    async fn adopt_verdicts(&mut self, leader: &Member) -> Option<()> {
        let context = self.context;
        // Use the heartbeat connection. On any other, the leader's messages on this stream could be
        // stuck behind a large message that a faulty link never delivers.
        let mut peer = context
            .peers
            .peer_client(leader.id, &leader.address, ChannelKind::Heartbeat)
            .ok()?;
        let call = timeout(OPEN_TIMEOUT, peer.lifeline(pb::LifelineRequest {}));
        let mut stream = call.await.ok()?.ok()?.into_inner();
        // The leader is running. An earlier refused connection may have been due to a firewall.
        self.exited_term.send_replace(None);
        loop {
            context.set_verdicts(stream.message().await.ok()??.into());
            let may_pause = self
                .paused_at
                .is_none_or(|at| time::since(at) >= APPEND_PAUSE_INTERVAL);
            if may_pause && context.has_leader_resigned(self.term) {
                self.consensus.pause_appends(self.term, APPEND_PAUSE);
                self.paused_at = Some(time::now());
            }
        }
    }
}
