//! The order of the runs within a round. Every second round reverses it, because a server's
//! background work, such as compaction, can slow down the run that follows.

fn is_reversed(round: usize) -> bool {
    !round.is_multiple_of(2)
}

/// Returns the indexes of `count` servers in the order in which they run in `round`.
pub(crate) fn indexes(round: usize, count: usize) -> Vec<usize> {
    if is_reversed(round) {
        (0..count).rev().collect()
    } else {
        (0..count).collect()
    }
}

/// Runs both sides of a pair, and returns the results of the subject and of the baseline.
pub(crate) fn run_pair<T>(
    round: usize,
    run_subject: impl FnOnce() -> anyhow::Result<T>,
    run_baseline: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, T)> {
    if is_reversed(round) {
        let subject = run_subject()?;
        Ok((subject, run_baseline()?))
    } else {
        let baseline = run_baseline()?;
        Ok((run_subject()?, baseline))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn the_order_alternates_and_each_result_stays_with_its_side() {
        let runs = Cell::new(0_u32);
        let run = || anyhow::Ok(runs.replace(runs.get() + 1));
        let pairs = [0, 1, 2].map(|round| run_pair(round, run, run).unwrap());
        assert_eq!(pairs, [(1, 0), (2, 3), (5, 4)]);
        assert_eq!(indexes(0, 3), [0, 1, 2]);
        assert_eq!(indexes(1, 3), [2, 1, 0]);
    }
}
