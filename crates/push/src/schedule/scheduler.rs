//! Sends what is due, on the node that leads.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, stream};
use tokio::{sync::watch, time::Instant};
use trellis_node::{CommandError, Core, Node};
use trellis_queue::managed::{DocumentKind, Refusal, ReplaceDocument, Request, Send, Sent};

use super::{
    Last, Missed, Schedule, Template, Timing, finish_url_change, own_queues::UnusedQueues,
    timing::CRON_BYTES_MAX,
};
use crate::outgoing::{self, Outgoing};

/// Between two looks at what schedules there are.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// How late a message may be, in seconds, before its time counts as missed.
pub(super) const LATE_MAX: i64 = 60;
/// How soon a message is tried again that was refused.
const TRY_AGAIN: Duration = Duration::from_secs(5);
/// The same when its time is missed.
const TRY_AGAIN_LATE: Duration = Duration::from_secs(60);
/// Between two looks whether each next time is still the right one: rules of time zones change, and clocks are set back.
const LOOK_AT_TIMES: Duration = Duration::from_secs(60);
/// How long a schedule stays that is never due again, in seconds.
const KEPT_WHEN_OVER: i64 = 7 * 24 * 3_600;
/// A last time so far ahead, in seconds, was written by a wrong clock.
const AHEAD_MAX: i64 = 24 * 3_600;
/// Times that are counted as missed.
const MISSED_MAX: u32 = 10_000;
/// Messages that are sent at the same time.
const AT_ONCE: u64 = 256;
/// The node's memory for each of them. The largest takes about 1/32 of this while it is sent.
const MEMORY_PER_MESSAGE: u64 = 4 << 20;

/// A schedule as this node knows it.
struct Known {
    version: u64,
    /// Without its message, which is read from the document when it is needed.
    schedule: Schedule,
    not_before: Option<Instant>,
}

/// What is to be written, and whether a message goes with it.
#[derive(Clone, Debug, PartialEq)]
struct Step {
    schedule: Schedule,
    sends: bool,
}

/// Works whenever this node leads, until `stop`.
pub(crate) async fn run(node: Node, memory_bytes: u64, mut stop: watch::Receiver<bool>) {
    let at_once = (memory_bytes / MEMORY_PER_MESSAGE).clamp(1, AT_ONCE) as usize;
    let core = node.core().clone();
    let mut known: BTreeMap<String, Known> = BTreeMap::new();
    let mut times_seen = Instant::now();
    let mut unused = UnusedQueues::default();
    while !*stop.borrow_and_update() {
        let mut pause = LOOK_INTERVAL;
        if core.leads() && is_on(&node) {
            read(&core, &mut known);
            let ms = i64::try_from(core.wall_ms()).unwrap_or(i64::MAX);
            let now = ms / 1_000;
            let is_time = times_seen.elapsed() >= LOOK_AT_TIMES;
            if is_time {
                times_seen = Instant::now();
                let used = known
                    .values()
                    .map(|known| known.schedule.queue.as_str())
                    .collect();
                unused.collect(&core, &used).await;
            }
            let steps = steps(&known, now, is_time);
            if steps.is_empty() {
                let next = known
                    .values()
                    .filter(|known| !known.schedule.paused && known.not_before.is_none());
                let next = next.filter_map(|known| known.schedule.next).min();
                let left = next.map_or(i64::MAX, |next| next.saturating_mul(1_000) - ms);
                let left = u64::try_from(left).unwrap_or_default().max(5);
                pause = pause.min(Duration::from_millis(left));
            } else {
                take(&core, &mut known, steps, at_once).await;
                continue;
            }
        }
        let _ = tokio::time::timeout(pause, stop.changed()).await;
    }
}

fn is_on(node: &Node) -> bool {
    let cluster = node.members().cluster().unwrap_or_default();
    let state = node
        .core()
        .look(|machine| outgoing::state(machine, &cluster));
    state == Some(Outgoing::On)
}

/// Takes in what has changed.
fn read(core: &Core, known: &mut BTreeMap<String, Known>) {
    let found = core.look(|machine| {
        let all = machine.documents(DocumentKind::Schedule);
        let all = all.map(|document| {
            let is_known = known
                .get(&document.name)
                .is_some_and(|known| known.version == document.version);
            let value = (!is_known).then(|| document.value.clone());
            (document.name.clone(), document.version, value)
        });
        all.collect::<Vec<_>>()
    });
    let mut before = std::mem::take(known);
    for (name, version, value) in found.into_iter().flatten() {
        let kept = match value {
            None => before.remove(&name),
            Some(value) => Schedule::read(&value).map(|schedule| Known {
                version,
                schedule: Schedule {
                    message: Template::default(),
                    ..schedule
                },
                not_before: None,
            }),
        };
        if let Some(kept) = kept {
            known.insert(name, kept);
        }
    }
}

