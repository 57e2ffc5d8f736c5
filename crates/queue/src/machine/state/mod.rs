//! The data structures of the state machine.
//!
//! Each one maintains only its own invariants, and none depends on `Machine`. The code in `apply`
//! keeps them consistent with each other.

mod counts;
mod dead_letters;
mod dedup;
mod documents;
pub(super) mod import_size;
mod jobs;
mod message_groups;
mod name_map;
mod queue;
mod ready_times;
mod report;
mod resumable;
mod sessions;
pub(super) mod sizes;
mod sorted_names;
mod timers;
mod tube;
mod tubes;

pub(super) use counts::{Counts, reduce};
pub(super) use dead_letters::{AT_SOURCE, DeadLetterIndex, SOURCE_BY_NAME};
pub(super) use dedup::DedupTable;
pub(super) use documents::DocumentTable;
pub use jobs::WaitingCursor;
pub(super) use jobs::{Job, Jobs, PackedState, ReadyKey, Reservation};
pub(super) use message_groups::MessageGroup;
pub(super) use name_map::NameMap;
pub(super) use queue::{AgeIndex, ManagedQueue};
pub(super) use report::EntryReport;
pub(super) use resumable::ResumableTable;
pub(super) use sessions::{BlockedReserve, IncarnationState, Session, is_lease};
pub(super) use sorted_names::SortedNames;
pub(super) use timers::{Timer, Timers};
pub(super) use tube::{KEPT_FOR_PAUSE, Tube};
pub(super) use tubes::Tubes;
