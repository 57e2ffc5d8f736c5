//! M10: message history agrees with what clients saw, and has a gap only for a reason.

use super::{count, trace::Trace};
use crate::{Coverage, Finding, Invariant, history::managed::Event};

/// The numbers of the faults that delete history.
const FULL_DISK: u32 = 30;
const RESTORE: u32 = 47;

pub(super) fn check(trace: &Trace<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let began = trace.events.first().map_or(0, |(at, _)| *at);
    for (at, event) in trace.events {
        let Event::HistoryRead {
            attempts,
            gaps,
            is_short,
            contradiction,
        } = event
        else {
            continue;
        };
        count(
            coverage,
            "attempts compared with history",
            *attempts as usize,
        );
        count(coverage, "gaps reported by history", gaps.len());
        // History stays suspended after a full disk until a leader has seen the free space.
        let may_have_gaps = *is_short
            || trace.run.had_fault(&[FULL_DISK], 0, *at)
            || trace.run.had_fault(&[RESTORE], began, *at);
        if let Some(words) = contradiction {
            return trace.violation(Invariant::M10, *at, words, &[]);
        }
        if let Some(gap) = gaps.first().filter(|_| !may_have_gaps) {
            let words = format!("history has a gap without a reason: {gap}");
            return trace.violation(Invariant::M10, *at, &words, &[]);
        }
    }
    Ok(())
}
