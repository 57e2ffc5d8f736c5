//! Decides whether a node that cannot write to its data directory is ready (design 9.3).
//!
//! Such a node may not survive a restart. It becomes unready, so that an orchestrator stops no
//! other node. But its replies are still correct, and full disks empty only if workers can delete
//! jobs. It therefore stays ready while no other voter could take its clients.

use std::time::Duration;

use trellis_api::assessment::Assessment;
use trellis_consensus::time;

use crate::ClusterContext;

/// Another voter must still count this long after this node has found its fault. By then, the
/// assessment shows the faults that other voters have found at the same moment.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(3);

/// How long evidence about the other voters is valid. This outlasts an election, during which there
/// is no assessment.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(5);

/// Whether this node can write, and what follows if it cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writes {
    /// No write has hung or kept failing.
    Working,
    /// They fail, and no other voter is known to be better off.
    FailingButNeeded,
    /// They fail, and clients should use another node.
    Failing,
}

/// Records what the current assessment shows about the other voters.
pub(super) fn track_peers(context: &ClusterContext, assessment: &Assessment) {
    let own_id = context.id().to_string();
    for voter in &assessment.voters {
        // Without the leader's verdict, a voter neither counts nor has a reason not to.
        if voter.counts || voter.reason.is_some() {
            *context.faults.assessed_at.lock() = Some(time::now());
        }
        if voter.counts && voter.node != own_id {
            *context.faults.peer_counted_at.lock() = Some(time::now());
        }
    }
}

pub(super) fn judge(context: &ClusterContext) -> Writes {
    let Some(failing_for) = context.cannot_write_for() else {
        return Writes::Working;
    };
    if context.membership().all_voters().len() == 1 {
        return Writes::FailingButNeeded;
    }
    let assessed_at = *context.faults.assessed_at.lock();
    let peer_counted_at = *context.faults.peer_counted_at.lock();
    judge_failure(
        failing_for,
        assessed_at.map_or(Duration::MAX, time::since),
        peer_counted_at.map_or(Duration::MAX, time::since),
    )
}

/// `peer_age` is the time since another voter last counted.
///
/// The last voter to fail is always needed, so the voters are never all unready. For example, if
/// A fails at 0 s and B and C at 60 s, then A is unready from 3 s. B and C see each other count
/// until 61 s, which is before 63 s, so they stay ready. A is ready again at 66 s.
fn judge_failure(failing_for: Duration, assessment_age: Duration, peer_age: Duration) -> Writes {
    // A node that hears nothing about the others has no reason to think that they are worse off.
    let is_uninformed = assessment_age > EVIDENCE_AGE_MAX;
    let has_healthy_peer =
        peer_age <= EVIDENCE_AGE_MAX && peer_age + REPORT_DELAY_MAX < failing_for;
    if is_uninformed || has_healthy_peer {
        Writes::Failing
    } else {
        Writes::FailingButNeeded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_node_is_ready_only_while_it_knows_of_no_better_one() {
        use Writes::{Failing, FailingButNeeded};

        for (case, seconds, expected) in [
            ("another voter counts", [4, 0, 0], Failing),
            (
                "the others may be about to report",
                [2, 0, 0],
                FailingButNeeded,
            ),
            ("all have failed at once", [5, 0, 4], FailingButNeeded),
            ("the others have failed later", [60, 0, 6], FailingButNeeded),
            ("an election after one has failed", [60, 3, 3], Failing),
            (
                "an election after all have failed",
                [60, 3, 60],
                FailingButNeeded,
            ),
            ("no news of the others", [60, 6, 60], Failing),
        ] {
            let [failing_for, assessment_age, peer_age] = seconds.map(Duration::from_secs);
            let writes = judge_failure(failing_for, assessment_age, peer_age);
            assert_eq!(writes, expected, "{case}");
        }
    }
}
