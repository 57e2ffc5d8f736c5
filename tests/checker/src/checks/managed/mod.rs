//! Checks the invariants of managed queues, M1 to M10, separately for each scenario.

mod accounting;
mod failed_jobs;
mod failures;
mod history;
mod long_leases;
mod order;
mod retention;
mod schedules;
mod timing;
mod trace;
mod webhooks;

use crate::{Coverage, Finding, Run};
use trace::ScenarioTrace;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings = Vec::new();
    for trace in run
        .scenarios
        .values()
        .filter_map(|events| ScenarioTrace::new(run, events))
    {
        trace.record_coverage(coverage);
        let results = [
            accounting::check_identity(&trace),
            accounting::check_responses(&trace),
            accounting::check_audit(&trace),
            accounting::check_progress(&trace),
            timing::check_delays(&trace),
            failures::check_upper_bound(&trace, coverage),
            failures::check_lower_bound(&trace, coverage),
            history::check(&trace, coverage),
            failed_jobs::check(&trace, coverage),
            long_leases::check(&trace, coverage),
            order::check(&trace, coverage),
            timing::check_leases(&trace),
            timing::check_retention(&trace),
            webhooks::check_replaced_consumer(&trace),
            webhooks::check_retry_pace(&trace, coverage),
            webhooks::check_starvation(&trace),
            webhooks::check_url_changes(&trace, coverage),
            schedules::check_daily_runs(&trace, coverage),
            retention::check_no_late_delivery(&trace, coverage),
            retention::check_discarded(&trace, coverage),
        ];
        findings.extend(results.into_iter().filter_map(Result::err));
    }
    findings
}
