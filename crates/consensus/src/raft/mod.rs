//! The types and adapters that openraft needs. Outside this crate, they serve the store, which
//! implements the log, and tests.

mod addresses;
mod append_replies;
mod audience;
mod commit_notices;
mod convert;
mod entry;
mod ids;
mod network;
mod state_machine;
mod type_config;

/// The trait that a log must implement.
pub use openraft::storage::RaftLogStorage;

pub(crate) use addresses::AddressBook;
pub(crate) use commit_notices::NeededCommits;
pub(crate) use convert::{log_id_from_pb, log_id_to_pb, vote_from_pb, vote_to_pb};
pub use entry::{Entry, EntryDecodeError};
pub use ids::{LeaderId, LogId, MemberInfo, RaftMembership, RaftVote, StoredMembership};
pub(crate) use network::NetworkFactory;
pub(crate) use state_machine::AppliedState;
pub use state_machine::StateMachine;
pub(crate) use type_config::Responder;
pub use type_config::TypeConfig;

pub use crate::snapshot::handle::{RaftSnapshot, SnapshotBuilder, SnapshotHandle};
