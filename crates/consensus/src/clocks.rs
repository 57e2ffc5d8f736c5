//! Collects the voters' estimates of cluster time during an election.
//!
//! Cluster time is the replicated clock that timestamps log entries, and a new leader must continue
//! it. Replies to vote requests therefore carry the voter's estimate, and the candidate stores them
//! by term. See design 4.3 and 15.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use trellis_rpc::pb;
use trellis_types::NodeId;

/// Returns this node's clock readings, which it includes in its replies to vote requests.
pub type ClockSource = Arc<dyn Fn() -> pb::Clock + Send + Sync>;

/// The clock readings from one voter's reply.
#[derive(Clone, Copy, Debug)]
pub struct VoterClock {
    pub node: NodeId,
    pub clock: pb::Clock,
    /// When the reply arrived, on this node's monotonic clock. A slow disk can delay the end of the
    /// election, so the new leader must add the time that has passed since.
    pub received_at: Instant,
}

/// The number of terms for which voters' clocks are kept. A few suffice, because a candidate
/// campaigns for one term at a time.
const TERMS_KEPT: usize = 4;

/// The source of this node's clock readings, and the readings that it has received from voters.
#[derive(Default)]
pub(crate) struct ElectionClocks {
    source: Mutex<Option<ClockSource>>,
    by_term: Mutex<BTreeMap<u64, BTreeMap<NodeId, VoterClock>>>,
}

impl ElectionClocks {
    pub(crate) fn set_source(&self, source: ClockSource) {
        *self.source.lock() = Some(source);
    }

    /// Returns this node's readings, or `None` if no source is set.
    pub(crate) fn local_clock(&self) -> Option<pb::Clock> {
        let source = self.source.lock().clone();
        source.map(|source| source())
    }

    /// Stores the readings that `node` has just sent in reply to a vote or pre-vote request for
    /// `term`.
    pub(crate) fn record(&self, term: u64, node: NodeId, clock: pb::Clock) {
        let voter_clock = VoterClock {
            node,
            clock,
            received_at: tokio::time::Instant::now().into_std(),
        };
        let mut by_term = self.by_term.lock();
        by_term.entry(term).or_default().insert(node, voter_clock);
        while by_term.len() > TERMS_KEPT {
            by_term.pop_first();
        }
    }

    pub(crate) fn for_term(&self, term: u64) -> Vec<VoterClock> {
        let by_term = self.by_term.lock();
        let clocks = by_term.get(&term).into_iter().flat_map(BTreeMap::values);
        clocks.copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_terms_are_kept() {
        let clocks = ElectionClocks::default();
        for term in 1..=10 {
            clocks.record(
                term,
                NodeId(1),
                pb::Clock {
                    last_ping: term,
                    ..Default::default()
                },
            );
        }
        assert!(clocks.for_term(6).is_empty());
        assert_eq!(clocks.for_term(10)[0].clock.last_ping, 10);
        assert!(clocks.local_clock().is_none());
    }
}
