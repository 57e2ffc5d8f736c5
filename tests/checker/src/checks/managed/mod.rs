//! M1 to M10: the rules of managed queues, checked scenario by scenario.

mod accounting;
mod blame;
mod history;
mod order;
mod retention;
mod timing;
mod trace;
mod webhooks;

use crate::{Coverage, Finding, Run};
use trace::Trace;

pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let mut findings = Vec::new();
    for trace in run
        .scenarios
        .values()
        .filter_map(|events| Trace::new(run, events))
    {
        trace.cover(coverage);
        let mut results = vec![
            accounting::identity(&trace),
            accounting::responses(&trace),
            accounting::audit(&trace),
            accounting::progress(&trace),
            timing::delays(&trace),
        ];
        if trace.strict {
            results.extend([
                blame::at_most(&trace, coverage),
                blame::at_least(&trace, coverage),
                history::check(&trace, coverage),
                order::check(&trace, coverage),
                timing::leases(&trace),
                timing::retention(&trace),
                webhooks::replaced(&trace),
                webhooks::starved(&trace),
                webhooks::url_changes(&trace, coverage),
            ]);
        }
        if trace.level >= 4 {
            results.extend([
                retention::not_delivered(&trace, coverage),
                retention::discarded(&trace, coverage),
            ]);
        }
        findings.extend(results.into_iter().filter_map(Result::err));
    }
    findings
}

fn count(coverage: &mut Coverage, what: &str, number: usize) {
    *coverage.managed.entry(what.to_owned()).or_default() += number as u64;
}
