//! The scheduler, which runs due schedules. Its task exists on every node, but acts only on the
//! leader.
//!
//! It caches the parsed schedules, computes an update for each one that is due, and writes the
//! update with a compare-and-swap on the document's version. If a write fails, the run stays due
//! and is retried.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt as _, stream};
use tokio::{sync::watch, time::Instant};
use trellis_node::{CommandError, DataPlane, Node, time};
use trellis_queue::managed::{
    DocumentKind, IdempotencyKey, QueueError, ReplaceDocument, SendCommand, SendOutcome,
};

use super::{
    LATE_MAX_S, LastRun, MessageTemplate, MissedRunPolicy, Schedule, Timing, ZoneRules,
    finish_url_change, own_queues::UnusedQueues, timing::CRON_BYTES_MAX,
};
use crate::outgoing::{self, OutgoingMode};

/// The longest time between two checks of the schedules.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay before a failed update is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before a failed update is retried, if the run already counts as missed.
const MISSED_RETRY_DELAY: Duration = Duration::from_secs(60);
/// How often unused queues are deleted and the next run times are recomputed. A run time can become
/// wrong when time zone rules change or clocks are set back.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
/// How long a schedule without further runs is kept after its last run.
const FINISHED_RETENTION_S: i64 = 7 * 24 * 3_600;
/// A last run that is dated more than this far in the future was recorded by a wrong clock, and is
/// ignored when the next run time is recomputed.
const CLOCK_AHEAD_MAX_S: i64 = 24 * 3_600;
/// The maximum number of missed runs that are counted in one update.
const MISSED_RUNS_MAX: u32 = 10_000;

/// A parsed schedule and the version of its document.
struct CachedSchedule {
    version: u64,
    /// The schedule without its message, which is read from the document when it is needed.
    schedule: Schedule,
    /// After a failed update, the time before which it is not retried.
    retry_at: Option<Instant>,
    /// Whether this node has checked the next run time, which another node may have computed with
    /// other zone rules.
    is_checked: bool,
}

/// The new state of a schedule, and whether the command that stores it also sends the message.
#[derive(Clone, Debug, PartialEq)]
struct ScheduleUpdate {
    schedule: Schedule,
    sends_message: bool,
}

/// Runs due schedules whenever this node is the leader and outgoing messages are enabled. Returns
/// when `stop` is set.
pub(crate) async fn run(
    node: Node,
    concurrency: usize,
    rules: ZoneRules,
    mut stop: watch::Receiver<bool>,
) {
    let data_plane = node.data_plane().clone();
    let mut cached: BTreeMap<String, CachedSchedule> = BTreeMap::new();
    let mut last_maintenance = Instant::now();
    let mut last_refresh = Instant::now();
    let mut previous_now = 0;
    let mut unused = UnusedQueues::default();
    while !*stop.borrow_and_update() {
        let mut next_check = time::next_tick(POLL_INTERVAL);
        // Followers need the rules too, because they save and show schedules.
        if last_refresh.elapsed() >= MAINTENANCE_INTERVAL {
            last_refresh = Instant::now();
            rules.refresh();
        }
        if data_plane.is_leader() && is_outgoing_on(&node) {
            refresh_cache(&data_plane, &mut cached);
            let now_ms = i64::try_from(data_plane.wall_ms()).unwrap_or(i64::MAX);
            let now = now_ms / 1_000;
            let is_maintenance_due = last_maintenance.elapsed() >= MAINTENANCE_INTERVAL;
            if is_maintenance_due {
                last_maintenance = Instant::now();
                let used = cached
                    .values()
                    .map(|cached| cached.schedule.queue.as_str())
                    .collect();
                unused.delete_unused(&data_plane, &used).await;
            }
            let was_set_back = now < previous_now;
            previous_now = now;
            let updates =
                pending_updates(&mut cached, now, is_maintenance_due || was_set_back, &rules);
            if updates.is_empty() {
                let next = cached
                    .values()
                    .filter(|cached| !cached.schedule.paused && cached.retry_at.is_none());
                let next = next.filter_map(|cached| cached.schedule.next).min();
                let until_due_ms =
                    next.map_or(i64::MAX, |next| next.saturating_mul(1_000) - now_ms);
                let until_due_ms = u64::try_from(until_due_ms).unwrap_or_default().max(5);
                let until_due = Duration::from_millis(until_due_ms).min(POLL_INTERVAL);
                next_check = next_check.min((time::now() + until_due).into());
            } else {
                execute_updates(&data_plane, &mut cached, updates, concurrency).await;
                continue;
            }
        }
        let _ = tokio::time::timeout_at(next_check, stop.changed()).await;
    }
}

