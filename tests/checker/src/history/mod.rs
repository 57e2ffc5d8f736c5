//! What is recorded: one JSON object a line, so that it can be written while the run goes on, read
//! while it is being written, and searched with the usual tools.
//!
//! Times are nanoseconds of one monotonic clock: the recorder's. A question is stamped before its
//! first byte is sent, an answer after its last byte has arrived. Lines may stand in any order as
//! long as an operation's question stands before its answer.

mod body;
mod call;
pub mod managed;
mod reader;
mod record;
mod recorder;
mod reply;

pub use body::Body;
pub use call::Call;
pub use reader::{ReadError, read, read_file};
pub use record::{
    ClosedBy, FaultStage, FinalJob, FinalState, GroupLayout, Header, NodeEvent, ProbeTubes, Record,
    Requirements, TimeBounds, TubeCounts, VERSION,
};
pub use recorder::Recorder;
pub use reply::{JobState, JobStats, Reply, TubeStats};

/// Nanoseconds of the run's clock.
pub type Nanos = u64;

/// Nanoseconds in a millisecond.
pub const MILLI: Nanos = 1_000_000;

/// Nanoseconds in a second.
pub const SECOND: Nanos = 1_000_000_000;
