//! The observations from which `faults` derives what is wrong with this node.

use std::{
    sync::{OnceLock, atomic::AtomicBool},
    time::Instant,
};

use parking_lot::Mutex;

/// What the tasks have observed about this node.
#[derive(Default)]
pub(crate) struct FaultState {
    /// Set if this node's state can no longer be trusted. Only a rebuild ends a quarantine.
    pub(crate) quarantine_reason: OnceLock<String>,
    /// Set while this node's state differs from another's and no majority shows which is correct.
    /// Holds the start time and a message.
    pub(crate) unresolved_divergence: Mutex<Option<(Instant, String)>>,
    /// What keeps the feature level from rising, if `Fault::BelowServingLevel` lasts.
    pub(crate) level_obstacles: Mutex<Option<String>>,
    /// See `Fault::LowOnDisk`.
    pub(crate) is_low_on_disk: AtomicBool,
    /// See `Fault::Excluded`.
    pub(crate) excluded: AtomicBool,
    /// See `Fault::StalledAlone`.
    pub(crate) is_stalled_alone: AtomicBool,
    /// See `Fault::RecentlyStalled`.
    pub(crate) has_stalled: AtomicBool,
    /// The start of the oldest write of the clock checkpoint that has not succeeded yet. Those
    /// writes show whether the disk of an idle node works.
    pub(crate) unconfirmed_write: Mutex<Option<Instant>>,
    /// When this node last had the leader's verdicts on the voters.
    pub(crate) assessed_at: Mutex<Option<Instant>>,
    /// When those verdicts last showed another voter that counts.
    pub(crate) peer_counted_at: Mutex<Option<Instant>>,
    /// Held while the block on clients is updated, so that an older decision cannot overwrite a
    /// newer one.
    pub(crate) block_turn: Mutex<()>,
}

impl FaultState {
    pub(crate) fn new(quarantine_reason: Option<String>) -> Self {
        Self {
            quarantine_reason: quarantine_reason.map_or_else(OnceLock::new, OnceLock::from),
            ..Self::default()
        }
    }
}
