use super::fault::Fault;

/// A fault that is in effect.
pub(super) struct ActiveFault {
    pub(super) ends_at_ms: u64,
    pub(super) fault: Fault,
    pub(super) label: String,
    pub(super) hosts: Vec<usize>,
    pub(super) undo: Undo,
    pub(super) blocked_packets_at_start: u64,
}

/// What ends a fault.
pub(super) enum Undo {
    Start,
    Thaw,
    HealLinks(Vec<(u32, u32)>),
    ResetLinkQuality(Vec<(u32, u32)>),
    RepairDisk,
    RestoreMemory,
    EndFrequentSnapshots,
    Nothing,
}
