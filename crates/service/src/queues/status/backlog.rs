//! Decides whether a queue's backlog needs attention.

use trellis_api::status::{QueueCondition, QueueStatus};
use trellis_node::TubeStep;
use trellis_queue::managed::{QueueActivity, QueueView, Resolution};
use trellis_types::{Seconds, Timestamp};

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
/// The backlog is judged by the samples of this many minutes.
const WINDOW_MINUTES: u64 = 10;
/// A backlog that would take longer than this to clear is not being worked off.
const CLEARING_MINUTES_MAX: u64 = 24 * 60;

/// Returns whether the workers are not working off the backlog, according to this node's samples of
/// each minute's peak.
///
/// It compares the present with the first peak that was followed by a decline. For a batch, that is
/// its arrival: 900, 840, 780. For a producer that sends a burst every few minutes, it is an
/// earlier burst: 900, 840, 1400, 1340 falls behind, although it shrinks most of the time.
pub(super) fn is_falling_behind<'a>(
    activity: &QueueActivity,
    minutes: impl Iterator<Item = &'a TubeStep>,
    now: Timestamp,
) -> bool {
    let Some(oldest) = activity.queue.oldest else {
        return false;
    };
    let current = Resolution::Minute.bucket_at(now);
    let arrival = Resolution::Minute.bucket_at(oldest.after(BATCH_ARRIVAL));
    let first = arrival.clamp(
        current.saturating_sub(WINDOW_MINUTES),
        current.saturating_sub(1),
    );
    let samples: Vec<_> = minutes
        .filter(|minute| u64::from(minute.number) >= first)
        .collect();
    let Some((earliest, later)) = samples.split_first() else {
        return false;
    };
    // The current minute may still lack its burst. It therefore shows no decline, and the previous
    // one counts as the present too.
    let mut complete_pairs = samples[..later.len()].windows(2);
    let decline = complete_pairs.find(|pair| pair[1].ready < pair[0].ready);
    let reference = decline.map_or(*earliest, |pair| pair[0]);
    let ready = activity
        .queue
        .ready
        .saturating_sub(activity.ready_dead_letters);
    let latest_peaks = later
        .iter()
        .rev()
        .take(2)
        .map(|minute| u64::from(minute.ready));
    let present = latest_peaks.fold(ready, u64::max);
    // Long jobs keep a backlog level for a while, so only a whole window must show progress.
    let is_window_full = u64::from(earliest.number) + WINDOW_MINUTES <= current;
    let progress_min = if is_window_full {
        let elapsed = current.saturating_sub(reference.number.into()).max(1);
        (present * elapsed).div_ceil(CLEARING_MINUTES_MAX)
    } else {
        0
    };
    present + progress_min > u64::from(reference.ready)
}

/// Reports a flooding key and a growing backlog. `longest_key` is the key with the most ready
/// messages, and `earlier_wait_s` the longest wait about two minutes ago.
pub(super) fn backlog_status(
    activity: &QueueActivity,
    longest_key: Option<&(String, u64)>,
    earlier_wait_s: u64,
    is_falling_behind: bool,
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
    let flood = longest_key.filter(|(_, count)| {
        let others = ready.saturating_sub(*count);
        *count >= FLOOD_MIN && (1..*count).contains(&others)
    });
    if let Some((key, count)) = flood {
        sentences.push(format!(
            "Key {key:?} has {count} of the {ready} ready jobs."
        ));
    }
    // The wait alone proves nothing, because it also grows while a batch is being worked off.
    let is_growing = is_falling_behind && wait_s >= LONG_WAIT_S.max(earlier_wait_s + GROWTH_MIN_S);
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
        // A limit that one key does not reach leaves no worker for the others.
        let limits_one_key = per_key
            .concurrency
            .is_some_and(|limit| queue.in_flight > u64::from(limit));
        per_key.fair || per_key.ordered || limits_one_key
    })
}
