//! What the tasks of a node, its leader's task and its sessions ask of its core.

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
    /// Does something to the origin under its lock, and what follows from it outside.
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

    pub(crate) fn run_effects(&self, effects: Effects) {
        // Before any client hears that it is over: one that comes back at once finds closed doors.
        if effects.new_phase.is_some() {
            // As it is now, and nobody changes it meanwhile: these effects may have been taken a while
            // ago, and somebody else may have fenced since.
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

    /// The other nodes, once this one takes part.
    pub(crate) fn peers(&self) -> Option<Arc<dyn PeerCalls>> {
        self.running.get().map(|running| running.peers.clone())
    }

    pub(crate) fn consensus(&self) -> Option<&Consensus> {
        self.running.get().map(|running| &running.consensus)
    }

    /// See [`until_departed`].
    pub(crate) async fn wait_for_closing_sessions(&self) {
        if let Some(running) = self.running.get() {
            wait_for_closing_sessions(self, running).await;
        }
    }

    /// A ping of a leader that counts has come.
    pub(crate) fn on_valid_ping(&self, ping_time: Timestamp) {
        let now = crate::now();
        self.clock.on_ping(ping_time, now);
        *self.last_leader_contact.lock() = Some(now);
    }

    /// The leader says that the machine has ended this origin.
    pub(crate) fn on_incarnation_ended(&self, ended: IncarnationId) {
        self.with_sessions(|sessions| {
            if matches!(sessions.phase(), Phase::Open(current) | Phase::Opening(current) if current == ended) {
                warn!(origin = %ended, "the cluster has ended this node's sessions");
                sessions.fence(CloseReason::Fenced);
            }
        });
    }

    /// Only a leader that a majority acknowledges answers.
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

    /// Whether this node was elected in `term` and nobody after it, as far as it knows.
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

    /// How long the reservations of a node that was last heard `age` ago are still kept. A single node keeps none,
    /// because it is a drop-in replacement for beanstalkd, whose restart releases them.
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
