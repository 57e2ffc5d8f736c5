//! Derives from the recorded faults how far timers may and must advance, and which date most clocks
//! show. `docs/operations/maintenance.md#clocks` states these rules for users.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use crate::{
    Run,
    history::{
        MILLI, Nanos, NodeEvent, SECOND,
        clocks::{ClockEvent, ClockSetup},
    },
};

/// A node that has run for this long after a step must have stored it in its clock checkpoint.
const CHECKPOINT_DELAY: Nanos = 1_500 * MILLI;

/// A node may still report that it is ready this long after its last contact with a leader.
const READINESS_DELAY: Nanos = 5 * SECOND;

/// Calendar time must follow a step within this time.
const CALENDAR_DELAY: Nanos = 3 * SECOND;

/// A longer gap between a node's status samples means that it was not running.
const SAMPLE_GAP_MAX: Nanos = 750 * MILLI;

/// Even with a limit of 0, this much of a downtime may count.
const DOWNTIME_LIMIT_MIN: Nanos = 2 * SECOND;

/// A time in which most nodes had been killed and were not ready again. It can end in a cold start.
pub(super) struct Outage {
    time: Range<Nanos>,
    /// How far timers may jump because of forward steps that the nodes cannot tell from downtime.
    pub(super) excused_step: Nanos,
    /// Whether the downtime must count: all nodes were ready before it, and none has missed a
    /// backward step.
    pub(super) is_clean: bool,
}

/// What happened to one node.
#[derive(Default)]
struct Member {
    /// The time of each step of its wall clock, and the size in milliseconds.
    steps: Vec<(Nanos, i64)>,
    ready: Vec<Range<Nanos>>,
    /// The times in which its process ran and had been ready before, and so knew cluster time.
    running: Vec<Range<Nanos>>,
    /// The times in which it had no process.
    down: Vec<Range<Nanos>>,
}

impl Member {
    /// Whether the node had been ready for `duration` at `time`.
    fn was_ready_for(&self, duration: Nanos, time: Nanos) -> bool {
        let covers = |span: &Range<Nanos>| {
            span.start + duration <= time && time <= span.end + SAMPLE_GAP_MAX
        };
        self.ready.iter().any(covers)
    }

    /// Returns the sizes of the steps that its checkpoint may lack at the end of `outage`.
    fn missed_steps(&self, outage: &Range<Nanos>) -> Vec<i64> {
        let spans = self.running.iter().filter(|span| span.start < outage.start);
        let stored_until = spans
            .map(|span| span.start..span.end.min(outage.end).saturating_sub(CHECKPOINT_DELAY))
            .rfind(|span| !span.is_empty())
            .map_or(0, |span| span.end);
        self.steps_in(stored_until..outage.end)
    }

    /// Returns the sizes of its steps in `period`. The steps between a kill and the next start
    /// count as one, because the node sees only their sum.
    fn steps_in(&self, period: Range<Nanos>) -> Vec<i64> {
        let mut steps = self.steps.clone();
        steps.retain(|(time, _)| period.contains(time));
        let groups = steps.chunk_by(|(first, _), (second, _)| {
            self.down
                .iter()
                .any(|span| span.contains(first) && span.contains(second))
        });
        groups
            .map(|group| group.iter().map(|(_, ms)| ms).sum::<i64>())
            .collect()
    }

    /// Returns the latest time before `time` up to which it must have followed cluster time.
    fn in_contact_until(&self, time: Nanos) -> Nanos {
        let spans = self.ready.iter().map(|span| span.start..span.end.min(time));
        spans
            .filter(|span| span.start + CHECKPOINT_DELAY <= span.end)
            .map(|span| span.end.saturating_sub(READINESS_DELAY))
            .max()
            .unwrap_or(0)
    }

    /// Returns how far its clock was ahead, if the others must have known that from `from` to `to`.
    fn known_error_ms(&self, from: Nanos, to: Nanos) -> Option<i64> {
        let steps = self.steps.iter().filter(|(time, _)| *time <= to);
        let is_steady = steps.clone().all(|(time, _)| time + CALENDAR_DELAY <= from);
        (is_steady && self.was_ready_for(CALENDAR_DELAY, from))
            .then(|| steps.map(|(_, ms)| ms).sum())
    }
}

/// A change or an observation of a node's process.
enum Change {
    Process(NodeEvent),
    Sampled { is_ready: bool },
}

