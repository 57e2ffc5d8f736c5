use std::time::{Duration, Instant};

use rustc_hash::FxHashSet;

use super::{Action, Setup, Violation, World, drain::drain};

/// Of the states that are not at rest one in so many is let come to rest.
const DRAIN_INTERVAL: u64 = 64;

/// What a search over everything that may happen has found.
#[derive(Debug)]
pub struct SearchResult {
    /// Different states that were looked at.
    pub states: usize,
    /// Steps between them.
    pub steps: usize,
    /// States in which nothing happens by itself.
    pub quiescent_states: usize,
    /// The longest way to a state that was new then.
    pub depth: usize,
    /// Whether there is nothing else.
    pub complete: bool,
    /// The first breach.
    pub violation: Option<Violation>,
}

struct Frame {
    world: World,
    actions: Vec<Action>,
    next_action: usize,
}

/// Looks at every state that a small world can come to, until `states_max` were seen or `time` is
/// over: depth first, so that only the way to the present state is remembered whole.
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

/// A state at rest is looked at; of the others some are let come to rest.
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

/// The way to the present state, made as short as may be.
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
