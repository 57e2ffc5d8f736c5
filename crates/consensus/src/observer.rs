//! The callbacks through which a node learns the results of applied entries.

use trellis_queue::{Change, Machine, Outcome};
use trellis_types::Timestamp;

use crate::{Membership, Position};

/// Receives the results of applied entries, in log order. The apply task calls these methods, so
/// they must not block.
pub trait ApplyObserver: Send + 'static {
    /// Called with an entry's changes before they are passed to the state store, and before
    /// [`Self::on_applied`].
    fn on_changes(&mut self, changes: &[Change], machine: &Machine);

    /// Called after an entry with commands has been applied. `machine` is at exactly that entry.
    /// `outcome.changes` is empty, because the changes have been passed to the state store.
    fn on_applied(
        &mut self,
        position: Position,
        timestamp: Timestamp,
        outcome: Outcome,
        machine: &Machine,
    );

    /// Called after a membership entry has been applied, and after each
    /// [`Self::on_state_replaced`].
    fn on_membership(&mut self, membership: &Membership);

    /// Called before the state is freed to make room for a snapshot. No client may be answered from
    /// the machine until [`Self::on_state_replaced`].
    fn on_state_discarded(&mut self) {}

    /// Called after a snapshot has replaced the state. The outcomes of the entries that it covers
    /// are not reported.
    ///
    /// This is also the first call at startup, with the loaded state. `position` is `None` if that
    /// state is empty.
    fn on_state_replaced(&mut self, machine: &Machine, position: Option<Position>);

    /// Called at the end of a round, a run of entries that were applied without waiting. The
    /// observer should now send the replies that it has collected (ADR 0002).
    fn on_round_end(&mut self);
}

/// An observer that ignores all events.
impl ApplyObserver for () {
    fn on_changes(&mut self, _: &[Change], _: &Machine) {}

    fn on_applied(&mut self, _: Position, _: Timestamp, _: Outcome, _: &Machine) {}
    fn on_membership(&mut self, _: &Membership) {}
    fn on_state_replaced(&mut self, _: &Machine, _: Option<Position>) {}
    fn on_round_end(&mut self) {}
}