fn is_outgoing_on(node: &Node) -> bool {
    let cluster_id = node.cluster().cluster_id().unwrap_or_default();
    let state = node
        .data_plane()
        .with_machine(|machine| outgoing::mode(machine, &cluster_id));
    state == Some(OutgoingMode::On)
}

/// Brings the cache up to date with the state machine. Only documents whose version has changed are
/// parsed.
fn refresh_cache(data_plane: &DataPlane, cached: &mut BTreeMap<String, CachedSchedule>) {
    let found = data_plane.with_machine(|machine| {
        let documents = machine.documents(DocumentKind::Schedule);
        let documents = documents.map(|document| {
            let is_unchanged = cached
                .get(&document.name)
                .is_some_and(|cached| cached.version == document.version);
            let value = (!is_unchanged).then(|| document.value.clone());
            (document.name.clone(), document.version, value)
        });
        documents.collect::<Vec<_>>()
    });
    let mut previous = std::mem::take(cached);
    for (name, version, value) in found.into_iter().flatten() {
        let entry = match value {
            None => previous.remove(&name),
            Some(value) => Schedule::read(&value).map(|schedule| CachedSchedule {
                version,
                schedule: Schedule {
                    message: MessageTemplate::default(),
                    ..schedule
                },
                retry_at: None,
                is_checked: false,
            }),
        };
        if let Some(entry) = entry {
            cached.insert(name, entry);
        }
    }
}

/// Returns the updates that are needed now, by schedule name. `None` deletes the schedule. Wrong
/// next run times are corrected in changed schedules, and with `check_all` in every schedule.
fn pending_updates(
    cached: &mut BTreeMap<String, CachedSchedule>,
    now: i64,
    check_all: bool,
    rules: &ZoneRules,
) -> Vec<(String, Option<ScheduleUpdate>)> {
    let mut updates = Vec::new();
    for (name, cached) in cached {
        let schedule = &cached.schedule;
        if cached
            .retry_at
            .is_some_and(|retry_at| Instant::now() < retry_at)
        {
            continue;
        }
        let needs_check = check_all || !cached.is_checked;
        cached.is_checked = true;
        if schedule.pending_url.is_some() {
            let update = ScheduleUpdate {
                schedule: schedule.clone(),
                sends_message: false,
            };
            updates.push((name.clone(), Some(update)));
        } else if is_expired(schedule, now) {
            updates.push((name.clone(), None));
        } else if let Some(update) = due_update(schedule, now, rules) {
            updates.push((name.clone(), Some(update)));
        } else if needs_check && let Some(schedule) = with_corrected_next(schedule, now, rules) {
            let update = ScheduleUpdate {
                schedule,
                sends_message: false,
            };
            updates.push((name.clone(), Some(update)));
        } else if !schedule.paused
            && schedule.next.is_some_and(|due| due <= now)
            && let Err(error) = schedule.timing.next_after(now, rules)
        {
            // Only a change of the schedule or of the zone rules can help.
            let retry_at = Instant::now() + MAINTENANCE_INTERVAL;
            if cached.retry_at.replace(retry_at).is_none() {
                tracing::warn!(schedule = name, %error, "cannot compute the next run");
            }
        }
    }
    updates
}

/// Whether a schedule has no further runs and its retention has passed, so that it can be deleted.
fn is_expired(schedule: &Schedule, now: i64) -> bool {
    schedule
        .finished_at()
        .is_some_and(|at| at < now - FINISHED_RETENTION_S)
}

