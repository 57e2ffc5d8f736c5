//! What the tasks of a node, its leader's task and its sessions ask of its core.

use std::{sync::Arc, time::Duration};

use tonic::Status;
use tracing::{info, warn};
use trellis_consensus::Consensus;
use trellis_rpc::pb;
use trellis_types::{OriginId, Timestamp, TubeName};

use super::{
    DoorState, Inner,
    reads::{submit_ready_polls, until_departed},
};
use crate::{
    CloseReason, KeepReservations, PeerCalls,
    origin::{Effects, Origin, Phase},
};

impl Inner {
    /// Does something to the origin under its lock, and what follows from it outside.
    pub(crate) fn with_origin<R>(&self, act: impl FnOnce(&mut Origin) -> R) -> R {
        let (result, effects) = {
            let mut origin = self.origin.lock();
            (act(&mut origin), origin.take_effects())
        };
        if !effects.is_empty() {
            self.perform(effects);
        }
        result
    }

    pub(crate) fn perform(&self, effects: Effects) {
        // Before any client hears that it is over: one that comes back at once finds closed doors.
        if effects.phase.is_some() {
            // As it is now, and nobody changes it meanwhile: these effects may have been taken a while
            // ago, and somebody else may have fenced since.
            let origin = self.origin.lock();
            let phase = origin.phase();
            self.doors.send_if_modified(|doors| {
                let new = match phase {
                    Phase::Open(origin) => DoorState::Open { origin },
                    Phase::Opening(_) => DoorState::Closed {
                        why: "waiting for the cluster",
                    },
                    Phase::Fenced => DoorState::Closed {
                        why: self.shut.borrow().unwrap_or(if self.is_stopping() {
                            "this node is shutting down"
                        } else {
                            "disconnected from the cluster"
                        }),
                    },
                };
                let changed = *doors != new;
                if changed {
                    info!("{new}");
                    *doors = new;
                }
                changed
            });
            self.phase.send_replace(phase);
        }
        for line in effects.lines {
            line.deliver();
        }
        let mut tickets = effects.tickets;
        if let Some(running) = self.running.get() {
            submit_ready_polls(self, running, &mut tickets);
        }
        if !tickets.is_empty() {
            self.reads.push(tickets);
        }
        if effects.wake {
            self.forward_wake.notify_one();
        }
        if effects.rests {
            self.look.notify_one();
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
    pub(crate) async fn until_departed(&self) {
        if let Some(running) = self.running.get() {
            until_departed(self, running).await;
        }
    }

    /// A ping of a leader that counts has come.
    pub(crate) fn leader_counts(&self, at: Timestamp) {
        let now = crate::now();
        self.clocks.sample(at, now);
        *self.heard.lock() = Some(now);
    }

    /// The leader says that the machine has ended this origin.
    pub(crate) fn origin_is_over(&self, over: OriginId) {
        self.with_origin(|origin| {
            if matches!(origin.phase(), Phase::Open(own) | Phase::Opening(own) if own == over) {
                warn!(origin = %over, "the cluster has ended this node's sessions");
                origin.fence(CloseReason::Fenced);
            }
        });
    }

    /// Only a leader that a majority acknowledges answers.
    pub(crate) async fn read_index(&self) -> Result<(u64, Timestamp), Status> {
        let running = self
            .running
            .get()
            .ok_or_else(|| Status::unavailable("starting"))?;
        let leading = self.leading.lock().clone();
        let leading = leading.ok_or_else(|| Status::failed_precondition("not the leader"))?;
        let index = running
            .consensus
            .read_index()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let at = leading
            .clock(crate::now())
            .ok_or_else(|| Status::unavailable("no majority acknowledges this leader"))?;
        Ok((index, at))
    }

    pub(crate) fn census(&self, tube: Option<&TubeName>) -> pb::CensusReply {
        let census = self.with_origin(|origin| {
            let interest = tube.map_or((0, 0), |tube| origin.interest(tube));
            origin.counters.reply(interest)
        });
        pb::CensusReply {
            waiting: tube.map_or(0, |tube| self.groups.notifier.waiting_for(tube)),
            spanning: self.groups.spanning(),
            ..census
        }
    }

    /// Whether this node was elected in `term` and nobody after it, as far as it knows.
    pub(crate) fn leads(&self, term: u64) -> bool {
        self.running
            .get()
            .is_some_and(|running| running.consensus.role().borrow().leads() == Some(term))
    }

    /// Whether this node is the only member of its group.
    pub(crate) fn is_alone(&self) -> bool {
        self.consensus()
            .is_none_or(|consensus| consensus.membership().members.len() <= 1)
    }

    /// How long the reservations of a node that was last heard `age` ago are still kept. A single node keeps none,
    /// because it is a drop-in replacement for beanstalkd, whose restart releases them.
    pub(crate) fn keep_ms(&self, age: Duration) -> u64 {
        match self.settings.keep_reservations {
            _ if self.is_alone() => 0,
            KeepReservations::Ttr => u64::MAX,
            KeepReservations::Lease => {
                let left = self.settings.node_lease.saturating_sub(age);
                u64::try_from(left.as_millis()).unwrap_or(u64::MAX)
            }
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.lock()
    }
}
