//! Limits the memory of the lists of tubes that wait for a link, or for the lists of other groups.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use trellis_types::{TubeName, limits};

use crate::SessionReply;

/// The lists that one router or one queued event holds. They count until this is dropped.
pub(super) struct HeldLists {
    /// The size of all such lists on this node.
    total: Arc<AtomicUsize>,
    total_max: usize,
    bytes: usize,
}

impl HeldLists {
    pub(super) fn new(total: Arc<AtomicUsize>, total_max: usize) -> Self {
        Self {
            total,
            total_max,
            bytes: 0,
        }
    }

    /// Counts the long lists in `replies`, or refuses them if other holders have used up the limit.
    /// A list of this node's group (`is_local`) shares its names with the state machine.
    pub(super) fn admit(&mut self, replies: &mut [SessionReply], is_local: bool) {
        for reply in replies {
            let SessionReply::Tubes(names) = &*reply else {
                continue;
            };
            let mut bytes = names.len() * size_of::<TubeName>();
            if !is_local {
                bytes += reply.list_bytes();
            }
            if bytes <= limits::UNBUDGETED_BYTES {
                continue;
            }
            if self.total.load(Ordering::Relaxed) >= self.total_max + self.bytes {
                // After any other error, a router would return a list without this group's tubes.
                *reply = SessionReply::InternalError;
            } else {
                self.total.fetch_add(bytes, Ordering::Relaxed);
                self.bytes += bytes;
            }
        }
    }

    pub(super) fn release(&mut self) {
        if self.bytes > 0 {
            self.total.fetch_sub(self.bytes, Ordering::Relaxed);
            self.bytes = 0;
        }
    }
}

impl Drop for HeldLists {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(holder: &mut HeldLists, names: usize) -> bool {
        let mut replies = [SessionReply::Tubes(vec![TubeName::default_tube(); names])];
        holder.admit(&mut replies, false);
        !matches!(replies, [SessionReply::InternalError])
    }

    #[test]
    fn a_long_list_is_refused_only_while_others_hold_the_memory() {
        let total = Arc::new(AtomicUsize::new(0));
        let mut first = HeldLists::new(total.clone(), 10_000);
        let mut second = HeldLists::new(total, 10_000);
        assert!(admits(&mut first, 1_000));
        assert!(admits(&mut first, 1_000));
        assert!(!admits(&mut second, 1_000));
        assert!(admits(&mut second, 10));
        drop(first);
        assert!(admits(&mut second, 1_000));
    }
}