/// Returns the update for a schedule whose run is due at `now`, or `None` if none is.
fn due_update(schedule: &Schedule, now: i64, rules: &ZoneRules) -> Option<ScheduleUpdate> {
    let due = schedule
        .next
        .filter(|due| *due <= now && !schedule.paused)?;
    let mut updated = schedule.clone();
    // By this node's zone rules, the run may belong to another time.
    let mut handled = schedule.next_by(rules).unwrap_or(due);
    if handled > due {
        updated.move_next(handled);
        return Some(ScheduleUpdate {
            schedule: updated,
            sends_message: false,
        });
    }
    // If the next time cannot be computed, for example because the time zone is unknown here,
    // return no update. Storing no next time would end the schedule.
    let after = |time| schedule.timing.next_after(time, rules).ok();
    let mut next = after(handled)?;
    let (mut last_due, mut missed) = (due, 0_u32);
    let is_missed = due < now - LATE_MAX_S;
    // The clocks were set back by days, and have been corrected. The runs up to the last one were
    // not missed, and must not be repeated.
    if is_missed
        && matches!(schedule.timing, Timing::Cron { .. })
        && let Some(last_due) = schedule
            .due_before_step
            .filter(|last_due| (due..=now).contains(last_due))
    {
        updated.continue_after(last_due, rules).ok()?;
        updated.due_before_step = None;
        return Some(ScheduleUpdate {
            schedule: updated,
            sends_message: false,
        });
    }
    // Missed runs are merged up to this time. `Skip` stops before the runs that are only slightly
    // late, so that each of those still sends its message.
    let until = match schedule.missed {
        MissedRunPolicy::Once => now,
        MissedRunPolicy::Skip => now - LATE_MAX_S - 1,
    };
    // Counting a missed run parses the expression again, so only one is counted for an overlong
    // expression. Older releases accepted any length.
    let missed_max = match &schedule.timing {
        Timing::Cron { cron, .. } if cron.len() > CRON_BYTES_MAX => 1,
        _ => MISSED_RUNS_MAX,
    };
    while is_missed
        && missed < missed_max
        && let Some(time) = next.filter(|time| *time <= until)
    {
        missed += 1;
        last_due = time;
        handled = time;
        next = after(time)?;
    }
    if missed == missed_max {
        handled = until;
    }
    updated.continue_after(handled, rules).ok()?;
    // A change of the rules may have moved further runs into the past. They are not late.
    if updated.next.is_some_and(|next| next < due) {
        updated.move_next(due);
    }
    let sends_message = !is_missed || schedule.missed == MissedRunPolicy::Once;
    let last = LastRun {
        due: last_due,
        at: now,
        sent: sends_message,
        missed,
        totals: None,
    };
    Some(ScheduleUpdate {
        schedule: Schedule {
            last: Some(last),
            missed_at: is_missed.then_some(now).or(schedule.missed_at),
            ..updated
        },
        sends_message,
    })
}

/// Recomputes the next run time of a cron schedule, and returns the changed schedule if it differs.
/// The time normally stays after the last run, so a clock that was set back does not repeat runs.
fn with_corrected_next(schedule: &Schedule, now: i64, rules: &ZoneRules) -> Option<Schedule> {
    let next = schedule.next?;
    if schedule.paused || matches!(schedule.timing, Timing::At { .. }) {
        return None;
    }
    let last = schedule.last.as_ref().map_or(now, |last| last.due);
    let is_far_back = last > now + CLOCK_AHEAD_MAX_S;
    let from = if is_far_back { now } else { now.max(last) };
    let was_set_back = is_far_back || schedule.position().is_some_and(|known| known.at > from);
    let mut corrected = schedule.clone();
    if !was_set_back && let Some(time) = schedule.next_by(rules) {
        // If other zone rules have moved the run into the past, it is due now, and is not late.
        corrected.move_next(time.max(now.min(next)));
    } else {
        corrected.continue_after(from, rules).ok()?;
        corrected.due_before_step = is_far_back.then_some(last).or(schedule.due_before_step);
    }
    (corrected.next != Some(next)).then_some(corrected)
}

