//! Decides which of two running processes with the same node ID must stop. This module does no I/O.

use std::time::Duration;

use trellis_rpc::BootId;

/// How many hellos from a serving duplicate a leaderless node tolerates before it stops.
pub(super) const LEADERLESS_HELLOS_MAX: u32 = 3;

/// Tracks the most recent other process that sent a hello with this node's ID.
#[derive(Debug, Default)]
pub(crate) struct DuplicateTracker {
    pub(super) boot_id: BootId,
    /// The number of hellos from that process since this one was last seen serving.
    pub(super) leaderless_hellos: u32,
}

impl DuplicateTracker {
    /// Records a hello from the duplicate `other`, and returns whether this process must stop.
    ///
    /// A serving time is zero while the process has no leader. `own_serving` is `None` if this
    /// process is not participating.
    pub(super) fn should_stop(
        &mut self,
        other: BootId,
        own_serving: Option<Duration>,
        other_serving: Duration,
    ) -> bool {
        let is_serving = own_serving.is_some_and(|own_serving| own_serving > Duration::ZERO);
        if self.boot_id != other || is_serving {
            (self.boot_id, self.leaderless_hellos) = (other, 0);
        }
        if !is_serving {
            self.leaderless_hellos += 1;
        }
        match own_serving {
            Some(own_serving) if is_serving => other_serving > own_serving,
            // This process has no leader. It may have been frozen together with its peers, so it
            // gets time for an election.
            Some(_) => {
                other_serving > Duration::ZERO && self.leaderless_hellos > LEADERLESS_HELLOS_MAX
            }
            None => other_serving > Duration::ZERO,
        }
    }
}
