//! The identity of a worker.

use http::{HeaderMap, header::AUTHORIZATION};
use trellis_api::{Problem, permissions::Permission, tokens::Access};

use crate::{
    auth::{
        access::{Caller, Endpoints},
        authenticator::Authenticator,
    },
    budget::Permit,
};

/// A worker's credentials. They are verified again for each batch, because a token can be revoked.
pub enum WorkerAuth {
    /// A worker that is connected to this node.
    Client {
        /// The authenticator of the port that the worker connected to.
        authenticator: Authenticator,
        /// The ends of the worker's connection.
        endpoints: Endpoints,
        /// The headers of the request that opened the connection.
        headers: HeaderMap,
        /// Counts the connection against the client's share of the port's connections.
        connection: Permit,
    },
    /// A worker that is connected to a node of another group. That node verifies its token.
    Forwarded(Caller),
}

impl WorkerAuth {
    pub(super) fn is_forwarded(&self) -> bool {
        matches!(self, Self::Forwarded(_))
    }

    pub(super) async fn caller(&self) -> Result<Caller, Problem> {
        match self {
            Self::Client {
                authenticator,
                endpoints,
                headers,
                ..
            } => authenticator.authenticate(*endpoints, headers).await,
            Self::Forwarded(caller) => Ok(caller.clone()),
        }
    }

    /// Whether the worker has presented a token, which may be revoked.
    pub(super) fn has_token(&self) -> bool {
        matches!(self, Self::Client { headers, .. } if headers.contains_key(AUTHORIZATION))
    }

    /// Returns an error if the worker's token no longer allows it to consume any queue. A failed
    /// lookup is ignored here, and is reported with the next batch.
    pub(super) async fn revocation(&self) -> Option<Problem> {
        let caller = self.caller().await.ok()?;
        let denied = caller.check(Permission::AnyQueue(Access::Consume)).err()?;
        Some(denied.into())
    }

    /// Returns the caller if it may consume this queue.
    pub(super) async fn consumer_of(&self, queue: &str) -> Result<Caller, Problem> {
        let caller = self.caller().await?;
        caller.check(Permission::Queue(Access::Consume, queue))?;
        Ok(caller)
    }
}
