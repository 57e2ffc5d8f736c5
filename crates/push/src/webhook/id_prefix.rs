//! The default prefix of a webhook's IDs.
//!
//! Every cluster numbers its messages from 1, and a receiver ignores an ID that it knows. Without a
//! prefix, it would discard the messages of a second or reinstalled cluster.

use crate::annotations::Consumer;

const RANDOM_DIGITS: usize = 16;

impl Consumer {
    /// Returns the prefix for a new webhook, such as `5f0c29d1e87ab346-`.
    pub fn random_id_prefix() -> String {
        format!("{:0RANDOM_DIGITS$x}-", rand::random::<u64>())
    }

    /// Whether a user has chosen the prefix. Otherwise a copy of this webhook in another cluster
    /// needs a new one.
    pub fn has_custom_id_prefix(&self) -> bool {
        let is_random = self.id_prefix.strip_suffix('-').is_some_and(|digits| {
            digits.len() == RANDOM_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        });
        !is_random && !self.id_prefix.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::annotations::DeliveryKind;

    #[test]
    fn a_random_or_missing_prefix_is_not_custom() {
        let mut consumer = Consumer::new(DeliveryKind::Url);
        assert!(!consumer.has_custom_id_prefix());
        consumer.id_prefix = Consumer::random_id_prefix();
        assert!(!consumer.has_custom_id_prefix());
        consumer.id_prefix = "de-".to_owned();
        assert!(consumer.has_custom_id_prefix());
    }
}
