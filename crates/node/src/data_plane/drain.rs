//! Disconnects the clients of a draining node, by the [rules](crate::shedding) that let them finish their work.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};
use trellis_types::{ConnectionId, SessionId};

use super::{DataPlane, NodeContext};
use crate::{
    drain_policy::{CHECK_INTERVAL, ClientDrain, QUIET_PERIOD},
    session::Phase,
};

/// How long load balancers may take to notice that this node is not ready. New clients are accepted until then.
pub(crate) const LOAD_BALANCER_DELAY: Duration = Duration::from_secs(5);

/// If no client has arrived for this long, load balancers are assumed to have noticed.
const ARRIVAL_GAP: Duration = Duration::from_secs(1);

/// Delays the end of a drain until it is dropped, for a client whose work this node's sessions do not show.
pub struct DrainGuard(watch::Receiver<Option<ClientDrain>>);

impl DrainGuard {
    /// Resolves when the node drains.
    pub async fn draining(&mut self) {
        // An error means that the node is gone.
        let _ = self.0.wait_for(Option::is_some).await;
    }
}

impl DataPlane {
    /// See [`DrainGuard`].
    pub fn drain_guard(&self) -> DrainGuard {
        DrainGuard(self.0.drain.subscribe())
    }

    /// Hands out no more jobs, and disconnects clients as they finish theirs. Returns when all are gone, or after
    /// `limit`.
    pub async fn drain_clients(&self, timeout: Duration) {
        let (context, start) = (&self.0, crate::now());
        let drain = context.with_sessions(|sessions| sessions.begin_drain(start));
        context.drain.send_replace(Some(drain));
        while crate::since(start) < timeout {
            let is_done = !context.advance_drain(drain) && !context.expects_clients(drain);
            // The clients of a single node have nowhere else to go.
            if is_done
                || (crate::since(drain.started_at) >= LOAD_BALANCER_DELAY
                    && !context.is_single_node())
            {
                context.with_sessions(|sessions| sessions.begin_refusing_clients(crate::now()));
            }
            // A client may have connected before new ones were refused.
            if is_done
                && !context.advance_drain(drain)
                && !context.with_sessions(|sessions| sessions.has_blocked_reserves())
            {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl NodeContext {
    /// Takes the next step for every session. Returns whether the drain has to wait for any.
    fn advance_drain(&self, drain: ClientDrain) -> bool {
        let now = crate::now();
        let ids = self.with_sessions(|sessions| sessions.session_ids());
        let mut without_jobs = ids.clone();
        self.retain_without_jobs(&mut without_jobs);
        let mut must_wait = self.drain.receiver_count() > 0;
        self.with_sessions(|sessions| {
            for id in &ids {
                must_wait |=
                    sessions.advance_drain(*id, without_jobs.binary_search(id).is_err(), now);
            }
        });
        // The clients of a single node only come back to it, so it waits for nothing but running jobs.
        match self.is_single_node() && crate::since(drain.started_at) > QUIET_PERIOD {
            true => without_jobs.len() < ids.len(),
            false => must_wait,
        }
    }

    /// Whether a load balancer may still send clients here although another node could serve them.
    fn expects_clients(&self, drain: ClientDrain) -> bool {
        let last_arrival = *self.last_arrival.lock();
        !self.is_single_node()
            && crate::since(drain.started_at) < LOAD_BALANCER_DELAY
            && last_arrival.is_some_and(|at| crate::since(at) < ARRIVAL_GAP)
    }

    /// Keeps the connections that hold no job of this group.
    pub(crate) fn retain_without_jobs(&self, connections: &mut Vec<ConnectionId>) {
        // Taken first and let go of: the machine's lock comes before the origin's.
        let phase = self.with_sessions(|local| local.phase());
        if let (Phase::Open(local), Some(running)) = (phase, self.running.get()) {
            running.consensus.with_machine(|machine| {
                connections.retain(|connection| {
                    let connection = *connection;
                    !machine.has_reservations(SessionId {
                        incarnation: local,
                        connection,
                    })
                });
            });
        }
    }
}
