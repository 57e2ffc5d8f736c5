//! The version that clients see of a schedule.
//!
//! The version of its document does not qualify, because every run changes it, and because the URL
//! is stored with the schedule's queue. The version is therefore a hash of what users can set.

use trellis_api::schedules::schedule_queue_name;
use trellis_push::{Annotations, Schedule};

use crate::{idempotency::hash, local::LocalQueues};

/// JavaScript cannot represent larger integers exactly.
const VERSION_MAX: u64 = (1 << 53) - 1;

/// Returns the version of a stored schedule, which is never 0.
pub(super) fn version_of(local: &LocalQueues, name: &str, schedule: &Schedule) -> u64 {
    version_with_url(local, name, schedule, schedule.pending_url.as_deref())
}

/// As [`version_of`], but with `url`, if there is one, in place of the URL of the schedule's queue.
pub(super) fn version_with_url(
    local: &LocalQueues,
    name: &str,
    schedule: &Schedule,
    url: Option<&str>,
) -> u64 {
    let mut content = schedule.definition();
    if let Ok(queue) = schedule_queue_name(name)
        && schedule.queue == queue.as_str()
        && let Ok(Some((salt, annotations))) = local.read_local(|replica| {
            let (config, _) = replica.machine.settings(&queue)?;
            Some((config.salt, config.annotations.clone()))
        })
    {
        let consumer = Annotations::read(&annotations).consumer;
        let stored_url = consumer.map(|consumer| consumer.url).unwrap_or_default();
        // The salt keeps a client that may not see the URL's path from testing guesses of it.
        content.extend_from_slice(&salt.to_be_bytes());
        content.extend_from_slice(url.unwrap_or(&stored_url).as_bytes());
    }
    (hash("schedule", &content)[0] & VERSION_MAX).max(1)
}
