//! Checks the part of M5 that concerns the runs of a schedule.

use super::trace::ScenarioTrace;
use crate::{Coverage, Finding, Invariant, history::managed::Event};

/// Checks that a daily schedule runs at most once a day, and that no later schedule takes over its
/// messages. If it does not run, its scenario never ends, which another check reports.
pub(super) fn check_daily_runs(
    trace: &ScenarioTrace<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    for &(time, ref event) in trace.events {
        if let Event::DailySchedule {
            runs,
            was_inherited,
        } = *event
        {
            coverage.add_managed("daily runs under different zone rules", runs);
            if runs > 1 {
                let description = format!("a daily schedule ran {runs} times on one day");
                return trace.violation(Invariant::M5, time, &description, &[]);
            }
            if was_inherited {
                let description = "a new schedule took over the message of a removed one";
                return trace.violation(Invariant::M5, time, description, &[]);
            }
        }
    }
    Ok(())
}