/// The faults of a run that concern time. Its intervals are on the recording clock.
pub(super) struct Timeline<'a> {
    setup: &'a ClockSetup,
    began_at: Nanos,
    members: BTreeMap<&'a str, Member>,
    /// When time was skipped, and how much.
    skips: Vec<(Nanos, Nanos)>,
    suspensions: Vec<Range<Nanos>>,
    /// The times in which no node had a process.
    downtimes: Vec<Range<Nanos>>,
    pub(super) outages: Vec<Outage>,
}

impl<'a> Timeline<'a> {
    /// Returns `None` if the run has no clock faults.
    pub(super) fn new(run: &'a Run) -> Option<Self> {
        let (began_at, ClockEvent::Began(setup)) = run.clock_events.first()? else {
            return None;
        };
        let names = setup.members.iter().map(String::as_str);
        let mut timeline = Self {
            setup,
            began_at: *began_at,
            members: names.map(|name| (name, Member::default())).collect(),
            skips: Vec::new(),
            suspensions: Vec::new(),
            downtimes: Vec::new(),
            outages: Vec::new(),
        };
        for (time, event) in &run.clock_events {
            match event {
                ClockEvent::Stepped { node, ms } => {
                    if let Some(member) = timeline.members.get_mut(node.as_str()) {
                        member.steps.push((*time, *ms));
                    }
                }
                ClockEvent::Skipped { ms } => timeline.skips.push((*time, ms * MILLI)),
                ClockEvent::Suspended { from } => timeline.suspensions.push(*from..*time),
                _ => {}
            }
        }
        for time in timeline.follow_processes(run) {
            let outage = timeline.classify(time);
            timeline.outages.push(outage);
        }
        Some(timeline)
    }

    /// Finds the downtimes, and when each member ran and was ready. Returns the times of outages.
    fn follow_processes(&mut self, run: &Run) -> Vec<Range<Nanos>> {
        let mut changes = Vec::new();
        for (time, node, event) in &run.node_events {
            changes.push((*time, node, Change::Process(*event)));
        }
        for sample in &run.samples {
            let is_ready = sample.ready == Some(true);
            changes.push((sample.time, &sample.node, Change::Sampled { is_ready }));
        }
        changes.sort_by_key(|(time, ..)| *time);

        let mut down = BTreeSet::new();
        let mut recovering = BTreeSet::new();
        let mut outages = Vec::new();
        for (time, node, change) in changes {
            let Some(member) = self.members.get_mut(node.as_str()) else {
                continue;
            };
            match change {
                Change::Process(NodeEvent::Killed) => {
                    down.insert(node);
                    recovering.insert(node);
                }
                Change::Process(NodeEvent::Started) => {
                    down.remove(node);
                }
                Change::Process(NodeEvent::DiskFailed | NodeEvent::Recovered) => {}
                Change::Sampled { is_ready } => {
                    if is_ready {
                        if recovering.remove(node) {
                            // A restart can be too quick to leave a gap between two samples.
                            member.ready.push(time..time);
                            member.running.push(time..time);
                        }
                        add_sample(&mut member.ready, time);
                    }
                    if !recovering.contains(node) {
                        add_sample(&mut member.running, time);
                    }
                }
            }
            track(&mut member.down, down.contains(node), time);
            track(&mut self.downtimes, down.len() == self.members.len(), time);
            track(&mut outages, recovering.len() >= self.majority(), time);
        }
        outages
    }

    /// A step is excused only as far as a majority may have measured it. If three clocks were set
    /// forward by 0, 1 and 5 hours during the downtime, timers may be one hour early.
    fn classify(&self, time: Range<Nanos>) -> Outage {
        let mut is_clean = true;
        let mut largest_step = 0;
        let mut errors = Vec::new();
        for member in self.members.values() {
            let was_ready = member.was_ready_for(CHECKPOINT_DELAY, time.start);
            let missed_steps = member.missed_steps(&time);
            is_clean &= was_ready && missed_steps.iter().all(|ms| *ms >= 0);
            let step = forward_sum(&missed_steps);
            largest_step = step.max(largest_step);
            let contact = member.in_contact_until(time.start);
            errors.push(if was_ready {
                step
            } else if self.may_have_stood_still(contact, time.start) {
                // A node that was out of contact may not know that cluster time stood still. It
                // then measures too much, and cannot outvote the step of another node.
                Nanos::MAX
            } else {
                forward_sum(&member.steps_in(contact..time.end))
            });
        }
        errors.sort_unstable();
        let agreed = errors[errors.len() - self.majority()];
        Outage {
            time,
            excused_step: agreed.min(largest_step).min(self.downtime_limit()),
            is_clean,
        }
    }