/// What is to be done now. `times` if each next time is to be looked at.
fn steps(known: &BTreeMap<String, Known>, now: i64, times: bool) -> Vec<(String, Option<Step>)> {
    let mut steps = Vec::new();
    for (name, known) in known {
        let schedule = &known.schedule;
        if known.not_before.is_some_and(|from| Instant::now() < from) {
            continue;
        }
        if schedule.pending_url.is_some() {
            let step = Step {
                schedule: schedule.clone(),
                sends: false,
            };
            steps.push((name.clone(), Some(step)));
        } else if is_over(schedule, now) {
            steps.push((name.clone(), None));
        } else if let Some(step) = due(schedule, now) {
            steps.push((name.clone(), Some(step)));
        } else if times && let Some(schedule) = corrected(schedule, now) {
            let step = Step {
                schedule,
                sends: false,
            };
            steps.push((name.clone(), Some(step)));
        }
    }
    steps
}

/// Whether a schedule can be forgotten.
fn is_over(schedule: &Schedule, now: i64) -> bool {
    let last = schedule.last.as_ref();
    schedule.next.is_none() && last.is_some_and(|last| last.at < now - KEPT_WHEN_OVER)
}

/// What a schedule is to do at `now`, if anything.
fn due(schedule: &Schedule, now: i64) -> Option<Step> {
    let due = schedule
        .next
        .filter(|due| *due <= now && !schedule.paused)?;
    // Without its time zone it waits: it must not end for that.
    let after = |time| schedule.timing.after(time).ok();
    let mut next = after(due)?;
    let (mut last_due, mut missed) = (due, 0_u32);
    let is_missed = due < now - LATE_MAX;
    // Those that are only a little late have a message each.
    let until = match schedule.missed {
        Missed::Once => now,
        Missed::Skip => now - LATE_MAX - 1,
    };
    // Each step parses the expression, and older releases accepted any length.
    let most = match &schedule.timing {
        Timing::Cron { cron, .. } if cron.len() > CRON_BYTES_MAX => 1,
        _ => MISSED_MAX,
    };
    while is_missed
        && missed < most
        && let Some(time) = next.filter(|time| *time <= until)
    {
        missed += 1;
        last_due = time;
        next = after(time)?;
    }
    if missed == most {
        next = after(until)?;
    }
    let sends = !is_missed || schedule.missed == Missed::Once;
    let last = Last {
        due: last_due,
        at: now,
        sent: sends,
        missed,
        totals: None,
    };
    Some(Step {
        schedule: Schedule {
            next,
            last: Some(last),
            missed_at: is_missed.then_some(now).or(schedule.missed_at),
            ..schedule.clone()
        },
        sends,
    })
}

/// The schedule with the right next time, if it has another one.
fn corrected(schedule: &Schedule, now: i64) -> Option<Schedule> {
    let next = schedule.next?;
    if schedule.paused || matches!(schedule.timing, Timing::At { .. }) {
        return None;
    }
    let last = schedule.last.as_ref().map_or(now, |last| last.due);
    let from = match last > now + AHEAD_MAX {
        true => now,
        false => now.max(last),
    };
    let right = schedule.timing.after(from).ok()?;
    (right != Some(next)).then(|| Schedule {
        next: right,
        ..schedule.clone()
    })
}

/// Has the steps done, many at the same time.
async fn take(
    core: &Core,
    known: &mut BTreeMap<String, Known>,
    steps: Vec<(String, Option<Step>)>,
    at_once: usize,
) {
    let versions = steps.into_iter().filter_map(|(name, step)| {
        let version = known.get(&name)?.version;
        Some((name, version, step))
    });
    let versions: Vec<_> = versions.collect();
    let results = stream::iter(versions)
        .map(|(name, version, step)| async move {
            let sends = step.as_ref().is_some_and(|step| step.sends);
            let done = write(core, &name, version, step).await;
            (name, sends, done)
        })
        .buffer_unordered(at_once);
    let results: Vec<_> = results.collect().await;
    for (name, sends, done) in results {
        let refused = match done {
            Ok(_) if sends => {
                tracing::debug!(schedule = name, "sent a scheduled message");
                continue;
            }
            // Somebody else was quicker; what he wrote is read next.
            Ok(_) | Err(CommandError::Refused(Refusal::Conflict(_))) => continue,
            Err(error) => error,
        };
        if let Some(known) = known.get_mut(&name) {
            let due = known.schedule.next.unwrap_or_default();
            let now = i64::try_from(core.wall_ms() / 1_000).unwrap_or(i64::MAX);
            let pause = match due < now - LATE_MAX {
                true => TRY_AGAIN_LATE,
                false => TRY_AGAIN,
            };
            known.not_before = Some(Instant::now() + pause);
            tracing::warn!(schedule = name, error = %refused, "cannot send a scheduled message; will retry");
        }
    }
}

