//! Chooses how many job IDs a cluster skips after a restore or a recovery.
//!
//! The cluster that it replaces may have assigned IDs after this state was saved. Clients and
//! webhook receivers remember those IDs, so new jobs must not reuse them.

use trellis_queue::Machine;
use trellis_types::limits::JOB_ID_MAX;

/// The minimum gap. The lost cluster is assumed to have assigned fewer IDs than this after the
/// saved state.
const GAP_MIN: u64 = 1_000_000_000;

/// Returns the gap for a cluster that continues from `machine`. See
/// [`trellis_queue::MetaRow::skip_ids`].
pub(crate) fn id_gap(machine: &Machine) -> u64 {
    // The gap must stay within this group's range of IDs, because the next group's range follows
    // it.
    let remaining_ids = JOB_ID_MAX - ((machine.next_job_id().0 - 1) & JOB_ID_MAX);
    random_gap(
        remaining_ids,
        machine.queues_with_consumers().next().is_some(),
    )
}

/// Returns a random gap, so that two clusters that continue from the same state do not assign the
/// same IDs. Returns 0 if too few IDs remain.
///
/// Without webhook consumers, the gap is small enough for beanstalkd clients that store IDs in 32
/// bits. With them it may be much larger, because receivers would discard a message with a repeated
/// ID.
fn random_gap(remaining_ids: u64, has_consumers: bool) -> u64 {
    let random_max = remaining_ids.saturating_sub(GAP_MIN) / 16;
    match random_max {
        0 => 0,
        _ if has_consumers => GAP_MIN + rand::random_range(0..=random_max),
        _ => GAP_MIN + rand::random_range(0..=random_max.min(GAP_MIN / 4)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_that_continue_from_one_state_assign_different_ids() {
        for (has_consumers, limit) in [(true, JOB_ID_MAX), (false, 1 << 31)] {
            let gaps = [(); 3].map(|()| random_gap(JOB_ID_MAX, has_consumers));
            assert!(gaps[0] != gaps[1] || gaps[1] != gaps[2]);
            assert!(gaps.iter().all(|gap| (GAP_MIN..limit).contains(gap)));
        }
        assert_eq!(random_gap(GAP_MIN, true), 0);
    }
}
