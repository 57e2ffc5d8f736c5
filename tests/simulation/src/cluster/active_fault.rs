//! The nemesis's record of a fault that is in progress.

use super::fault::Fault;

/// A fault that has started and not yet ended.
pub(super) struct ActiveFault {
    pub(super) ends_at_ms: u64,
    pub(super) fault: Fault,
    /// The fault's name in the history.
    pub(super) label: String,
    /// The indexes of the affected hosts.
    pub(super) hosts: Vec<usize>,
    pub(super) undo: Undo,
    /// The network's count of blocked packets when the fault started. A cut took effect if the
    /// count has risen since.
    pub(super) blocked_packets_at_start: u64,
}

/// The repair that ends a fault. Links are given as pairs of source and destination host IDs.
pub(super) enum Undo {
    Start,
    Thaw,
    HealLinks(Vec<(u32, u32)>),
    ResetLinkQuality(Vec<(u32, u32)>),
    RepairDisk,
    RestoreMemory,
    EndFrequentSnapshots,
    /// No general repair. `Nemesis::end_fault` still kills a duplicate or restarts a drained node.
    Nothing,
}
