use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use trellis_rpc::pb;
use trellis_types::NodeId;

/// Tells what this node knows of time, for its answers to vote requests.
pub type ClockSource = Arc<dyn Fn() -> pb::Clock + Send + Sync>;

/// What a voter told of time, and when its answer arrived here: a slow disk may lie between that and
/// its election, and its clock runs on meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct VoterClock {
    /// Who told.
    pub node: NodeId,
    /// What it told.
    pub clock: pb::Clock,
    /// When that arrived, on this node's monotonic clock.
    pub received_at: Instant,
}

/// Terms of which answers are kept: a candidate asks for one at a time.
const TERMS_KEPT: usize = 4;

/// What others tell of time when they are asked for their vote, and what this node tells them.
///
/// Source: design 4 and 15.
#[derive(Default)]
pub(crate) struct ElectionClocks {
    source: Mutex<Option<ClockSource>>,
    by_term: Mutex<BTreeMap<u64, BTreeMap<NodeId, VoterClock>>>,
}

impl ElectionClocks {
    pub(crate) fn set_source(&self, source: ClockSource) {
        *self.source.lock() = Some(source);
    }

    pub(crate) fn local_clock(&self) -> Option<pb::Clock> {
        let source = self.source.lock().clone();
        source.map(|source| source())
    }

    /// `node` told this just now.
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
