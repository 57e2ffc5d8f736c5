//! Bounds the memory of a follower whose `apply` is slower than replication.
//!
//! openraft loads committed entries ahead of `apply`, and limits only their number. A follower
//! therefore takes no further entries while too many bytes wait for `apply`. The leader needs no
//! such limit, because it bounds its entries in flight.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::watch;

/// The append requests whose entries are not all applied yet. All append streams share it.
pub(crate) struct ApplyBacklog {
    requests: Mutex<Requests>,
    bytes_max: usize,
}

#[derive(Default)]
struct Requests {
    /// The last index and the size of each request, in the order of the log.
    sizes: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl ApplyBacklog {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            requests: Mutex::default(),
            bytes_max,
        }
    }

    /// Waits until there is room, and adds a request that has `bytes` of entries up to `last`.
    ///
    /// This waits only while `apply` is behind `committed`. The other entries may need this very
    /// request to commit, as those of an earlier leader do.
    pub(crate) async fn admit(
        &self,
        last: u64,
        bytes: usize,
        applied: &watch::Sender<u64>,
        committed: impl Fn() -> u64,
    ) {
        let has_room =
            |applied: &u64| self.bytes_after(*applied) < self.bytes_max || *applied >= committed();
        // This cannot fail, because the sender is borrowed.
        let _ = applied.subscribe().wait_for(has_room).await;
        let mut requests = self.requests.lock();
        // A request that does not extend the log repeats or replaces earlier ones.
        while let Some((_, replaced)) = requests.sizes.pop_back_if(|(end, _)| *end >= last) {
            requests.bytes -= replaced;
        }
        requests.sizes.push_back((last, bytes));
        requests.bytes += bytes;
    }

    /// Forgets the requests up to the index `applied`, and returns the size of the others.
    fn bytes_after(&self, applied: u64) -> usize {
        let mut requests = self.requests.lock();
        while let Some((_, bytes)) = requests.sizes.pop_front_if(|(end, _)| *end <= applied) {
            requests.bytes -= bytes;
        }
        requests.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_backlog_waits_only_for_committed_entries() {
        let (backlog, applied) = (ApplyBacklog::new(1_000), watch::Sender::new(0));
        let is_admitted = |last, committed| {
            let admission = backlog.admit(last, 500, &applied, || committed);
            admission.now_or_never().is_some()
        };
        assert!(is_admitted(1, 1));
        assert!(is_admitted(1, 1));
        assert!(is_admitted(2, 1), "a repeated request counts once");
        assert!(!is_admitted(3, 1));
        assert!(is_admitted(3, 0), "nothing can be applied");
        applied.send_replace(1);
        assert!(!is_admitted(4, 3));
        applied.send_replace(2);
        assert!(is_admitted(4, 3));
    }
}
