//! Handles the way in which an older release refuses a restricted session (ADR 0035).
//!
//! Such a node cannot decode the client's rights, and ends the session before any reply. The router
//! then closes the client's connection, and some libraries reconnect at once.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use crate::{
    ClientRights, CloseReason,
    refusals::{self, REFUSAL_DELAY},
    router::{EventCallback, GroupEvent, GroupSessionEnd},
};

/// Wraps the event callback of a new session on another shard. An older release that cannot decode
/// the client's rights ends the session before its first reply. The wrapper logs that event and
/// delays it, so that the client cannot reconnect in a busy loop.
///
/// A timeout of the session's first write looks the same, and is delayed too. That is harmless,
/// because the client has already waited much longer than the delay.
pub(super) fn delay_refusal(on_event: EventCallback, client: Arc<ClientRights>) -> EventCallback {
    let has_responded = AtomicBool::new(false);
    Arc::new(move |event| {
        let is_first = !has_responded.swap(true, Ordering::Relaxed);
        match event {
            GroupEvent::Ended(GroupSessionEnd::Closed(CloseReason::OutcomeUnknown)) if is_first => {
                refusals::report_ended_session(&client);
                let on_event = on_event.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(REFUSAL_DELAY).await;
                    on_event(event);
                });
            }
            _ => on_event(event),
        }
    })
}