/// Writes the updates concurrently, and sets a retry time for those that fail.
async fn execute_updates(
    data_plane: &DataPlane,
    cached: &mut BTreeMap<String, CachedSchedule>,
    updates: Vec<(String, Option<ScheduleUpdate>)>,
    concurrency: usize,
) {
    let versions = updates.into_iter().filter_map(|(name, update)| {
        let version = cached.get(&name)?.version;
        Some((name, version, update))
    });
    let versions: Vec<_> = versions.collect();
    let results = stream::iter(versions)
        .map(|(name, version, update)| async move {
            let sends = update.as_ref().is_some_and(|update| update.sends_message);
            let result = write_update(data_plane, &name, version, update).await;
            (name, sends, result)
        })
        .buffer_unordered(concurrency);
    let results: Vec<_> = results.collect().await;
    for (name, sends, result) in results {
        let failure = match result {
            Ok(_) if sends => {
                tracing::debug!(schedule = name, "sent a scheduled message");
                continue;
            }
            // After a conflict, the next refresh of the cache reads the new version.
            Ok(_)
            | Err(CommandError::Refused(QueueError::Conflict(_)) | CommandError::Contended) => {
                continue;
            }
            Err(error) => error,
        };
        if let Some(cached) = cached.get_mut(&name) {
            let due = cached.schedule.next.unwrap_or_default();
            let now = i64::try_from(data_plane.wall_ms() / 1_000).unwrap_or(i64::MAX);
            let pause = if due < now - LATE_MAX_S {
                MISSED_RETRY_DELAY
            } else {
                RETRY_DELAY
            };
            cached.retry_at = Some(Instant::now() + pause);
            tracing::warn!(schedule = name, error = %failure, "cannot send a scheduled message; will retry");
        }
    }
}

/// Writes an update, provided that the document still has `version`. `None` deletes the schedule.
async fn write_update(
    data_plane: &DataPlane,
    name: &str,
    version: u64,
    update: Option<ScheduleUpdate>,
) -> Result<(), CommandError> {
    let (value, send) = match update {
        None => (None, None),
        Some(update) if update.schedule.pending_url.is_some() => {
            return finish_url_change(data_plane, name).await;
        }
        Some(ScheduleUpdate {
            mut schedule,
            sends_message,
        }) => {
            let stored = data_plane.with_machine(|machine| {
                let document = machine.document(DocumentKind::Schedule, name)?;
                (document.version == version).then(|| document.value.clone())
            });
            let stored = stored.flatten().and_then(|value| Schedule::read(&value));
            schedule.message = stored.ok_or(QueueError::Conflict(version))?.message;
            if sends_message {
                let totals = data_plane
                    .with_machine(|machine| schedule.delivery_totals(machine))
                    .flatten();
                schedule.last = schedule.last.take().map(|last| LastRun { totals, ..last });
            }
            let send = sends_message.then(|| schedule.send_command()).flatten();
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
    data_plane.execute(replace).await.map(drop)
}

/// Sends the message of a schedule now and records the run, without changing the next run time.
pub(crate) async fn send_now(
    data_plane: &DataPlane,
    name: &str,
    version: u64,
    schedule: Schedule,
    idempotency_key: Option<IdempotencyKey>,
) -> Result<Option<SendOutcome>, CommandError> {
    let now = i64::try_from(data_plane.wall_ms() / 1_000).unwrap_or(i64::MAX);
    let send = schedule.send_command().map(|send| SendCommand {
        idempotency_key,
        ..send
    });
    let last = LastRun {
        due: schedule.last.as_ref().map_or(now, |last| last.due),
        at: now,
        sent: true,
        missed: 0,
        totals: data_plane
            .with_machine(|machine| schedule.delivery_totals(machine))
            .flatten(),
    };
    // A retry sends nothing, so it must not replace the record of the latest run.
    let is_retry = data_plane.with_machine(|machine| {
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
    data_plane.execute(replace).await
}

#[cfg(test)]
mod tests;
