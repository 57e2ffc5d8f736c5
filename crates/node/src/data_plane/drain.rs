//! Disconnects the clients of a draining node, by the [rules](crate::drain_policy) that let them
//! finish their work.

use std::time::{Duration, Instant};

use tokio::{sync::watch, time::sleep};
use trellis_cluster::timeouts::LOAD_BALANCER_DELAY;
use trellis_consensus::time;

use super::DataPlane;
use crate::{
    context::NodeContext,
    drain_policy::{CHECK_INTERVAL, ClientDrain, QUIET_PERIOD},
};

/// Makes a drain wait until this guard is dropped. It stands for a client whose work is not visible
/// in this node's sessions, such as a worker that consumes another group's queue. The drain still
/// ends at its timeout, and a single node ignores guards after the quiet period.
pub struct DrainGuard(watch::Receiver<Option<ClientDrain>>);

impl DrainGuard {
    pub(crate) fn new(drain: &watch::Sender<Option<ClientDrain>>) -> Self {
        Self(drain.subscribe())
    }

    /// Resolves when the node starts to drain.
    pub async fn draining(&mut self) {
        // An error means that the data plane has been dropped.
        let _ = self.0.wait_for(Option::is_some).await;
    }
}

impl DataPlane {
    /// See [`DrainGuard`].
    pub fn drain_guard(&self) -> DrainGuard {
        DrainGuard::new(&self.0.drain)
    }

    /// Stops handing out jobs, and disconnects clients as they finish the ones that they have.
    /// Returns when none is left to wait for, or after `timeout`.
    pub async fn drain_clients(&self, timeout: Duration) {
        let (context, start) = (&self.0, time::now());
        let drain = context.with_sessions(|sessions| sessions.begin_drain(start));
        context.drain.send_replace(Some(drain));
        let mut last_job_at = start;
        while time::since(start) < timeout {
            let is_done =
                !context.advance_drain(drain, &mut last_job_at) && !context.expects_clients(drain);
            // Refuse new clients once load balancers have had time to react. A single node accepts
            // them until the drain is done, because they have no other node to go to.
            if is_done
                || (time::since(drain.started_at) >= LOAD_BALANCER_DELAY
                    && !context.is_single_node())
            {
                context.with_sessions(|sessions| sessions.begin_refusing_clients(time::now()));
            }
            // A client may have connected before new ones were refused.
            if is_done
                && !context.advance_drain(drain, &mut last_job_at)
                && !context.with_sessions(|sessions| sessions.has_blocked_reserves())
            {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Undoes [`Self::drain_clients`]. New clients are served at once, and a connected one as soon
    /// as the reserves that the drain has refused are answered.
    pub(super) fn cancel_drain(&self) {
        let context = self.0.clone();
        let Some(drain) = context.with_sessions(|sessions| sessions.cancel_drain()) else {
            return;
        };
        // The drain has counted as an incident, and the reported total must not fall.
        context.incidents.lock().add();
        context.drain.send_replace(None);
        tokio::spawn(async move {
            while !context.is_draining() && context.resume_sessions(drain) {
                sleep(CHECK_INTERVAL).await;
            }
        });
    }
}

impl NodeContext {
    /// Takes the next step of the drain for every session. Returns whether the drain must keep
    /// waiting. Updates `last_job_at` if a client may have a job.
    fn advance_drain(&self, drain: ClientDrain, last_job_at: &mut Instant) -> bool {
        let now = time::now();
        let ids = self.with_sessions(|sessions| sessions.session_ids());
        let mut without_jobs = ids.clone();
        self.retain_without_jobs(&mut without_jobs);
        let mut must_wait = self.drain.receiver_count() > 0;
        self.with_sessions(|sessions| {
            // A guard can stand for a job in another group, where this node does not see it.
            if must_wait || without_jobs.len() < ids.len() {
                *last_job_at = now;
            }
            for id in &ids {
                must_wait |=
                    sessions.advance_drain(*id, without_jobs.binary_search(id).is_err(), now);
            }
        });
        // The clients of a single node would only reconnect to it, so after the quiet period it
        // waits only for reserved jobs.
        if self.is_single_node() && time::since(drain.started_at) > QUIET_PERIOD {
            without_jobs.len() < ids.len()
        } else {
            must_wait && drain.waits_for_connections(*last_job_at, now)
        }
    }

    /// Takes the next step after a canceled drain. Returns whether a session still needs another.
    fn resume_sessions(&self, drain: ClientDrain) -> bool {
        let now = time::now();
        let ids = self.with_sessions(|sessions| sessions.session_ids());
        let mut without_jobs = ids.clone();
        self.retain_without_jobs(&mut without_jobs);
        self.with_sessions(|sessions| {
            let mut is_pending = false;
            for id in &ids {
                let has_jobs = without_jobs.binary_search(id).is_err();
                is_pending |= !sessions.try_resume(drain, *id, has_jobs, now);
            }
            is_pending
        })
    }

    /// Whether a load balancer may still send clients here, although another node could serve them.
    fn expects_clients(&self, drain: ClientDrain) -> bool {
        // Clients that keep their connections arrive only after this node has closed them, so a gap
        // between arrivals says nothing about the load balancer.
        !self.is_single_node()
            && time::since(drain.started_at) < LOAD_BALANCER_DELAY
            && self.recent_clients.any_around(drain.started_at)
    }
}
