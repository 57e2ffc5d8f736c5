//! The data in the reply to `stats`.

use trellis_queue::ServerView;

use crate::Counters;

/// The reply to `stats` (protocol 7.2). The frontend adds the values that describe its process,
/// such as the PID, version, CPU time and host name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStats {
    /// The values that come from the state machine.
    pub view: ServerView,
    /// The counters, summed over the nodes. They include this `stats` command.
    pub counters: Counters,
    /// The value of `max-job-size`.
    pub body_bytes_max: u32,
    /// Whether this node is in drain mode (SIGUSR1) and rejects puts.
    pub draining: bool,
    /// Whole seconds since this node started.
    pub uptime_seconds: u64,
    /// This node's name.
    pub node: String,
    /// The leader's name, if this node knows it.
    pub leader: Option<String>,
    /// The cluster ID of each shard that has reported one.
    pub clusters: Vec<String>,
    /// The number of members, including learners.
    pub members: u64,
    /// The names of the members that did not report their counters.
    pub silent: Vec<String>,
    /// The numbers of the groups that did not respond, or `None` if the cluster is not sharded.
    pub silent_groups: Option<Vec<String>>,
}
