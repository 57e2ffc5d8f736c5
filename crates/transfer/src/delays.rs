//! Converts due times into the relative delays of the import route, so that the messages of a key
//! become due in order.
//!
//! The cluster starts a delay when it applies the request, at some time between the request and its
//! response. A faster request could therefore overtake an earlier one. To prevent that, each
//! request postpones all later messages of its ordered keys by its own duration.

use std::collections::BTreeMap;

use trellis_types::TubeName;

/// A queue with ordered keys, and one of its keys.
pub(crate) type OrderedKey = (TubeName, String);

#[derive(Default)]
pub(crate) struct Delays {
    postponed_ms: BTreeMap<OrderedKey, u64>,
}

impl Delays {
    /// Returns the delay for a message in a request that is sent at `now_ms` or later.
    pub(crate) fn delay_ms(&self, key: Option<&OrderedKey>, due_ms: u64, now_ms: u64) -> u64 {
        let postponed = key.and_then(|key| self.postponed_ms.get(key));
        (due_ms + postponed.unwrap_or(&0)).saturating_sub(now_ms)
    }

    /// Records the duration of a request that contained delayed messages with these distinct keys.
    pub(crate) fn record(&mut self, keys: impl IntoIterator<Item = OrderedKey>, elapsed_ms: u64) {
        for key in keys {
            // The extra 2 ms allow for the local clock and the cluster's clock each rounding to
            // milliseconds.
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
        // The worst case: the first request is applied at its very end, and the second immediately.
        let first_due = 500 + delays.delay_ms(Some(&key), 9_000, 0);
        delays.record([key.clone()], 500);
        assert!(500 + delays.delay_ms(Some(&key), 9_000, 500) >= first_due);
        assert_eq!(delays.delay_ms(None, 9_000, 500), 8_500);
    }
}
