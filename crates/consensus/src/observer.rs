use trellis_queue::{Machine, Outcome};
use trellis_types::Timestamp;

use crate::{Membership, Position};

/// Hears, in order, what this node applies. Called by the apply task: nothing here may block.
pub trait ApplyObserver: Send + 'static {
    /// One entry of commands is applied; `machine` is exactly at that entry. `outcome.changes` has
    /// been handed to the state store and is empty.
    fn on_applied(
        &mut self,
        position: Position,
        timestamp: Timestamp,
        outcome: Outcome,
        machine: &Machine,
    );

    /// A membership entry is applied, or the membership came with a snapshot.
    fn on_membership(&mut self, membership: &Membership);

    /// A snapshot replaced the state: what happened in between is unknowable. Called before
    /// anything else once when the state is loaded, with `position` `None` if it is still empty.
    fn on_state_replaced(&mut self, machine: &Machine, position: Option<Position>);

    /// No further entry is at hand: now answer the sockets.
    fn on_round_end(&mut self);
}

/// Hears nothing.
impl ApplyObserver for () {
    fn on_applied(&mut self, _: Position, _: Timestamp, _: Outcome, _: &Machine) {}
    fn on_membership(&mut self, _: &Membership) {}
    fn on_state_replaced(&mut self, _: &Machine, _: Option<Position>) {}
    fn on_round_end(&mut self) {}
}
