//! Disconnects the clients of a draining node, by the [rules](crate::shedding) that let them finish their work.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};
use trellis_types::{ConnectionId, SessionId};

use super::{Core, Inner};
use crate::{
    origin::Phase,
    shedding::{CHECK_INTERVAL, QUIET, Shedding},
};

/// How long load balancers may take to notice that this node is not ready. New clients are accepted until then.
pub(crate) const NOTICED_WITHIN: Duration = Duration::from_secs(5);

/// If no client has arrived for this long, load balancers are assumed to have noticed.
const ARRIVALS_ENDED: Duration = Duration::from_secs(1);

/// Delays the end of a drain until it is dropped, for a client whose work this node's sessions do not show.
pub struct DrainGuard(watch::Receiver<Option<Shedding>>);

impl DrainGuard {
    /// Resolves when the node drains.
    pub async fn draining(&mut self) {
        // An error means that the node is gone.
        let _ = self.0.wait_for(Option::is_some).await;
    }
}

impl Core {
    /// See [`DrainGuard`].
    pub fn drain_guard(&self) -> DrainGuard {
        DrainGuard(self.0.shedding.subscribe())
    }

    /// Hands out no more jobs, and disconnects clients as they finish theirs. Returns when all are gone, or after
    /// `limit`.
    pub async fn shed_clients(&self, limit: Duration) {
        let (core, begin) = (&self.0, crate::now());
        let shedding = core.with_origin(|origin| origin.begin_shedding(begin));
        core.shedding.send_replace(Some(shedding));
        while crate::since(begin) < limit {
            let is_done = !core.shed(shedding) && !core.expects_clients(shedding);
            // The clients of a single node have nowhere else to go.
            if is_done || (crate::since(shedding.since) >= NOTICED_WITHIN && !core.is_alone()) {
                core.with_origin(|origin| origin.begin_closing(crate::now()));
            }
            // A client may have connected before new ones were refused.
            if is_done && !core.shed(shedding) && !core.with_origin(|origin| origin.has_waits()) {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

impl Inner {
    /// Takes the next step for every session. Returns whether the drain has to wait for any.
    fn shed(&self, shedding: Shedding) -> bool {
        let now = crate::now();
        let ids = self.with_origin(|origin| origin.session_ids());
        let mut free = ids.clone();
        self.keep_free(&mut free);
        let mut must_wait = self.shedding.receiver_count() > 0;
        self.with_origin(|origin| {
            for id in &ids {
                must_wait |= origin.shed(*id, free.binary_search(id).is_err(), now);
            }
        });
        // The clients of a single node only come back to it, so it waits for nothing but running jobs.
        match self.is_alone() && crate::since(shedding.since) > QUIET {
            true => free.len() < ids.len(),
            false => must_wait,
        }
    }

    /// Whether a load balancer may still send clients here although another node could serve them.
    fn expects_clients(&self, shedding: Shedding) -> bool {
        let last_arrival = *self.last_arrival.lock();
        !self.is_alone()
            && crate::since(shedding.since) < NOTICED_WITHIN
            && last_arrival.is_some_and(|at| crate::since(at) < ARRIVALS_ENDED)
    }

    /// Keeps the connections that hold no job of this group.
    pub(crate) fn keep_free(&self, connections: &mut Vec<ConnectionId>) {
        // Taken first and let go of: the machine's lock comes before the origin's.
        let phase = self.with_origin(|origin| origin.phase());
        if let (Phase::Open(origin), Some(running)) = (phase, self.running.get()) {
            running.consensus.with_machine(|machine| {
                connections.retain(|connection| {
                    let connection = *connection;
                    !machine.holds_any(SessionId { origin, connection })
                });
            });
        }
    }
}
