//! The future for the result of a proposal.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use openraft::{errors::ClientWriteError, raft::ClientWriteResult};
use tokio::sync::oneshot;

use crate::{ProposeError, raft::TypeConfig};

/// Resolves to the index of a proposed entry once this node has applied it. If openraft drops the
/// responder, the result is [`ProposeError::OutcomeUnknown`].
#[derive(Debug)]
pub struct Proposal(oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl Proposal {
    pub(crate) fn new(receiver: oneshot::Receiver<ClientWriteResult<TypeConfig>>) -> Self {
        Self(receiver)
    }
}

impl Future for Proposal {
    type Output = Result<u64, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|result| match result {
                Ok(Ok(response)) => Ok(response.log_id.index),
                // openraft rejected the proposal before appending it.
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProposeError::NotLeader {
                        leader: forward.leader_id,
                    })
                }
                Ok(Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Responder;

    #[tokio::test]
    async fn a_dropped_responder_leaves_the_outcome_unknown() {
        let (responder, receiver) = Responder::<ClientWriteResult<TypeConfig>>::channel();
        drop(responder);
        assert_eq!(
            Proposal::new(receiver).await,
            Err(ProposeError::OutcomeUnknown)
        );
    }
}
