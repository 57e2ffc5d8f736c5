//! Random walks through setups that are too large for an exhaustive search.

use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    Action, FaultBudget, Rule, ScriptCommand, Setup, Violation, World,
    drain::drain,
    setup::{CLIENTS, NODES},
};

/// The result of [`walk`].
#[derive(Debug)]
pub struct WalkResult {
    /// The number of walks taken.
    pub walks: u64,
    /// The total number of steps in all walks.
    pub steps: u64,
    /// The seed of the first walk that violated an invariant, and the violation.
    pub violation: Option<(u64, Violation)>,
}

/// Takes random walks with consecutive seeds, starting at `seed`. Each seed also determines its
/// walk's setup. Stops at the first violation, after `walks_max` walks, or after `time_limit`.
pub fn walk(
    seed: u64,
    dropped_rule: Option<Rule>,
    walks_max: u64,
    time_limit: Duration,
) -> WalkResult {
    let start = Instant::now();
    let mut result = WalkResult {
        walks: 0,
        steps: 0,
        violation: None,
    };
    while result.walks < walks_max && start.elapsed() < time_limit {
        let seed = seed.wrapping_add(result.walks);
        let (actions, message, setup) = walk_once(seed, dropped_rule);
        result.walks += 1;
        result.steps += actions.len() as u64;
        if let Some(message) = message {
            let violation = Violation {
                setup,
                actions,
                message,
            };
            result.violation = Some((seed, violation.shrink()));
            break;
        }
    }
    result
}

/// Takes one walk and then drains the world. Returns the actions, the message of a violation if
/// there was one, and the setup.
fn walk_once(seed: u64, dropped_rule: Option<Rule>) -> (Vec<Action>, Option<String>, Setup) {
    let mut random = StdRng::seed_from_u64(seed);
    let setup = random_setup(&mut random, dropped_rule);
    let mut world = World::new(&setup);
    let mut trace = Vec::new();
    let steps = random.random_range(20..180);
    let fault_percent = random.random_range(3..40);
    for _ in 0..steps {
        let actions = world.enabled_actions(&setup, false);
        let wants_fault = random.random_range(0..100) < fault_percent;
        let preferred: Vec<Action> = actions
            .iter()
            .copied()
            .filter(|action| {
                let is_needed_election =
                    matches!(action, Action::Elect(..)) && world.leader().is_none();
                (action.is_normal_operation() || is_needed_election) != wants_fault
            })
            .collect();
        let candidates = if preferred.is_empty() {
            &actions
        } else {
            &preferred
        };
        let Some(action) = candidates.get(random.random_range(0..candidates.len().max(1))) else {
            break;
        };
        trace.push(*action);
        if let Err(message) = world.step(*action, &setup) {
            return (trace, Some(message), setup);
        }
    }
    let message = drain(
        world,
        &setup,
        |count| random.random_range(0..count),
        &mut trace,
    )
    .err();
    (trace, message, setup)
}

/// Returns the setup that the walk with this seed uses.
pub fn setup_for_seed(seed: u64, dropped_rule: Option<Rule>) -> Setup {
    random_setup(&mut StdRng::seed_from_u64(seed), dropped_rule)
}

fn random_setup(random: &mut StdRng, dropped_rule: Option<Rule>) -> Setup {
    let mut scripts: [[Vec<ScriptCommand>; CLIENTS]; NODES] = Default::default();
    for script in scripts.iter_mut().flatten() {
        if random.random_range(0..5) > 0 {
            let len = random.random_range(1..7);
            script.extend((0..len).map(|_| random_command(random)));
        }
    }
    let mut random_count = || [0, 0, 1, 1, 2, 3][random.random_range(0..6)];
    let mut faults = FaultBudget {
        elections: random_count(),
        crashes: random_count(),
        stream_breaks: random_count(),
        failed_proposals: random_count(),
        snapshots: random_count(),
        unreachable_nodes: random_count(),
        suspensions: random_count(),
        expiries: random_count(),
        fences: random_count(),
        long_jumps: random_count(),
        short_jumps: random_count(),
        disconnects: random_count(),
        half_closes: random_count(),
        late_opens: random_count(),
        commit_timeouts: random_count(),
    };
    // Faults that end all of a node's sessions can mask other bugs, so many setups leave them out.
    if random.random() {
        faults.crashes = 0;
        faults.snapshots = 0;
    }
    if random.random() {
        faults.expiries = 0;
        faults.fences = 0;
    }
    if random.random() {
        faults.commit_timeouts = 0;
    }
    Setup {
        scripts,
        faults,
        unanswered_max: random.random_range(1..5),
        uncommitted_max: random.random_range(2..6),
        dropped_rule,
    }
}

fn random_command(random: &mut StdRng) -> ScriptCommand {
    let job = random.random_range(1..5);
    match random.random_range(0..20) {
        0..=5 => ScriptCommand::Put,
        6..=9 => ScriptCommand::Reserve,
        10 | 11 => ScriptCommand::Poll,
        12 | 13 => ScriptCommand::Delete(job),
        14 => ScriptCommand::Release(job),
        15 => ScriptCommand::ReserveJob(job),
        16..=18 => ScriptCommand::Use,
        _ => ScriptCommand::Quit,
    }
}
