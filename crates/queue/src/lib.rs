//! Layer 1: the replicated state machine. [`Machine::apply`] takes a committed [`Entry`] and
//! returns an [`Outcome`]. Every node applies the same entries and therefore has the same state.
//!
//! The code must be deterministic: it uses no clock (each entry has a timestamp), randomness, I/O,
//! floating point or unordered maps. `apply` returns a rejection as a reply, not as an error, and
//! must not panic on any input. See design 3 to 7.

#![deny(
    clippy::arithmetic_side_effects,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::expect_used,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used
)]

mod change;
mod command;
mod entry;
mod hold;
mod id;
mod level;
mod machine;
pub mod managed;
mod reply;
mod resumable;
mod routing;
mod row;
mod view;
mod worker;

pub use change::{Change, Key};
pub use command::{
    Command, CommandProperties, LeaderCommand, NumberedCommand, ResumeCommand, Setting,
    UnconfirmedJobs, UndeliveredJobs,
};
pub use entry::{Batch, BatchItem, Entry, EntryContent};
pub use hold::{Holds, hold_rule};
pub use id::TubeId;
pub use level::{FEATURE_LEVEL, Feature, SERVING_LEVEL};
pub use machine::{ImportSize, LoadError, Machine, RestoredHistory, TubeCursor, WaitingCursor};
pub use reply::{
    BatchStatus, CommandReply, CommandStatus, DiscardReason, Event, Outcome, Resumed, Timing,
    TimingKind,
};
pub use resumable::{
    DetachedSession, KeptReservation, LatestReserve, ResumableRow, SessionOwner, WriteReply,
};
pub use routing::{GroupEntry, ReplacedCluster, RoutingRule, RoutingTable};
pub use row::{
    BlockedReserveRow, IncarnationRow, JobRow, JobState, MetaRow, RetentionPause, Row, TubeRow,
};
pub use view::{
    IncarnationView, JobView, KeyFilter, MessageCursor, MessageViewPage, MisplacedTube, ServerView,
    TubeUsage, TubeView,
};
pub use worker::{Protocol, WorkerInfo, WorkerRow};
