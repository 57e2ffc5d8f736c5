//! Decides whether a queue's backlog needs attention.

use trellis_api::status::{QueueCondition, QueueStatus};
use trellis_queue::managed::QueueActivity;
use trellis_types::Timestamp;

/// A wait of this many seconds needs attention even if the queue has workers.
pub(super) const LONG_WAIT_S: u64 = 60;
/// Fewer ready messages are no backlog. They may wait behind one slow job.
const BACKLOG_MIN: u64 = 10;
/// Waits are rounded to seconds, so a smaller increase is no growth.
const GROWTH_MIN_S: u64 = 3;
/// A key floods a queue if it has this many ready messages, and more than all others together.
const FLOOD_MIN: u64 = 100;

/// Reports a flooding key and a growing wait. `longest_key` is the key with the most ready
/// messages, and `earlier_wait_s` the longest wait about two minutes ago.
pub(super) fn backlog_status(
    activity: &QueueActivity,
    longest_key: Option<&(String, u64)>,
    earlier_wait_s: u64,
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
    let flood = longest_key.filter(|(_, count)| *count >= FLOOD_MIN && *count * 2 > ready);
    if let Some((key, count)) = flood {
        sentences.push(format!(
            "Key {key:?} has {count} of the {ready} ready jobs."
        ));
    }
    if wait_s >= LONG_WAIT_S.max(earlier_wait_s + GROWTH_MIN_S) {
        sentences.push("The longest wait exceeds a minute and keeps growing.".to_owned());
    }
    (!sentences.is_empty()).then(|| QueueStatus {
        code: match flood {
            Some(_) => QueueCondition::Flooded,
            None => QueueCondition::BacklogGrowing,
        },
        detail: sentences.join(" "),
        // One key's burst is harmless if the workers finish it soon.
        needs_attention: wait_s >= LONG_WAIT_S,
        flooding_key: flood.map(|(key, _)| key.clone()),
    })
}
