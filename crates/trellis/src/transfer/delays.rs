//! Converts due times into the relative delays of the import route, so that the messages of a key become due in order.
//!
//! The cluster starts a delay when it applies the request, which is at some time between sending it and the response.
//! A faster request could therefore overtake an earlier one. To prevent that, each request postpones all later messages
//! of its ordered keys by its duration.

use std::collections::BTreeMap;

use trellis_types::TubeName;

/// An ordered key of a queue.
pub(super) type OrderedKey = (TubeName, String);

#[derive(Default)]
pub(super) struct Delays {
    postponed_ms: BTreeMap<OrderedKey, u64>,
}

impl Delays {
    /// The delay of a message in a request that is sent at `now_ms` or later.
    pub(super) fn delay_ms(&self, key: Option<&OrderedKey>, due_ms: u64, now_ms: u64) -> u64 {
        let postponed = key.and_then(|key| self.postponed_ms.get(key));
        (due_ms + postponed.unwrap_or(&0)).saturating_sub(now_ms)
    }

    /// Records a request with delayed messages of these distinct keys.
    pub(super) fn record(&mut self, keys: impl IntoIterator<Item = OrderedKey>, elapsed_ms: u64) {
        for key in keys {
            // Both clocks round to milliseconds.
            *self.postponed_ms.entry(key).or_default() += elapsed_ms + 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_request_does_not_overtake_a_slow_one() {
        let key = (TubeName::default_tube(), "k".to_owned());
        let mut delays = Delays::default();
        // The first request is applied at its very end, and the second at once.
        let first_due = 500 + delays.delay_ms(Some(&key), 9_000, 0);
        delays.record([key.clone()], 500);
        assert!(500 + delays.delay_ms(Some(&key), 9_000, 500) >= first_due);
        assert_eq!(delays.delay_ms(None, 9_000, 500), 8_500);
    }
}
