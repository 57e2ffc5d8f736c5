//! The operations on [`NodeContext`] that the sessions and tasks of the data plane share.

use std::{sync::Arc, time::Duration};

use tonic::Status;
use tracing::{info, warn};
use trellis_consensus::Consensus;
use trellis_rpc::pb;
use trellis_types::{IncarnationId, Timestamp, TubeName};

use super::{
    NodeContext, ServingState,
    reads::{submit_ready_polls, wait_for_closing_sessions},
};
use crate::{
    CloseReason, KeepReservations, PeerCalls,
    session::{Effects, Phase, SessionTable},
};

impl NodeContext {
    /// Calls `update` with the session table locked, and runs the resulting effects after unlocking it.
    pub(crate) fn with_sessions<R>(&self, update: impl FnOnce(&mut SessionTable) -> R) -> R {
        let (result, effects) = {
            let mut sessions = self.sessions.lock();
            (update(&mut sessions), sessions.take_effects())
        };
        if !effects.is_empty() {
            self.run_effects(effects);
        }
        result
    }

    /// Runs the effects of the session table. The caller must hold neither its lock nor the state machine's.
    pub(crate) fn run_effects(&self, effects: Effects) {
        // Publish the phase before delivering replies, so that a client that reconnects at once finds the node closed.
        if effects.new_phase.is_some() {
            // Publish the current phase and hold the lock meanwhile. The phase in `effects` may be stale, because
            // another task may have fenced the node since.
            let local = self.sessions.lock();
            let phase = local.phase();
            self.serving_state.send_if_modified(|state| {
                let new_state = match phase {
                    Phase::Open(local) => ServingState::Open { incarnation: local },
                    Phase::Opening(_) => ServingState::Closed {
                        reason: "waiting for the cluster",
                    },
                    Phase::Fenced => ServingState::Closed {
                        reason: self.block_reason.borrow().unwrap_or(if self.is_stopping() {
                            "this node is shutting down"
                        } else {
                            "disconnected from the cluster"
                        }),
                    },
                };
                let changed = *state != new_state;
                if changed {
                    info!("{new_state}");
                    *state = new_state;
                }
                changed
            });
            self.phase.send_replace(phase);
        }
        for reply_queue in effects.reply_queues {
            reply_queue.deliver();
        }
        let mut reads = effects.reads;
        if let Some(running) = self.running.get() {
            submit_ready_polls(self, running, &mut reads);
        }
        if !reads.is_empty() {
            self.reads.push(reads);
        }
        if effects.wake_forwarder {
            self.forwarder_wakeup.notify_one();
        }
        if effects.kick_throttled {
            self.timeouts_wakeup.notify_one();
        }
    }

    /// Returns the client for calls to other nodes, or `None` before the data plane has started.
    pub(crate) fn peers(&self) -> Option<Arc<dyn PeerCalls>> {
        self.running.get().map(|running| running.peers.clone())
    }

    pub(crate) fn consensus(&self) -> Option<&Consensus> {
        self.running.get().map(|running| &running.consensus)
    }

    /// See [`wait_for_closing_sessions`].
    pub(crate) async fn wait_for_closing_sessions(&self) {
        if let Some(running) = self.running.get() {
            wait_for_closing_sessions(self, running).await;
        }
    }

    /// Records a ping from a leader with a quorum. It updates the estimate of cluster time and postpones fencing.
    pub(crate) fn on_valid_ping(&self, ping_time: Timestamp) {
        let now = crate::now();
        self.clock.on_ping(ping_time, now);
        *self.last_leader_contact.lock() = Some(now);
    }

    /// Handles the leader's report that the incarnation `ended` is over. The node fences itself if that is its current
    /// one.
    pub(crate) fn on_incarnation_ended(&self, ended: IncarnationId) {
        self.with_sessions(|sessions| {
            if matches!(sessions.phase(), Phase::Open(current) | Phase::Opening(current) if current == ended) {
                warn!(origin = %ended, "the cluster has ended this node's sessions");
                sessions.fence(CloseReason::Fenced);
            }
        });
    }

    /// Returns a read index and the current cluster time. Fails unless this node leads and a majority confirms it.
    pub(crate) async fn read_index(&self) -> Result<(u64, Timestamp), Status> {
        let running = self
            .running
            .get()
            .ok_or_else(|| Status::unavailable("starting"))?;
        let leader = self.leader.lock().clone();
        let leader = leader.ok_or_else(|| Status::failed_precondition("not the leader"))?;
        let index = running
            .consensus
            .read_index()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let timestamp = leader
            .clock(crate::now())
            .ok_or_else(|| Status::unavailable("no majority acknowledges this leader"))?;
        Ok((index, timestamp))
    }

    /// Returns this node's counters, including those of `tube` if it is given.
    pub(crate) fn local_counters(&self, tube: Option<&TubeName>) -> pb::CensusReply {
        let reply = self.with_sessions(|sessions| {
            let tube_refs = tube.map_or((0, 0), |tube| sessions.tube_ref_counts(tube));
            sessions.counters.to_census_reply(tube_refs)
        });
        pb::CensusReply {
            waiting: tube.map_or(0, |tube| self.sharding.notifier.subscriber_count(tube)),
            multi_group_waiters: self.sharding.multi_group_waiters(),
            ..reply
        }
    }

    /// Whether this node believes that it is the leader of `term`.
    pub(crate) fn is_leader_in(&self, term: u64) -> bool {
        self.running
            .get()
            .is_some_and(|running| running.consensus.role().borrow().leader_term() == Some(term))
    }

    /// Whether this node is the only member of its group.
    pub(crate) fn is_single_node(&self) -> bool {
        self.consensus()
            .is_none_or(|consensus| consensus.membership().members.len() <= 1)
    }

    /// Returns how long the reservations of a node that last responded `age` ago remain orphaned. A single node orphans
    /// none, because it is a drop-in replacement for beanstalkd, whose restart releases them.
    pub(crate) fn orphan_ms(&self, age: Duration) -> u64 {
        match self.settings.keep_reservations {
            _ if self.is_single_node() => 0,
            KeepReservations::Ttr => u64::MAX,
            KeepReservations::Lease => {
                let remaining = self.settings.node_lease.saturating_sub(age);
                u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)
            }
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.lock()
    }
}
