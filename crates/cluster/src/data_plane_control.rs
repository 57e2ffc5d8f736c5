//! The interface through which membership and maintenance use the data plane, the part of a node
//! that serves clients.

use std::time::Duration;

use futures::future::BoxFuture;
use trellis_queue::{LeaderCommand, Setting};
use trellis_rpc::pb;
use trellis_types::{IncarnationId, NodeId};

/// What membership and maintenance need from the data plane: liveness, cluster time, control of the
/// frontends, and proposals.
pub trait DataPlaneControl: Send + Sync + 'static {
    /// The time since the last ping from a valid leader, or `None` if there has been none since
    /// startup. A valid leader also pings itself.
    fn leader_contact_age(&self) -> Option<Duration>;

    /// Whether `node` has a live incarnation, that is, one whose age is at most 1.5 s (design 7.4).
    /// Always false unless this node is the leader.
    fn is_live(&self, node: NodeId) -> bool;

    /// How long the replies of `node` to this leader's pings take. They queue behind its batches.
    /// `None` unless this node leads and `node` has an open incarnation.
    fn ping_delay(&self, node: NodeId) -> Option<Duration>;

    /// Sets the nodes that this leader's pings ask for large replies (design 18.3).
    fn request_padding(&self, nodes: Vec<NodeId>);

    /// Sets whether this node is slow, so that its clients should move to other nodes.
    fn set_slow(&self, is_slow: bool);

    /// Returns this node's estimate of cluster time, for a hello response.
    fn clock_report(&self) -> pb::Clock;

    /// Records another node's estimate of cluster time.
    fn on_clock_report(&self, node: NodeId, clock: pb::Clock);

    /// Records that the wall clock of `node` showed `wall_ms` at a time that is `age` ago.
    fn on_wall_clock(&self, node: NodeId, wall_ms: u64, age: Duration);

    /// Returns this node's incarnation while its client listeners are open.
    fn incarnation(&self) -> Option<IncarnationId>;

    /// Why the client listeners are closed. The result has no meaning while they are open.
    fn closed_reason(&self) -> String;

    /// With a reason, disconnects all clients and refuses new ones. `None` lifts the block.
    fn block_clients(&self, reason: Option<&'static str>);

    /// Proposes `commands` as the leader, and waits until this node has applied them.
    ///
    /// Resolves to the entry's index. After an error, the entry may still commit.
    fn propose(&self, commands: Vec<LeaderCommand>) -> BoxFuture<'_, Result<u64, String>>;

    /// Sets the replicated settings of a new cluster. If this node becomes its first leader, it
    /// applies them before any client is served.
    fn set_initial_settings(&self, settings: Vec<Setting>);

    /// Sets the disk quota: the number of bytes of entries that a majority of disks can still
    /// store. A leader that uses up the quota before the next call refuses puts.
    fn set_disk_quota(&self, bytes: u64);

    /// Sets the bytes of entries from which the clients' shares of the disk are derived. Unlike the
    /// quota, they depend only on a majority of disks, even if this node's own disk is fuller.
    fn set_write_budget(&self, bytes: u64);

    /// Whether this node replies `DRAINING` to the puts of its own clients (drain mode).
    fn refuses_puts(&self) -> bool;

    /// Sets whether this node is in drain mode because puts belong in another cluster that it
    /// lists. This does not end the drain mode that SIGUSR1 has started.
    fn set_outranked(&self, is_outranked: bool);

    /// The longest time without contact with a leader during which this node is still ready.
    fn ready_contact_age_max(&self) -> Duration;

    /// How long running jobs may delay the removal of this node.
    fn drain_timeout(&self) -> Duration;

    /// Closes the listeners and sessions for a planned stop, in bounded time. Submitted commands
    /// complete, and the remaining reservations are orphaned.
    fn close_frontends(&self) -> BoxFuture<'_, ()>;

    /// Stops delivering jobs, and disconnects each client when it has finished its reserved jobs.
    /// Resolves when all are gone, or after `timeout`.
    fn drain_clients(&self, timeout: Duration) -> BoxFuture<'_, ()>;

    /// Undoes [`Self::drain_clients`], which must not be running: accepts clients and delivers jobs
    /// again.
    fn resume_clients(&self);
}
