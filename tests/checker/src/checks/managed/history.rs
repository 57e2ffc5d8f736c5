//! Checks M10: message history agrees with what clients saw, and has gaps only after its own limit,
//! a full disk or a restore.

use super::trace::ScenarioTrace;
use crate::{
    Coverage, Finding, Invariant,
    history::{Nanos, SECOND, managed::Event},
    run::RESTORE,
};

/// The number of a fault that deletes history, as a restore does.
const FULL_DISK: u32 = 30;

/// History stays suspended after a full disk until a leader has seen the free space, which other
/// faults can delay.
const RESUME_TIME_MAX: Nanos = 20 * SECOND;

pub(super) fn check(trace: &ScenarioTrace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let started_at = trace.events.first().map_or(0, |(time, _)| *time);
    for (time, event) in trace.events {
        let Event::HistoryRead {
            attempts,
            gaps,
            is_short,
            contradiction,
        } = event
        else {
            continue;
        };
        coverage.add_managed("attempts compared with history", *attempts as usize);
        coverage.add_managed("gaps reported by history", gaps.len());
        let may_have_gaps = *is_short
            || trace.run.had_fault(
                &[FULL_DISK],
                started_at.saturating_sub(RESUME_TIME_MAX),
                *time,
            )
            || trace.run.had_fault(&[RESTORE], started_at, *time);
        coverage.excuse_one("of history reads: gap", may_have_gaps && !gaps.is_empty());
        if let Some(description) = contradiction {
            return trace.violation(Invariant::M10, *time, description, &[]);
        }
        if let Some(gap) = gaps.first().filter(|_| !may_have_gaps) {
            let description = format!("history has a gap without a reason: {gap}");
            return trace.violation(Invariant::M10, *time, &description, &[]);
        }
    }
    Ok(())
}
