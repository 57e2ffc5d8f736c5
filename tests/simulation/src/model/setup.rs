//! The configuration of a model run: the clients' scripts, the fault budget and the size limits.

use trellis_types::{ConnectionId, JobId, Priority, Seconds, TubeName};

use bytes::Bytes;
use trellis_wire::beanstalk::Request;

use super::Rule;

/// The number of nodes in the model.
pub const NODES: usize = 2;
/// The number of clients per node.
pub const CLIENTS: usize = 2;
/// The timeout, in seconds, of a reserve at index 0 of a script. The checker recovers a reserve's
/// index from its timeout.
pub(crate) const TIMEOUT_BASE: u32 = 10_000;
/// The increase of a reserve's timeout per script index, in seconds. A resubmitted reserve has only
/// the remainder of its timeout, so the step must be large enough for the checker to round it up.
pub(crate) const TIMEOUT_STEP: u32 = 1_000;
/// A jump of cluster time that is longer than a delivery lease.
pub(crate) const SHORT_JUMP_MS: u64 = 1_000;
/// A jump of cluster time that is longer than any TTR or reserve timeout in the model.
pub(crate) const LONG_JUMP_MS: u64 = 100_000_000;

/// A beanstalkd command in a client's script. A number is a job ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ScriptCommand {
    Put,
    /// A `reserve-with-timeout` with a long timeout, which may block.
    Reserve,
    /// A `reserve-with-timeout 0`.
    Poll,
    ReserveJob(u64),
    Delete(u64),
    Release(u64),
    /// A `use` of a tube other than the default one.
    Use,
    Quit,
}

impl ScriptCommand {
    /// Builds the request for position `index` of a client's script. A put encodes the index in its
    /// body, and [`Self::Reserve`] in its timeout.
    pub(crate) fn request(self, node: usize, client: usize, index: usize) -> Request {
        match self {
            Self::Put => Request::Put {
                priority: Priority(0),
                delay: Seconds(0),
                ttr: Seconds(TIMEOUT_BASE * 4),
                body: Bytes::from(vec![node as u8, client as u8, index as u8]),
            },
            Self::Reserve => {
                Request::ReserveWithTimeout(Seconds(TIMEOUT_BASE + index as u32 * TIMEOUT_STEP))
            }
            Self::Poll => Request::ReserveWithTimeout(Seconds(0)),
            Self::ReserveJob(job) => Request::ReserveJob(JobId(job)),
            Self::Delete(job) => Request::Delete(JobId(job)),
            Self::Release(job) => Request::Release {
                job: JobId(job),
                priority: Priority(0),
                delay: Seconds(0),
            },
            Self::Use => Request::Use(other_tube()),
            Self::Quit => Request::Quit,
        }
    }

    /// Returns whether the command normally enters the log as a command of its session.
    pub(crate) fn is_logged(self) -> bool {
        !matches!(self, Self::Poll | Self::Use | Self::Quit)
    }
}

/// Returns the tube that [`ScriptCommand::Use`] selects.
pub(crate) fn other_tube() -> TubeName {
    TubeName::parse(b"a").unwrap_or_else(|_| TubeName::default_tube())
}

/// The connection ID of the commands that a node submits for itself, such as `TubeRef`.
pub(crate) const NO_CONNECTION: ConnectionId = ConnectionId(0);

/// The number of times that each kind of fault may occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FaultBudget {
    /// Elections that depose a current leader.
    pub elections: u8,
    pub crashes: u8,
    /// Network faults that break a forward stream.
    pub stream_breaks: u8,
    /// Proposals that fail, whether or not their entry was appended.
    pub failed_proposals: u8,
    /// Snapshots that replace a node's state.
    pub snapshots: u8,
    /// Times that a leader marks a live node as unreachable.
    pub unreachable_nodes: u8,
    /// Suspensions of an unreachable node's incarnation.
    pub suspensions: u8,
    /// Expiries of an unreachable node's incarnation.
    pub expiries: u8,
    /// Times that a node fences itself because it has no contact with a leader.
    pub fences: u8,
    /// Jumps of cluster time past all TTRs and reserve timeouts.
    pub long_jumps: u8,
    /// Jumps of cluster time past the end of a delivery lease.
    pub short_jumps: u8,
    /// Clients that close their connection.
    pub disconnects: u8,
    /// Clients that half-close their connection, with or without unread input.
    pub half_closes: u8,
    /// Late `OpenIncarnation` commands, for a node's current epoch or an earlier one.
    pub late_opens: u8,
    /// Times that a node's clock advances past the commit timeout.
    pub commit_timeouts: u8,
}

/// The configuration of one exhaustive search or random walk.
#[derive(Clone, Debug, PartialEq)]
pub struct Setup {
    /// The commands that each client sends, indexed by node and then by client.
    pub scripts: [[Vec<ScriptCommand>; CLIENTS]; NODES],
    pub faults: FaultBudget,
    /// The maximum number of commands that a client pipelines.
    pub unanswered_max: usize,
    /// A leader proposes only while it has fewer uncommitted entries than this.
    pub uncommitted_max: usize,
    /// The rule that is dropped, if any.
    pub dropped_rule: Option<Rule>,
}

impl Setup {
    pub(crate) fn drops(&self, rule: Rule) -> bool {
        self.dropped_rule == Some(rule)
    }

    /// Returns whether the node's clients have no commands and the setup allows no snapshots. The
    /// time at which such a node applies an entry does not matter.
    pub(crate) fn is_idle(&self, node: usize) -> bool {
        self.scripts[node].iter().all(Vec::is_empty) && self.faults.snapshots == 0
    }
}
