//! What the leader knows about its followers at one check.

use std::{collections::BTreeMap, time::Duration};

use trellis_types::NodeId;

use super::verdicts::Lateness;

/// The observations of the reachable voters, except the leader.
pub(crate) type Observations = BTreeMap<NodeId, Observation>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Observation {
    /// The delay that makes the follower late, and its symptom. `None` if the follower is on time.
    pub(crate) late: Option<Lateness>,
    /// Whether entries have recently queued on their way to the follower.
    pub(crate) is_congested: bool,
    /// Whether the follower's client listeners are open.
    pub(crate) is_serving: bool,
    /// Whether the follower is behind, but receives entries faster than the leader appends them.
    pub(crate) is_catching_up: bool,
    /// How long replication to the follower, or the forwarding of its commands to the leader, has
    /// made no progress. This is the longer of the two times.
    pub(crate) blocked_for: Duration,
}

/// How a follower behaves in a test: one character per check, repeated. It is prompt at `.`,
/// congested at `q`, late at `L`, congested and receiving late at `R`, blocked since the first
/// check at `B`, catching up without clients at `c`, and unreachable at `x`.
#[cfg(test)]
pub(crate) type Pattern = &'static str;

/// Returns what the leader observes `ms` milliseconds into a test. Each character of a follower's
/// pattern covers 100 ms.
#[cfg(test)]
pub(crate) fn from_patterns(
    followers: impl IntoIterator<Item = NodeId>,
    patterns: &[Pattern],
    ms: usize,
) -> Observations {
    use trellis_rpc::pb::slow_node::Symptom;

    let observe = |(node, pattern): (NodeId, &Pattern)| {
        let state = pattern.as_bytes()[(ms / 100 - 1) % pattern.len()];
        let symptom = if state == b'R' {
            Symptom::Receiving
        } else {
            Symptom::Responding
        };
        let observation = Observation {
            late: b"LRBc".contains(&state).then_some(Lateness {
                delay: Duration::from_secs(1),
                symptom,
            }),
            is_congested: b"qR".contains(&state),
            is_serving: state != b'c',
            is_catching_up: state == b'c',
            blocked_for: Duration::from_millis(if state == b'B' { ms as u64 } else { 0 }),
        };
        (state != b'x').then_some((node, observation))
    };
    followers
        .into_iter()
        .zip(patterns)
        .filter_map(observe)
        .collect()
}
