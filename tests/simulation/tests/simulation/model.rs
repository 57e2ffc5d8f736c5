//! A short run of the model checker: bounded searches, a few thousand random walks, and each
//! dropped rule. `tests/run model` runs the full check.

use std::time::Duration;

use trellis_sim::model::{Rule, explore, scenarios, violation_kind, walk};

/// Long enough that these tests end at their limits of states or walks instead.
const TIME_LIMIT: Duration = Duration::from_secs(600);

#[test]
fn a_bounded_search_of_each_scenario_finds_no_violation() {
    for scenario in scenarios() {
        let result = explore(&scenario.setup, 4_000, TIME_LIMIT);
        if let Some(violation) = result.violation {
            panic!("{}: {violation}", scenario.name);
        }
    }
}

mod exhaustive {
    use super::*;

    #[test]
    fn a_crash_and_an_election_are_explored_to_the_end() {
        let scenario = scenarios()
            .into_iter()
            .find(|scenario| scenario.name == "crash-and-election")
            .expect("a scenario of that name");
        // The search has a low priority, so a busy machine can starve it until the other tests end.
        let result = explore(&scenario.setup, usize::MAX, 6 * TIME_LIMIT);
        assert!(result.violation.is_none(), "{:?}", result.violation);
        assert!(result.complete);
        assert!(result.quiescent_states > 0, "some states are quiescent");
    }
}

#[test]
fn random_walks_find_no_violation() {
    let result = walk(1, None, 5_000, TIME_LIMIT);
    if let Some((seed, violation)) = result.violation {
        panic!(
            "replay: cargo run -p trellis-sim --release -- model walk --seed {seed} --walks 1\n{violation}"
        );
    }
    assert_eq!(result.walks, 5_000);
}

/// A poll that is applied while an earlier reserve is revoked must not be taken for a repetition of
/// that reserve.
#[test]
fn a_poll_is_told_apart_from_a_revoked_reserve() {
    if let Some((_, violation)) = walk(84_050, None, 1, TIME_LIMIT).violation {
        panic!("{violation}");
    }
}

/// Two polls (reserves with a timeout of 0) look the same in the log. With this seed, the second
/// poll is submitted before the first poll's job is revoked.
#[test]
fn a_poll_is_told_apart_from_a_revoked_poll() {
    if let Some((_, violation)) = walk(4_191_553_057, None, 1, TIME_LIMIT).violation {
        panic!("{violation}");
    }
}

#[test]
fn a_repeated_claim_with_an_unknown_outcome_is_no_duplicate() {
    if let Some((_, violation)) = walk(88_044, None, 1, TIME_LIMIT).violation {
        panic!("{violation}");
    }
}

/// A `reserve-job` is revoked while the `delete` after it waits for another job's holder.
#[test]
fn a_repeated_reserve_does_not_overtake_a_later_claim() {
    if let Some((_, violation)) = walk(1_237_631_284, None, 1, TIME_LIMIT).violation {
        panic!("{violation}");
    }
}

#[test]
fn a_seed_reproduces_its_walk() {
    let steps = || walk(4_711, None, 50, TIME_LIMIT).steps;
    assert_eq!(steps(), steps());
    let first_violation = || {
        let (seed, violation) = walk(1, Some(Rule::Dedupe), 200, TIME_LIMIT)
            .violation
            .expect("a violation");
        (seed, violation.to_string())
    };
    assert_eq!(
        first_violation(),
        first_violation(),
        "the traces are identical"
    );
}

#[test]
fn dropping_any_rule_causes_a_violation() {
    for rule in Rule::all() {
        let result = walk(1, Some(*rule), 5_000, TIME_LIMIT);
        assert!(
            result.violation.is_some(),
            "dropping {} causes no violation",
            rule.name()
        );
    }
}

/// The first violation is the one that is reported, so it should point to the rule that was broken.
#[test]
fn a_dropped_rule_causes_the_expected_kind_of_violation() {
    let kinds = [
        (Rule::Dedupe, "DUPLICATE"),
        (Rule::Unopened, "ENDED"),
        (Rule::ExemptClose, "QUIESCENCE"),
        (Rule::ResumeOffers, "MACHINE"),
        (Rule::SkipSuspended, "SUSPENDED"),
        (Rule::PollReadIndex, "FALSE_TIMEOUT"),
        (Rule::AppliedTubeRef, "TUBE"),
    ];
    for (rule, kind) in kinds {
        let (_, violation) = walk(1, Some(rule), 5_000, TIME_LIMIT)
            .violation
            .expect("a violation");
        assert_eq!(violation_kind(&violation.message), kind, "{violation}");
    }
}
