use std::{collections::BTreeMap, fmt, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;
use trellis_types::{
    NodeId,
    seeded::{Bug, planted},
};

/// One process of a node: a random number that it draws when it starts. Two at a time under one node
/// id are a node and a copy of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootId(pub u64);

impl BootId {
    /// Of a process that does not say: it is older than starts are.
    pub const UNKNOWN: Self = Self(0);

    /// Reads what [`Display`](fmt::Display) writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }

    /// Whether both are known and differ.
    pub fn conflicts_with(self, other: Self) -> bool {
        self != other
            && self != Self::UNKNOWN
            && other != Self::UNKNOWN
            && !planted(Bug::CopyTakesPart)
    }
}

/// Sixteen lower-case hexadecimal digits.
impl fmt::Display for BootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Who is not the process that a request says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BootIdError {
    /// Another process counts as the node that sent it.
    WrongSender,
    /// It is meant for another process of this node: often the one before this.
    WrongReceiver,
}

/// Which process counts as which node, as this one knows: who came first, until somebody has looked
/// and found it gone. Clones are the same.
#[derive(Clone, Debug, Default)]
pub struct PeerBootIds(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    own: BootId,
    accepted: Mutex<BTreeMap<NodeId, BootId>>,
    /// Nodes of whom a request was refused, and whether another process than the one that counts had
    /// sent it: somebody should look who is there.
    suspects: Mutex<BTreeMap<NodeId, bool>>,
    suspect_added: Notify,
}

impl PeerBootIds {
    /// Knows only that this process is `own`.
    pub(crate) fn new(own: BootId) -> Self {
        Self(Arc::new(Inner {
            own,
            ..Inner::default()
        }))
    }

    /// This process.
    pub fn own(&self) -> BootId {
        self.0.own
    }

    /// Who counts as `node`; [`Start::UNKNOWN`] if nobody was heard yet.
    pub fn get(&self, node: NodeId) -> BootId {
        let accepted = self.0.accepted.lock();
        accepted.get(&node).copied().unwrap_or_default()
    }

    /// From now on `start` counts as `node`, and nobody else. [`Start::UNKNOWN`]: whoever comes next.
    pub fn accept(&self, node: NodeId, boot_id: BootId) {
        self.0.accepted.lock().insert(node, boot_id);
    }

    /// Looks at a request that process `start` of node `from` sends to whom it takes for process `to`.
    /// If it may not pass, `from` is to be looked at.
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

    /// Waits until there are nodes to be looked at, and takes them; with each, whether another process
    /// than the one that counts spoke for it.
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
