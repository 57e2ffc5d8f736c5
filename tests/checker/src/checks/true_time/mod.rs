//! Compares timers and dates with [true time](crate::history::clocks) in a run with clock faults:
//! I9 for delays, M6 for retention, and I25 for dates.

mod timeline;

use std::collections::BTreeMap;

use self::timeline::Timeline;
use crate::{
    Coverage, Finding, Invariant, Run,
    history::{
        MILLI, Nanos,
        clocks::{ClockEvent, TimerKind},
    },
};

/// The longest time for which a running node keeps one clock checkpoint.
const CHECKPOINT_INTERVAL_MS: u64 = 60_000;

/// How wrong a date may be. The API rounds its offset from cluster time to whole seconds.
const DATE_TOLERANCE_MS: i64 = 2_000;

const DATES: &str = "dates compared with true time";
const DOWNTIMES: &str = "delays compared across a clean downtime";

/// The labels in [`Coverage::conditions`] without which a run with clock faults proves too little.
pub(super) const REQUIRED: [&str; 2] = [DATES, DOWNTIMES];

struct Timer {
    kind: TimerKind,
    duration_ms: u64,
    /// When the request that set the timer was sent.
    set_from: Nanos,
    /// When the latest response about the timer arrived.
    read_at: Nanos,
    /// The time that was left according to that response.
    left_ms: u64,
}

/// Returns the first violation of each invariant, because one jump of time affects all timers.
pub(super) fn check(run: &Run, coverage: &mut Coverage) -> Vec<Finding> {
    let Some(timeline) = Timeline::new(run) else {
        return Vec::new();
    };
    let mut checker = Checker {
        run,
        timeline,
        coverage,
        findings: BTreeMap::new(),
    };
    let mut timers = BTreeMap::new();
    for (time, event) in &run.clock_events {
        match event {
            ClockEvent::TimerSet {
                from,
                id,
                kind,
                duration_ms,
            } => {
                let timer = Timer {
                    kind: *kind,
                    duration_ms: *duration_ms,
                    set_from: *from,
                    read_at: *time,
                    left_ms: *duration_ms,
                };
                timers.insert(id, timer);
            }
            ClockEvent::DelayRead { from, id, left_ms } => {
                if let Some(timer) = timers.get_mut(id) {
                    checker.check_not_early(id, timer, *left_ms, *time);
                    checker.check_not_late(id, timer, *left_ms, *from);
                    timer.read_at = *time;
                    timer.left_ms = *left_ms;
                }
            }
            ClockEvent::TimerEnded { id } => {
                if let Some(timer) = timers.remove(id) {
                    checker.count("timers that ended");
                    checker.check_not_early(id, &timer, 0, *time);
                }
            }
            ClockEvent::DateRead {
                from,
                node,
                unix_ms,
            } => checker.check_date(node, *unix_ms, *from, *time),
            ClockEvent::Began(_)
            | ClockEvent::Stepped { .. }
            | ClockEvent::Skipped { .. }
            | ClockEvent::Suspended { .. } => {}
        }
    }
    for outage in &checker.timeline.outages {
        let coverage = &mut *checker.coverage;
        coverage.excuse_one("of cold starts: a step may count", outage.excused_step > 0);
        coverage.excuse_one("of cold starts: timers may be late", !outage.is_clean);
    }
    checker.findings.into_values().collect()
}

struct Checker<'a> {
    run: &'a Run,
    timeline: Timeline<'a>,
    coverage: &'a mut Coverage,
    findings: BTreeMap<Invariant, Finding>,
}

impl Checker<'_> {
    fn check_not_early(&mut self, id: &str, timer: &Timer, left_ms: u64, time: Nanos) {
        let advanced_ms = timer.duration_ms.saturating_sub(left_ms);
        let max_ms = self.timeline.advance_max(timer.set_from, time) / MILLI;
        if advanced_ms > max_ms + self.run.header.bounds.early_ms {
            let (invariant, subject) = match timer.kind {
                TimerKind::Delay => (Invariant::I9, "the delay of job"),
                TimerKind::Retention => (Invariant::M6, "the retention of message"),
            };
            let description = format!(
                "{subject} {id} has advanced by {advanced_ms} ms, but at most {max_ms} ms may count"
            );
            self.report(invariant, time, description);
        }
    }

    /// Compares with the previous reading, so that an excused downtime does not hide a later one.
    fn check_not_late(&mut self, id: &str, timer: &Timer, left_ms: u64, time: Nanos) {
        let Some(min) = self.timeline.advance_min(timer.read_at, time) else {
            // Even a downtime that need not count continues from a recent checkpoint.
            let outages = self.timeline.outages_in(timer.read_at, time).count() as u64;
            let setback_ms = left_ms.saturating_sub(timer.left_ms);
            if setback_ms > outages * CHECKPOINT_INTERVAL_MS + self.run.header.bounds.late_ms {
                let description = format!("the delay of job {id} grew by {setback_ms} ms");
                self.report(Invariant::I9, time, description);
            }
            return;
        };
        if self.timeline.outages_in(timer.read_at, time).count() > 0 {
            self.count(DOWNTIMES);
        }
        let min_ms = min / MILLI;
        if left_ms + min_ms > timer.left_ms + self.run.header.bounds.late_ms {
            let description = format!(
                "the delay of job {id} went from {} ms to {left_ms} ms, but at least {min_ms} ms must count",
                timer.left_ms
            );
            self.report(Invariant::I9, time, description);
        }
    }

    fn check_date(&mut self, node: &str, unix_ms: i64, from: Nanos, to: Nanos) {
        let error_ms = self.timeline.majority_error_ms(node, from, to);
        self.coverage
            .excuse_one("of dates: no majority of clocks agrees", error_ms.is_none());
        let Some(error_ms) = error_ms else { return };
        self.count(DATES);
        let earliest = self.timeline.unix_ms(from) + error_ms;
        let latest = self.timeline.unix_ms(to) + error_ms;
        if !(earliest - DATE_TOLERANCE_MS..=latest + DATE_TOLERANCE_MS).contains(&unix_ms) {
            let description = format!(
                "{node} shows a date that differs from most clocks by {} ms",
                unix_ms - earliest
            );
            self.report(Invariant::I25, to, description);
        }
    }

    fn count(&mut self, label: &str) {
        *self
            .coverage
            .conditions
            .entry(label.to_owned())
            .or_default() += 1;
    }

    fn report(&mut self, invariant: Invariant, time: Nanos, description: String) {
        let finding = || Finding::new(self.run, invariant, time, description, Vec::new());
        self.findings.entry(invariant).or_insert_with(finding);
    }
}
