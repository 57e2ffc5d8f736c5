//! Exhaustive search of the states that a setup can reach.

use std::time::{Duration, Instant};

use rustc_hash::FxHashSet;

use super::{Action, Setup, Violation, World, drain::drain};

/// The search drains only one state in this many, because draining takes many steps.
const DRAIN_INTERVAL: u64 = 64;

/// The result of [`explore`].
#[derive(Debug)]
pub struct SearchResult {
    /// The number of distinct states visited.
    pub states: usize,
    /// The number of transitions taken, including those to states that were already visited.
    pub steps: usize,
    /// The number of visited states that are quiescent.
    pub quiescent_states: usize,
    /// The length of the longest path on which a new state was found.
    pub depth: usize,
    /// Whether the search visited all reachable states.
    pub complete: bool,
    /// The first violation, which ended the search.
    pub violation: Option<Violation>,
}

/// A state on the current search path, with its enabled actions.
struct Frame {
    world: World,
    actions: Vec<Action>,
    next_action: usize,
}

/// Visits the reachable states until it finds a violation, has visited `states_max` states, or
/// exceeds `time_limit`.
///
/// The search is depth first, so only the states on the current path are stored in full. Of the
/// others it keeps a 64-bit fingerprint.
pub fn explore(setup: &Setup, states_max: usize, time_limit: Duration) -> SearchResult {
    let start = Instant::now();
    let mut visited = FxHashSet::default();
    let mut result = SearchResult {
        states: 0,
        steps: 0,
        quiescent_states: 0,
        depth: 0,
        complete: false,
        violation: None,
    };
    let mut path: Vec<Frame> = Vec::new();
    let mut next_world = Some(World::new(setup));
    loop {
        if let Some(world) = next_world.take()
            && visited.insert(world.fingerprint())
        {
            result.states += 1;
            result.depth = result.depth.max(path.len());
            if let Err(message) = check_progress(&world, setup, &mut result) {
                result.violation = Some(violation_on_path(setup, &path, message));
                return result;
            }
            let actions = world.enabled_actions(setup, false);
            path.push(Frame {
                world,
                actions,
                next_action: 0,
            });
        }
        if result.states >= states_max
            || (result.steps.is_multiple_of(1_024) && start.elapsed() > time_limit)
        {
            return result;
        }
        let Some(frame) = path.last_mut() else {
            result.complete = true;
            return result;
        };
        let Some(action) = frame.actions.get(frame.next_action).copied() else {
            path.pop();
            continue;
        };
        frame.next_action += 1;
        result.steps += 1;
        let mut world = frame.world.clone();
        if let Err(message) = world.step(action, setup) {
            result.violation = Some(violation_on_path(setup, &path, message));
            return result;
        }
        next_world = Some(world);
    }
}

/// Checks the final conditions if the state is quiescent. Otherwise it drains a copy of the state,
/// once in [`DRAIN_INTERVAL`] states.
fn check_progress(world: &World, setup: &Setup, result: &mut SearchResult) -> Result<(), String> {
    let is_quiescent = world.enabled_actions(setup, true).is_empty();
    result.quiescent_states += usize::from(is_quiescent);
    if is_quiescent {
        return world.check_quiescent();
    }
    if (result.states as u64).is_multiple_of(DRAIN_INTERVAL) {
        return drain(world.clone(), setup, |_| 0, &mut Vec::new());
    }
    Ok(())
}

/// Builds a violation from the actions on the current search path, and shrinks it.
fn violation_on_path(setup: &Setup, path: &[Frame], message: String) -> Violation {
    let actions = path
        .iter()
        .filter_map(|frame| {
            frame
                .actions
                .get(frame.next_action.checked_sub(1)?)
                .copied()
        })
        .collect();
    Violation {
        setup: setup.clone(),
        actions,
        message,
    }
    .shrink()
}
