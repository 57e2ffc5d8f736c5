//! How many IDs a cluster skips after a restore or a recovery.
//!
//! The cluster that it replaces may have assigned IDs that this state knows nothing of. Clients and webhook receivers
//! remember those, so they must not name new messages.

use trellis_queue::Machine;
use trellis_types::limits::JOB_ID_MAX;

/// More than the lost cluster is assumed to have assigned after this state.
const GAP_MIN: u64 = 1_000_000_000;

/// The gap for a cluster that continues from this state. See [`trellis_queue::MetaRow::skip_ids`].
pub(crate) fn id_gap(machine: &Machine) -> u64 {
    // The IDs of the next group follow those of this one.
    let remaining_ids = JOB_ID_MAX - ((machine.next_job_id().0 - 1) & JOB_ID_MAX);
    random_gap(
        remaining_ids,
        machine.queues_with_consumers().next().is_some(),
    )
}

/// The gap is random, so that two clusters that continue from the same state do not assign the same IDs. It is small
/// enough for beanstalkd clients that store IDs in 32 bits, unless webhook receivers would discard a repeated ID.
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
