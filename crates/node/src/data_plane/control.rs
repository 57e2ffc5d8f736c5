//! Implements [`DataPlaneControl`], the interface through which the `cluster` crate uses the data
//! plane.

use std::{sync::atomic::Ordering, time::Duration};

use futures::future::BoxFuture;
use trellis_cluster::DataPlaneControl;
use trellis_queue::{LeaderCommand, Setting};
use trellis_rpc::pb;
use trellis_types::{IncarnationId, NodeId};

use super::DataPlane;
use crate::ServingState;

/// How long a graceful shutdown waits for the sessions to finish their commands and close.
const CLOSE_SESSIONS_TIMEOUT: Duration = Duration::from_secs(4);

/// Several methods call an inherent method of the same name, which takes precedence over the
/// trait's.
impl DataPlaneControl for DataPlane {
    fn leader_contact_age(&self) -> Option<Duration> {
        self.leader_contact_age()
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.is_live(node)
    }

    fn ping_delay(&self, node: NodeId) -> Option<Duration> {
        let leader = self.0.leader.lock().clone()?;
        leader.state.delays.lock().get(&node).copied()
    }

    fn request_padding(&self, nodes: Vec<NodeId>) {
        if let Some(leader) = &*self.0.leader.lock() {
            *leader.state.padded_nodes.lock() = nodes;
        }
    }

    fn set_slow(&self, is_slow: bool) {
        self.set_slow(is_slow);
    }

    fn clock_report(&self) -> pb::Clock {
        self.clock_report()
    }

    fn on_wall_clock(&self, node: NodeId, wall_ms: u64, age: Duration) {
        if let Some(at) = trellis_consensus::time::now().checked_sub(age) {
            self.0.clock.record_wall_clock(node, wall_ms, at);
        }
    }

    fn on_clock_report(&self, node: NodeId, clock: pb::Clock) {
        self.on_clock_report(node, clock);
    }

    fn incarnation(&self) -> Option<IncarnationId> {
        match *self.0.serving_state.borrow() {
            ServingState::Open { incarnation } => self
                .0
                .is_listening
                .load(Ordering::Acquire)
                .then_some(incarnation),
            ServingState::Closed { .. } => None,
        }
    }

    fn closed_reason(&self) -> String {
        match *self.0.serving_state.borrow() {
            ServingState::Open { .. } if self.0.is_listening.load(Ordering::Acquire) => {
                String::new()
            }
            ServingState::Open { .. } => "opening the client port".to_owned(),
            ServingState::Closed { reason } => reason.to_owned(),
        }
    }

    fn block_clients(&self, reason: Option<&'static str>) {
        self.block_clients(reason);
    }

    fn propose(&self, commands: Vec<LeaderCommand>) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(async move {
            self.propose(commands)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn set_initial_settings(&self, settings: Vec<Setting>) {
        *self.0.initial_settings.lock() = settings;
    }

    fn set_disk_quota(&self, bytes: u64) {
        self.0.disk_quota.set(bytes);
    }

    fn set_write_budget(&self, bytes: u64) {
        self.0.storage_shares.set_write_budget(bytes);
    }

    fn refuses_puts(&self) -> bool {
        self.is_in_drain_mode()
    }

    fn set_outranked(&self, is_outranked: bool) {
        self.0
            .with_sessions(|sessions| sessions.is_outranked = is_outranked);
    }

    fn ready_contact_age_max(&self) -> Duration {
        self.0.settings.ready_within()
    }

    fn drain_timeout(&self) -> Duration {
        self.0.settings.drain_timeout
    }

    fn close_frontends(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.close_sessions(CLOSE_SESSIONS_TIMEOUT))
    }

    fn drain_clients(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.drain_clients(timeout))
    }

    fn resume_clients(&self) {
        self.cancel_drain();
    }
}
