//! Runs a world without further faults or client commands, to check that it becomes quiescent.

use super::{Action, Setup, World};

/// A world that is not quiescent after this many fault-free steps is reported as a livelock.
const STEPS_MAX: usize = 400;

/// Runs the world until it is quiescent, and appends each action to `trace`. `choose` receives the
/// number of enabled actions and returns the index of the one to take.
///
/// Returns the message of the first violation, whether it occurs during a step or in the final
/// state.
pub(crate) fn drain(
    mut world: World,
    setup: &Setup,
    mut choose: impl FnMut(usize) -> usize,
    trace: &mut Vec<Action>,
) -> Result<(), String> {
    for _ in 0..STEPS_MAX {
        let actions = world.enabled_actions(setup, true);
        if actions.is_empty() {
            return world.check_quiescent();
        }
        let action = actions[choose(actions.len())];
        trace.push(action);
        world.step(action, setup)?;
    }
    Err(format!("LIVELOCK: not quiescent after {STEPS_MAX} steps"))
}