/// Writes a step to the document of this version. `None` deletes the schedule.
async fn write(
    core: &Core,
    name: &str,
    version: u64,
    step: Option<Step>,
) -> Result<(), CommandError> {
    let (value, send) = match step {
        None => (None, None),
        Some(step) if step.schedule.pending_url.is_some() => {
            return finish_url_change(core, name).await;
        }
        Some(Step {
            mut schedule,
            sends,
        }) => {
            let stored = core.look(|machine| {
                let document = machine.document(DocumentKind::Schedule, name)?;
                (document.version == version).then(|| document.value.clone())
            });
            let stored = stored.flatten().and_then(|value| Schedule::read(&value));
            schedule.message = stored.ok_or(Refusal::Conflict(version))?.message;
            if sends {
                let totals = core.look(|machine| schedule.outcomes(machine)).flatten();
                schedule.last = schedule.last.take().map(|last| Last { totals, ..last });
            }
            let send = sends.then(|| schedule.send()).flatten();
            (Some(schedule.to_bytes()), send)
        }
    };
    let replace = ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: name.to_owned(),
        version,
        value,
        send,
    };
    core.execute(replace).await.map(drop)
}

/// Sends the message of a schedule now, and leaves its times as they are.
pub(crate) async fn send_now(
    core: &Core,
    name: &str,
    version: u64,
    schedule: Schedule,
    request: Option<Request>,
) -> Result<Option<Sent>, CommandError> {
    let now = i64::try_from(core.wall_ms() / 1_000).unwrap_or(i64::MAX);
    let send = schedule.send().map(|send| Send { request, ..send });
    let last = Last {
        due: schedule.last.as_ref().map_or(now, |last| last.due),
        at: now,
        sent: true,
        missed: 0,
        totals: core.look(|machine| schedule.outcomes(machine)).flatten(),
    };
    // A retry sends nothing, so it must not replace the record of the latest run.
    let is_retry = core.look(|machine| {
        send.as_ref()
            .is_some_and(|send| machine.is_repeated_send(send))
    });
    let schedule = match is_retry {
        Some(true) => schedule,
        _ => Schedule {
            last: Some(last),
            ..schedule
        },
    };
    let replace = ReplaceDocument {
        kind: DocumentKind::Schedule,
        name: name.to_owned(),
        version,
        value: Some(schedule.to_bytes()),
        send,
    };
    core.execute(replace).await
}

#[cfg(test)]
mod tests {
    use trellis_types::TubeName;

    use super::*;

    const MINUTE: i64 = 60;

    fn each_minute(missed: Missed, now: i64) -> Schedule {
        let timing = Timing::cron("* * * * *", "UTC").expect("a time");
        let queue = TubeName::default_tube();
        Schedule::new(timing, &queue, Template::new(b"1", 0), missed, now).expect("a schedule")
    }

    /// How many messages come of it until `to`, with a look each second; and what is left.
    fn play(mut schedule: Schedule, from: i64, to: i64) -> (u32, Schedule) {
        let mut sent = 0;
        for now in from..=to {
            while let Some(step) = due(&schedule, now) {
                sent += u32::from(step.sends);
                schedule = step.schedule;
            }
        }
        (sent, schedule)
    }

    #[test]
    fn each_time_gives_one_message() {
        let (sent, schedule) = play(each_minute(Missed::Once, 0), 0, 60 * MINUTE);
        assert_eq!(sent, 60);
        assert_eq!(schedule.next, Some(61 * MINUTE));
    }

    #[test]
    fn a_missed_run_is_reported_for_an_hour_though_later_runs_are_punctual() {
        let (_, punctual) = play(each_minute(Missed::Once, 0), 0, 10 * MINUTE);
        assert!(!punctual.has_missed_run(12 * MINUTE));
        assert!(punctual.has_missed_run(12 * MINUTE + 1));
        let (_, recovered) = play(punctual, 20 * MINUTE, 79 * MINUTE);
        assert!(recovered.has_missed_run(79 * MINUTE));
        assert!(!recovered.has_missed_run(80 * MINUTE));
    }

    #[test]
    fn an_hour_without_the_cluster_gives_one_message_or_none() {
        let back = 60 * MINUTE + 30;
        let (sent, schedule) = play(each_minute(Missed::Once, 0), back, back);
        assert_eq!((sent, schedule.next), (1, Some(61 * MINUTE)));
        assert_eq!(schedule.last.map(|last| last.missed), Some(59));

        // That of half a minute ago is not missed.
        let (sent, schedule) = play(each_minute(Missed::Skip, 0), back, back);
        assert_eq!((sent, schedule.next), (1, Some(61 * MINUTE)));
    }

    #[test]
    fn a_paused_one_sends_nothing() {
        let mut schedule = each_minute(Missed::Once, 0);
        schedule.paused = true;
        assert_eq!(due(&schedule, 10 * MINUTE), None);
    }

    #[test]
    fn a_next_time_is_put_right_when_the_rules_have_changed() {
        let mut schedule = each_minute(Missed::Once, 0);
        assert_eq!(corrected(&schedule, 10), None);
        schedule.next = Some(5 * MINUTE);
        let right = corrected(&schedule, 10).expect("another time");
        assert_eq!(right.next, Some(MINUTE));
    }

    #[test]
    fn a_clock_that_was_set_back_sends_nothing_twice() {
        let (_, schedule) = play(each_minute(Missed::Once, 0), 0, 60 * MINUTE);
        let back = 30 * MINUTE;
        let schedule = corrected(&schedule, back).unwrap_or(schedule);
        let (sent, _) = play(schedule, back, 60 * MINUTE);
        assert_eq!(sent, 0);
    }
}