    /// Whether a suspension or an outage may have stopped cluster time between `from` and `to`.
    fn may_have_stood_still(&self, from: Nanos, to: Nanos) -> bool {
        let overlaps = |span: &Range<Nanos>| span.start < to && from < span.end;
        self.suspensions.iter().any(overlaps) || self.outages_in(from, to).next().is_some()
    }

    fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    fn downtime_limit(&self) -> Nanos {
        (self.setup.downtime_max_ms * MILLI).max(DOWNTIME_LIMIT_MIN)
    }

    /// Returns the true time between two times on the recording clock.
    fn elapsed(&self, from: Nanos, to: Nanos) -> Nanos {
        let skips = self
            .skips
            .iter()
            .filter(|(time, _)| (from..to).contains(time));
        to.saturating_sub(from) + skips.map(|(_, length)| length).sum::<Nanos>()
    }

    fn elapsed_within(&self, span: &Range<Nanos>, from: Nanos, to: Nanos) -> Nanos {
        self.elapsed(span.start.max(from), span.end.min(to))
    }

    /// Returns the true date at `time`.
    pub(super) fn unix_ms(&self, time: Nanos) -> i64 {
        self.setup.unix_ms + (self.elapsed(self.began_at, time) / MILLI).cast_signed()
    }

    pub(super) fn outages_in(&self, from: Nanos, to: Nanos) -> impl Iterator<Item = &Outage> {
        self.outages
            .iter()
            .filter(move |outage| outage.time.start < to && from < outage.time.end)
    }

    /// Returns the most by which a timer may advance between `from` and `to`.
    pub(super) fn advance_max(&self, from: Nanos, to: Nanos) -> Nanos {
        let mut advance = self.elapsed(from, to);
        for downtime in &self.downtimes {
            let length = self.elapsed_within(downtime, from, to);
            advance -= length.saturating_sub(self.downtime_limit());
        }
        let steps = self.outages_in(from, to).map(|outage| outage.excused_step);
        advance + steps.sum::<Nanos>()
    }

    /// Returns the least by which a timer must advance between `from` and `to`, or `None` if an
    /// outage may have set it back.
    pub(super) fn advance_min(&self, from: Nanos, to: Nanos) -> Option<Nanos> {
        // The limit counts from the latest checkpoint, which precedes the outage by up to this.
        let checkpoint_age = (self.downtime_limit() / 60).clamp(SECOND, 60 * SECOND) + SECOND;
        let mut uncounted = 0;
        for outage in self.outages_in(from, to) {
            if !outage.is_clean {
                return None;
            }
            let length = self.elapsed_within(&outage.time, from, to);
            uncounted += (length + checkpoint_age).saturating_sub(self.downtime_limit());
        }
        for suspension in &self.suspensions {
            uncounted += self.elapsed_within(suspension, from, to);
        }
        Some(self.elapsed(from, to).saturating_sub(uncounted))
    }

    /// Returns how far most clocks were ahead of true time between `from` and `to`. Returns `None`
    /// if no majority agreed, or if `reader` need not have known that yet.
    pub(super) fn majority_error_ms(&self, reader: &str, from: Nanos, to: Nanos) -> Option<i64> {
        if !self
            .members
            .get(reader)?
            .was_ready_for(CALENDAR_DELAY, from)
        {
            return None;
        }
        let members = self.members.values();
        let mut errors: Vec<_> = members
            .filter_map(|member| member.known_error_ms(from, to))
            .collect();
        errors.sort_unstable();
        let mut equal_errors = errors.chunk_by(i64::eq);
        Some(equal_errors.find(|equal| equal.len() >= self.majority())?[0])
    }
}

fn forward_sum(steps_ms: &[i64]) -> Nanos {
    let forward_ms: i64 = steps_ms.iter().filter(|ms| **ms > 0).sum();
    forward_ms.unsigned_abs() * MILLI
}

/// Extends the last span to `time`, or begins a new one after a gap.
fn add_sample(spans: &mut Vec<Range<Nanos>>, time: Nanos) {
    match spans.last_mut() {
        Some(last) if time <= last.end + SAMPLE_GAP_MAX => last.end = time,
        _ => spans.push(time..time),
    }
}

/// Begins a span when a condition starts to hold, and ends it when the condition stops.
fn track(spans: &mut Vec<Range<Nanos>>, holds: bool, time: Nanos) {
    match spans.last_mut().filter(|last| last.end == Nanos::MAX) {
        Some(open) if !holds => open.end = time,
        None if holds => spans.push(time..Nanos::MAX),
        _ => {}
    }
}
