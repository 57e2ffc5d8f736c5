//! Boot IDs, which distinguish two processes that use the same node ID.
//!
//! If a data directory is copied, two processes can claim to be one node, and the cluster must not
//! count the votes or acknowledgements of both. Each process therefore generates a random
//! [`BootId`] and sends it with its requests. A receiver accepts the first boot ID that it sees for
//! a node, and rejects requests with any other.
//!
//! A restart changes the boot ID too. A rejection therefore marks the node as a *suspect*. A
//! membership task then checks which process runs at the node's address, and accepts that one. See
//! ADR 0010.

use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;
use trellis_types::NodeId;

/// A random number that a node's process generates at startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootId(pub u64);

impl BootId {
    /// The boot ID is not known, for example because the sender is a tool and not a node.
    pub const UNKNOWN: Self = Self(0);

    /// Parses the format that [`Display`](fmt::Display) writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }

    /// Whether both IDs are known and differ.
    pub fn conflicts_with(self, other: Self) -> bool {
        self != other && self != Self::UNKNOWN && other != Self::UNKNOWN
    }
}

/// Formats the ID as 16 lowercase hexadecimal digits.
impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The reason why the boot IDs of a request were rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BootIdError {
    /// Another process is accepted as the sending node.
    WrongSender,
    /// The request is addressed to another process of this node, often the one before a restart.
    WrongReceiver,
}

/// The boot ID that this process accepts for each node: the first that it has seen, until
/// [`Self::accept`] replaces it. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct PeerBootIds(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    own: BootId,
    accepted: Mutex<BTreeMap<NodeId, BootId>>,
    /// The nodes whose requests were rejected, and whose addresses should be checked. The flag is
    /// set if one of the rejections was a [`BootIdError::WrongSender`].
    suspects: Mutex<BTreeMap<NodeId, bool>>,
    suspect_added: Notify,
}

impl PeerBootIds {
    pub(crate) fn new(own: BootId) -> Self {
        Self(Arc::new(Inner {
            own,
            ..Inner::default()
        }))
    }

    /// This process's boot ID.
    pub fn own(&self) -> BootId {
        self.0.own
    }

    /// Returns the accepted boot ID of `node`, or [`BootId::UNKNOWN`] if there is none.
    pub fn get(&self, node: NodeId) -> BootId {
        let accepted = self.0.accepted.lock();
        accepted.get(&node).copied().unwrap_or_default()
    }

    /// Makes `boot_id` the accepted boot ID of `node`. After [`BootId::UNKNOWN`], the next boot ID
    /// that the node sends is accepted.
    pub fn accept(&self, node: NodeId, boot_id: BootId) {
        self.0.accepted.lock().insert(node, boot_id);
    }

    /// Checks a request from node `from`. `boot_id` is the sender's, and `expected` is the one that
    /// the sender believes this process to have.
    ///
    /// If the check fails, `from` becomes a suspect.
    pub(crate) fn check(
        &self,
        from: NodeId,
        boot_id: BootId,
        expected: BootId,
    ) -> Result<(), BootIdError> {
        let mut accepted = self.0.accepted.lock();
        let accepted_id = accepted.entry(from).or_default();
        if *accepted_id == BootId::UNKNOWN {
            *accepted_id = boot_id;
        }
        let error = if boot_id.conflicts_with(*accepted_id) {
            BootIdError::WrongSender
        } else if expected.conflicts_with(self.0.own) {
            BootIdError::WrongReceiver
        } else {
            return Ok(());
        };
        drop(accepted);
        let is_wrong_sender = error == BootIdError::WrongSender;
        *self.0.suspects.lock().entry(from).or_default() |= is_wrong_sender;
        self.0.suspect_added.notify_one();
        Err(error)
    }

    /// Waits until there are suspects, then removes and returns them. Each has a flag that is set
    /// if a request came from a process other than the accepted one.
    pub async fn wait_for_suspects(&self) -> BTreeMap<NodeId, bool> {
        loop {
            let suspects = std::mem::take(&mut *self.0.suspects.lock());
            if !suspects.is_empty() {
                return suspects;
            }
            self.0.suspect_added.notified().await;
        }
    }
}
