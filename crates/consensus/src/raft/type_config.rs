//! The types with which openraft is instantiated, including the channel on which it returns the
//! result of a proposal.

use openraft::{
    ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig,
    impls::{BoxedErrorSource, InlineBatch},
};
use tokio::sync::oneshot;
use trellis_types::NodeId;

use super::{Entry, LeaderId, MemberInfo, RaftMembership, RaftVote};
use crate::Payload;

/// The types with which openraft is instantiated. Entries carry a [`Payload`], and nodes are
/// described by a [`MemberInfo`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = ();
    type NodeId = NodeId;
    type Node = MemberInfo;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = RaftVote;
    type Membership = RaftMembership;
    type MembershipEdit = ChangeMembers<NodeId, MemberInfo>;
    type Payload = EntryPayload<Payload, RaftMembership>;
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

/// Delivers the result of a proposal to its caller. If it is dropped without a result, the
/// proposal's outcome is unknown.
pub struct Responder<T>(oneshot::Sender<T>);

impl<T> Responder<T> {
    pub(crate) fn channel() -> (Self, oneshot::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Self(sender), receiver)
    }
}

impl<T: OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for Responder<T>
{
    fn on_complete(self, result: T) {
        // The caller may have stopped waiting.
        let _ = self.0.send(result);
    }
}
