use std::{sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream::BoxStream};
use tonic::{Status, Streaming};
use trellis_queue::{LeaderCommand, RoutingTable};
use trellis_rpc::pb;
use trellis_types::{GroupId, IncarnationId, NodeId, Timestamp};

/// What membership needs of the node's core: who is heard, what time it is, and a voice in the
/// log while this node leads.
pub trait DataPlaneControl: Send + Sync + 'static {
    /// How long ago a ping of a leader that counts was heard; `None` if never since the start.
    /// Small on a leader that counts itself.
    fn leader_contact_age(&self) -> Option<Duration>;

    /// While this node leads: whether the member's origin is present (age at most 1.5 s, design 7).
    /// False for members without an origin.
    fn is_live(&self, node: NodeId) -> bool;

    /// What this node knows of time, for answers to hellos.
    fn clock_report(&self) -> pb::Clock;

    /// What another node knows of time.
    fn on_clock_report(&self, node: NodeId, clock: pb::Clock);

    /// The open origin of this node: its listeners are open.
    fn incarnation(&self) -> Option<IncarnationId>;

    /// Why the listeners are closed; meaningless while they are open.
    fn closed_reason(&self) -> String;

    /// Lets no client in for as long as there is a reason, and gives up those who are there.
    fn block_clients(&self, reason: Option<&'static str>);

    /// The stream of an origin of node `from` to this leader.
    ///
    /// # Errors
    ///
    /// That it can't be served now.
    fn forward(
        &self,
        from: NodeId,
        upstream: Streaming<pb::ForwardUpstream>,
    ) -> Result<BoxStream<'static, Result<pb::ForwardDownstream, Status>>, Status>;

    /// Sessions of clients of another group's node.
    ///
    /// # Errors
    ///
    /// That it can't be served now.
    fn serve_sessions(
        &self,
        upstream: Streaming<pb::LinkRequestBatch>,
    ) -> Result<BoxStream<'static, Result<pb::LinkEventBatch, Status>>, Status> {
        drop(upstream);
        Err(Status::unimplemented("this node does not serve clients"))
    }

    /// Cluster time as this node estimates it: the state's own stands still while nothing happens.
    fn cluster_time(&self) -> Option<Timestamp>;

    /// Which group this is, and who owns which tubes; `None` as long as there are no others.
    fn routing(&self) -> Option<(GroupId, Arc<RoutingTable>)>;

    /// From which index on state may be read as of now.
    fn read_index(&self) -> BoxFuture<'_, Result<pb::ReadIndexReply, Status>>;

    /// What this node's front end counts.
    fn local_counters(
        &self,
        request: pb::CensusRequest,
    ) -> BoxFuture<'_, Result<pb::CensusReply, Status>>;

    /// Whether this node still has a session.
    fn has_session(&self, session: pb::SessionId) -> pb::HasSessionReply;

    /// Proposes commands of the leader and waits until this node has applied them.
    ///
    /// Resolves to the index, or to why it did not happen (it may still).
    fn propose(&self, commands: Vec<LeaderCommand>) -> BoxFuture<'_, Result<u64, String>>;

    /// This node is about to form a cluster whose members all understand this feature level (0: not all have told). If it leads
    /// that first, no client is served below it.
    fn set_initial_level(&self, level: u32);

    /// While this node leads: the disks of a majority have room for so many bytes of entries. Puts are
    /// refused when they are used up before this is said again.
    fn set_write_budget(&self, bytes: u64);

    /// Whether puts of this node's own clients get `DRAINING` (SIGUSR1).
    fn refuses_puts(&self) -> bool;

    /// How long no leader may have been heard by a node that is ready.
    fn ready_contact_age_max(&self) -> Duration;

    /// Closes listeners and sessions in good order for a planned stop: no new client, what
    /// is submitted is carried out, remaining reservations are orphaned. Bounded by itself.
    fn close_frontends(&self) -> BoxFuture<'_, ()>;

    /// Hands out no more jobs, and disconnects clients as they finish theirs. Resolves when all are gone, or after
    /// `limit`.
    fn shed_clients(&self, timeout: Duration) -> BoxFuture<'_, ()>;

    /// What a probe from another group is told.
    fn probe_reply(&self) -> pb::ProbeReply {
        pb::ProbeReply::default()
    }
}
