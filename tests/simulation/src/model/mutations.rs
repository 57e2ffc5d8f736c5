//! Mutation testing of the model checker: dropping any rule of the protocol must cause a violation.

use std::time::{Duration, Instant};

use super::{Rule, Violation, explore, scenarios, walk};

/// The result of [`run_mutation`].
pub struct MutationResult {
    /// The rule that was dropped.
    pub rule: Rule,
    /// "walk" or the name of the scenario that found a violation, or `None` if none did.
    pub caught_by: Option<String>,
    /// The seed of the random walk that found the violation.
    pub seed: Option<u64>,
    /// The number of states visited if a scenario found the violation, and otherwise the number of
    /// walks.
    pub attempts: u64,
    /// The number of steps in those states or walks.
    pub steps: u64,
    /// The total duration of the search.
    pub elapsed: Duration,
    pub violation: Option<Violation>,
}

/// Drops `rule` and searches for a violation: first by random walks for `time_limit`, then in each
/// scenario for the same time.
pub fn run_mutation(rule: Rule, seed: u64, time_limit: Duration) -> MutationResult {
    let start = Instant::now();
    let walk_result = walk(seed, Some(rule), u64::MAX, time_limit);
    let mut result = MutationResult {
        rule,
        caught_by: None,
        seed: None,
        attempts: walk_result.walks,
        steps: walk_result.steps,
        elapsed: start.elapsed(),
        violation: None,
    };
    if let Some((seed, violation)) = walk_result.violation {
        result.caught_by = Some("walk".to_owned());
        result.seed = Some(seed);
        result.violation = Some(violation);
        return result;
    }
    for mut scenario in scenarios() {
        scenario.setup.dropped_rule = Some(rule);
        let search = explore(&scenario.setup, usize::MAX, time_limit);
        if search.violation.is_some() {
            result.caught_by = Some(scenario.name.to_owned());
            result.attempts = search.states as u64;
            result.steps = search.steps as u64;
            result.violation = search.violation;
            break;
        }
    }
    result.elapsed = start.elapsed();
    result
}
