//! Makes the clients of a slow node move to another one.
//!
//! The node *dismisses* the connections that were open when it became slow: it closes each at the
//! first moment at which that loses nothing. It keeps later ones, because some clients know no
//! other address. Unlike a drain, this refuses no command.

use std::time::Instant;

use trellis_consensus::time;

use super::DataPlane;

impl DataPlane {
    /// Records whether this node is too slow to serve its clients well. Each change to `true`
    /// dismisses the open connections. This does not block.
    pub fn set_slow(&self, is_slow: bool) {
        self.0.slow_since.send_if_modified(|since| {
            let has_changed = since.is_some() != is_slow;
            if has_changed {
                *since = is_slow.then(time::now);
                self.0.sessions.lock().set_dismissal(*since);
            }
            has_changed
        });
    }

    /// See [`Self::set_slow`].
    pub fn is_slow(&self) -> bool {
        self.0.slow_since.borrow().is_some()
    }

    /// Whether the frontend should end a connection that was opened at `opened_at`.
    pub fn is_dismissed(&self, opened_at: tokio::time::Instant) -> bool {
        *self.0.slow_since.borrow() > Some(opened_at.into_std())
    }

    /// Resolves when [`Self::is_dismissed`] is true.
    pub async fn wait_until_dismissed(&self, opened_at: tokio::time::Instant) {
        let is_dismissed = |since: &Option<Instant>| *since > Some(opened_at.into_std());
        // The context owns the sender, so this cannot fail.
        let _ = self.0.slow_since.subscribe().wait_for(is_dismissed).await;
    }
}
