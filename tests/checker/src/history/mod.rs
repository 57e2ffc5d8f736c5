//! The format of a history, with its writer and reader.
//!
//! A history has one JSON object per line, so it can be written and read during the run, and
//! searched with ordinary tools. The header comes first. Records need not be sorted by time, but a
//! connection's `Opened` record must precede its requests, a request its outcome, and the start of
//! a fault its end. The events of one node, and those of one managed scenario, must be in order.
//!
//! Times are nanoseconds on one monotonic clock, that of the process that records. A request is
//! timestamped before its first byte is sent, and a reply after its last byte has arrived.

mod body;
mod call;
pub mod clocks;
pub mod managed;
mod reader;
mod record;
mod recorder;
mod reply;

pub use body::Body;
pub use call::Call;
pub use reader::{ReadError, read, read_file};
pub use record::{
    BALANCER, ClosedBy, FaultStage, FinalJob, FinalState, FinalTube, GroupLayout, Header,
    NodeEvent, PROXY, ProbeTubes, Progress, Record, Requirements, TimeBounds, VERSION,
};
pub use recorder::Recorder;
pub use reply::{JobState, JobStats, Reply, TubeStats};

/// A time on the recording clock, or a duration, in nanoseconds.
pub type Nanos = u64;

/// Nanoseconds in a millisecond.
pub const MILLI: Nanos = 1_000_000;

/// Nanoseconds in a second.
pub const SECOND: Nanos = 1_000_000_000;
