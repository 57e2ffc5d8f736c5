use std::time::{Duration, Instant};

use super::{Rule, Violation, explore, scenarios, walk};

/// How the loss of a rule was noticed.
pub struct MutationResult {
    /// The rule that was dropped.
    pub rule: Rule,
    /// `walk` or the scenario, if it was noticed at all.
    pub caught_by: Option<String>,
    /// The seed of the walk, if it was one.
    pub seed: Option<u64>,
    /// Walks or states that it took.
    pub attempts: u64,
    /// Steps that it took.
    pub steps: u64,
    /// How long it took.
    pub elapsed: Duration,
    /// What was broken.
    pub violation: Option<Violation>,
}

/// Drops a rule and looks for what comes of it: by walks for `time`, then in every scenario for as
/// long.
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
