//! The errors that an operator sees: a node cannot start, must stop, or refuses a request.

use std::{io, net::SocketAddr};

use trellis_consensus::{BuildError, UnsupportedLevelError};

use crate::{HelloError, MemberSettingsError};

/// The reason why a node cannot start. The messages are written for the operator.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// The membership settings are invalid.
    #[error(transparent)]
    Members(#[from] MemberSettingsError),
    /// The data directory belongs to a node with a different name.
    #[error(
        "name is {configured:?}, but the data directory belongs to node {stored:?}; correct the name, or use another \
         directory"
    )]
    NameMismatch {
        /// The name in the configuration.
        configured: String,
        /// The name in the data directory.
        stored: String,
    },
    /// The node's name or secret cannot be written to the data directory.
    #[error("cannot write to the data directory: {0}")]
    Identity(#[source] io::Error),
    /// The peer port cannot be opened.
    #[error("cannot listen on {address}: {source} (peer_listen)")]
    Listen {
        /// The configured `peer_listen` address.
        address: SocketAddr,
        /// The error from opening the listener.
        #[source]
        source: io::Error,
    },
    /// The log or the state cannot be loaded.
    #[error(transparent)]
    Consensus(#[from] BuildError),
}

/// Why a node must stop. The message tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// The node was removed or is a duplicate, its data directory is stale, or its cluster was
    /// replaced.
    #[error(transparent)]
    Hello(#[from] HelloError),
    /// The cluster uses a feature level that this binary does not support.
    #[error(transparent)]
    FeatureLevel(#[from] UnsupportedLevelError),
    /// An operator unbound the node after it had left the bootstrap stage.
    #[error("this node was unbound from its cluster; restart it to form or join another")]
    Unbound,
    /// Raft could not be initialized, or the node failed in another way.
    #[error("{0}")]
    Failed(String),
}

impl FatalError {
    /// Whether the cluster has removed this node.
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::Hello(HelloError::Removed { .. }))
    }
}

/// An administrative request was refused or has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct AdminError {
    /// A message for the operator, which says what went wrong and what to do.
    pub reason: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
}

impl AdminError {
    /// Creates an error after which the same request may succeed.
    pub fn retryable(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            retryable: true,
        }
    }

    /// Creates an error that repeating the request would not resolve.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            retryable: false,
        }
    }
}
