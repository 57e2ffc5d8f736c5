//! Decides whether a queue's backlog needs attention.

use trellis_api::status::{QueueCondition, QueueStatus};
use trellis_node::TubeStep;
use trellis_queue::managed::{QueueActivity, QueueView, Resolution};
use trellis_types::{Seconds, Timestamp};

use super::Observations;

/// A shorter wait is normal, for example if cron starts the workers every minute.
pub(super) const LONG_WAIT_S: u64 = 60;
/// Fewer ready messages are no backlog. They may wait behind one slow job.
const BACKLOG_MIN: u64 = 10;
/// Waits are rounded to seconds, so a smaller increase is no growth.
const GROWTH_MIN_S: u64 = 3;
/// A key floods a queue if it has this many ready messages, and more than all others together.
const FLOOD_MIN: u64 = 100;
/// The time that a batch may take to arrive, without counting as growth.
const BATCH_ARRIVAL: Seconds = Seconds(30);

/// Returns whether more messages have been ready lately than one or two minutes ago, according to
/// this node's samples of each minute.
///
/// It compares the peaks of the minutes, because the backlog of a producer that sends once a minute
/// shrinks most of the time, even if it grows from one minute to the next.
pub(super) fn has_grown<'a>(
    queue: &QueueView,
    minutes: impl Iterator<Item = &'a TubeStep>,
    now: Timestamp,
) -> bool {
    let Some(oldest) = queue.oldest else {
        return false;
    };
    let current = Resolution::Minute.bucket_at(now);
    let first = Resolution::Minute
        .bucket_at(oldest.after(BATCH_ARRIVAL))
        .clamp(current.saturating_sub(2), current.saturating_sub(1));
    let mut peaks = minutes
        .filter(|minute| u64::from(minute.number) >= first)
        .map(|minute| u64::from(minute.ready));
    peaks
        .next()
        .is_some_and(|earlier| peaks.fold(queue.ready, u64::max) > earlier)
}

/// Reports a flooding key and a growing backlog.
pub(super) fn backlog_status(
    activity: &QueueActivity,
    observed: &Observations,
    now: Timestamp,
) -> Option<QueueStatus> {
    let queue = &activity.queue;
    let ready = queue.ready;
    // The setting counts, and not whether the limit blocks now, which changes with every token.
    let waits_by_design = queue.managed.as_ref().is_some_and(|managed| {
        let policy = &managed.policy;
        policy.rate.is_some() || policy.per_key.rate.is_some() || managed.dead_letter_sources > 0
    });
    if waits_by_design || ready < activity.ready_dead_letters + BACKLOG_MIN {
        return None;
    }
    let wait_s = queue.oldest.map_or(0, |since| now.seconds_since(since));
    let mut sentences = Vec::new();
    let flood = observed.longest_key.as_ref().filter(|(_, count)| {
        let others = ready.saturating_sub(*count);
        *count >= FLOOD_MIN && (1..*count).contains(&others)
    });
    if let Some((key, count)) = flood {
        sentences.push(format!(
            "Key {key:?} has {count} of the {ready} ready jobs."
        ));
    }
    // The wait alone proves nothing, because it also grows while a batch is being worked off.
    let is_growing = observed.has_backlog_grown
        && wait_s >= LONG_WAIT_S.max(observed.workers.found.earlier_wait_s + GROWTH_MIN_S);
    if is_growing {
        sentences.push("The longest wait exceeds a minute and keeps growing.".to_owned());
    }
    let delays_others = wait_s >= LONG_WAIT_S && !lets_keys_overtake(queue);
    (!sentences.is_empty()).then(|| QueueStatus {
        code: match flood {
            Some(_) => QueueCondition::Flooded,
            None => QueueCondition::BacklogGrowing,
        },
        detail: sentences.join(" "),
        needs_attention: is_growing || delays_others,
        flooding_key: flood.map(|(key, _)| key.clone()),
    })
}

/// Returns whether the messages of other keys are delivered without waiting for one key's backlog.
fn lets_keys_overtake(queue: &QueueView) -> bool {
    queue.managed.as_ref().is_some_and(|managed| {
        let per_key = &managed.policy.per_key;
        per_key.fair || per_key.ordered || per_key.concurrency.is_some()
    })
}
