//! The types and adapters that openraft needs. Outside this crate, they serve the store, which implements the log, and
//! tests.

mod addresses;
mod commit_notices;
mod convert;
mod entry;
mod network;
mod responder;
mod snapshot_send;
mod state_machine;

/// The trait that a log must implement.
pub use openraft::storage::RaftLogStorage;
use openraft::{
    EntryPayload, OptionalSend, RaftTypeConfig, Vote,
    impls::{BoxedErrorSource, InlineBatch, leader_id_adv},
};
use trellis_types::NodeId;

pub(crate) use addresses::AddressBook;
pub(crate) use convert::{log_id_from_pb, log_id_to_pb, vote_from_pb, vote_to_pb};
pub use entry::{Entry, EntryDecodeError};
pub(crate) use network::NetworkFactory;
pub(crate) use responder::Responder;
pub(crate) use state_machine::AppliedState;
pub use state_machine::{RaftSnapshot, SnapshotBuilder, SnapshotHandle, StateMachine};

use crate::Payload;

/// The types with which openraft is instantiated. Entries carry a [`Payload`], and nodes are described by a
/// [`MemberInfo`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

/// A [`Member`](crate::Member) without its ID, which openraft stores separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// See [`Member::name`](crate::Member::name).
    pub name: String,
    /// See [`Member::address`](crate::Member::address).
    pub address: String,
}

/// The term and node ID of a leader.
pub type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;
/// openraft's identifier of a log entry. The rest of the code uses [`Position`](crate::Position).
pub type LogId = openraft::LogId<LeaderId>;
/// A node's current term, the node that it voted for or follows, and whether a majority granted that vote.
pub type RaftVote = Vote<LeaderId>;
/// A membership with the ID of the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, NodeId, MemberInfo>;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = ();
    type NodeId = NodeId;
    type Node = MemberInfo;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = RaftVote;
    type Payload = EntryPayload<Payload, NodeId, MemberInfo>;
    type Entry = Entry;
    type AsyncRuntime = openraft::impls::TokioRuntime;
    type Responder<T>
        = Responder<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}
