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
    let mut content = schedule.definition();
    if let Some((salt, url)) = salt_and_url(local, name, schedule) {
        // The salt keeps a client that may not see the URL's path from testing guesses of it.
        content.extend_from_slice(&salt.to_be_bytes());
        content.extend_from_slice(url.as_bytes());
        // Clients still read the old URL while a new one is pending. The version must change when
        // that ends, or they could save the old URL again.
        if let Some(pending) = &schedule.pending_url
            && *pending != url
        {
            content.push(0);
            content.extend_from_slice(pending.as_bytes());
        }
    }
    (hash("schedule", &content)[0] & VERSION_MAX).max(1)
}

/// Whether saving `requested` with this URL would leave the settings of `saved` as they are.
pub(super) fn is_as_requested(
    local: &LocalQueues,
    name: &str,
    saved: &Schedule,
    requested: &Schedule,
    url: Option<&str>,
) -> bool {
    let stored_url = salt_and_url(local, name, saved).map(|(_, stored)| stored);
    let saved_url = saved.pending_url.as_deref().or(stored_url.as_deref());
    saved.definition() == requested.definition() && (url.is_none() || url == saved_url)
}

/// Returns the salt and the URL of the schedule's own queue, if the schedule sends to that queue.
fn salt_and_url(local: &LocalQueues, name: &str, schedule: &Schedule) -> Option<(u64, String)> {
    let queue = schedule_queue_name(name).ok()?;
    if schedule.queue != queue.as_str() {
        return None;
    }
    let found = local.read_local(|replica| {
        let (config, _) = replica.machine.settings(&queue)?;
        Some((config.salt, config.annotations.clone()))
    });
    let (salt, annotations) = found.ok()??;
    let consumer = Annotations::read(&annotations).consumer;
    Some((salt, consumer.map(|found| found.url).unwrap_or_default()))
}
