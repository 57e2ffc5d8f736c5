use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{future::BoxFuture, stream::BoxStream};
use tonic::{Status, Streaming};
use trellis_queue::{LeaderCommand, RoutingTable};
use trellis_rpc::pb;
use trellis_types::{GroupId, NodeId, OriginId, Timestamp};

use super::{Core, DoorState};
use crate::{groups, membership::CoreView};

/// How long a planned stop waits for the clients' commands under way.
const RELEASE_MAX: Duration = Duration::from_secs(4);

/// What membership sees of a core.
impl CoreView for Core {
    fn leader_heard(&self) -> Option<Duration> {
        self.leader_heard()
    }

    fn is_present(&self, node: NodeId) -> bool {
        self.is_present(node)
    }

    fn clock_report(&self) -> pb::Clock {
        self.clock_report()
    }

    fn learn_clock(&self, node: NodeId, clock: pb::Clock) {
        self.learn_clock(node, clock);
    }

    fn origin(&self) -> Option<OriginId> {
        match *self.0.doors.borrow() {
            DoorState::Open { origin } => self.0.listens.load(Ordering::Acquire).then_some(origin),
            DoorState::Closed { .. } => None,
        }
    }

    fn why_closed(&self) -> String {
        match *self.0.doors.borrow() {
            DoorState::Open { .. } if self.0.listens.load(Ordering::Acquire) => String::new(),
            DoorState::Open { .. } => "opening the client port".to_owned(),
            DoorState::Closed { why } => why.to_owned(),
        }
    }

    fn shut(&self, why: Option<&'static str>) {
        self.shut(why);
    }

    fn forward(
        &self,
        from: NodeId,
        up: Streaming<pb::ForwardUp>,
    ) -> Result<BoxStream<'static, Result<pb::ForwardDown, Status>>, Status> {
        Ok(self.forward(Some(from), up))
    }

    fn serve_sessions(
        &self,
        up: Streaming<pb::LinkUps>,
    ) -> Result<BoxStream<'static, Result<pb::LinkDowns, Status>>, Status> {
        groups::serve(self, up)
    }

    fn cluster_time(&self) -> Option<Timestamp> {
        self.cluster_time()
    }

    fn routing(&self) -> Option<(GroupId, Arc<RoutingTable>)> {
        self.0.groups.table()
    }

    fn read_index(&self) -> BoxFuture<'_, Result<pb::ReadIndexReply, Status>> {
        Box::pin(self.read_index())
    }

    fn census(&self, request: pb::CensusRequest) -> BoxFuture<'_, Result<pb::CensusReply, Status>> {
        let reply = self.census(&request);
        Box::pin(async move { reply })
    }

    fn has_session(&self, session: pb::Session) -> pb::HasSessionReply {
        self.has_session(session)
    }

    fn propose(&self, commands: Vec<LeaderCommand>) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(async move {
            self.propose(commands)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn begin_at(&self, level: u32) {
        self.0.first_level.store(level, Ordering::Relaxed);
    }

    fn has_room_for(&self, bytes: u64) {
        self.0.room.set(bytes);
    }

    fn refuses_puts(&self) -> bool {
        self.0.with_origin(|origin| origin.draining)
    }

    fn ready_within(&self) -> Duration {
        self.0.settings.ready_within()
    }

    fn probe_reply(&self) -> pb::ProbeReply {
        let origin = self.origin().unwrap_or_default();
        let incidents = self.0.incidents();
        pb::ProbeReply {
            node: origin.node.0,
            run: origin.run.0,
            incidents: incidents.total,
            queue_incidents: incidents.queues,
        }
    }

    fn close_doors(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.release_clients(RELEASE_MAX))
    }

    fn shed_clients(&self, limit: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.shed_clients(limit))
    }
}
