//! The deduplication mode `latest` below level 6.

use crate::machine::{Machine, apply::managed::latest::Pending};

impl Machine {
    /// Returns the delay of a message that replaces `old`, if there is one.
    pub(crate) fn debounced_delay_ms(
        &self,
        delay_ms: u64,
        max_wait_ms: u64,
        old: Option<Pending>,
    ) -> u64 {
        let now = self.meta.now;
        match old {
            Some(old) if max_wait_ms == 0 || old.due <= now => old.due.ms_since(now),
            Some(old) => delay_ms.min(old.chain.first_sent.after_ms(max_wait_ms).ms_since(now)),
            None if max_wait_ms == 0 => delay_ms,
            None => delay_ms.min(max_wait_ms),
        }
    }
}
