//! Lists job IDs in ascending order, although history can only be scanned in descending order.
//!
//! The IDs are scanned in *windows*: consecutive ranges, from the lowest one up. The cost of the
//! first IDs therefore does not depend on how many follow.

use std::{collections::BTreeSet, io, ops::RangeInclusive};

use trellis_types::JobId;

/// The most IDs that are taken from a window, which is also the width of the narrowest window.
const WINDOW_IDS_MAX: usize = 256;

pub(super) enum Step {
    Found(JobId),
    /// No ID is left up to this one.
    NoneUpTo(u64),
    End,
}

pub(super) struct AscendingIds {
    /// The range that no window has covered yet, or `None` at the end.
    rest: Option<RangeInclusive<u64>>,
    width: u64,
    /// The IDs of the last window that have not been returned.
    window: BTreeSet<JobId>,
}

impl AscendingIds {
    pub(super) fn new(ids: RangeInclusive<u64>) -> Self {
        Self {
            rest: Some(ids),
            width: WINDOW_IDS_MAX as u64,
            window: BTreeSet::new(),
        }
    }

    /// Returns the next IDs, as far as they are known.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = JobId> {
        self.window.iter().copied()
    }

    /// Returns the next ID, or passes a window that has none. `scan` must visit the IDs of a range
    /// in any order, and may stop when the visitor returns false.
    pub(super) fn step(
        &mut self,
        scan: impl Fn(RangeInclusive<u64>, &mut dyn FnMut(JobId) -> bool) -> io::Result<()>,
    ) -> io::Result<Step> {
        while self.window.is_empty()
            && let Some(rest) = self.rest.clone().filter(|rest| !rest.is_empty())
        {
            let (first, end) = rest.into_inner();
            let last = first.saturating_add(self.width - 1).min(end);
            scan(first..=last, &mut |id| {
                self.window.insert(id);
                self.window.len() <= WINDOW_IDS_MAX
            })?;
            if self.window.len() > WINDOW_IDS_MAX {
                // The scan has stopped before the lowest IDs. The narrowest window cannot overflow.
                self.window.clear();
                self.width = WINDOW_IDS_MAX as u64;
                continue;
            }
            // Failed jobs may be far apart: a gap of a million IDs takes 12 windows.
            if self.window.len() < WINDOW_IDS_MAX / 4 {
                self.width = self.width.saturating_mul(2);
            }
            self.rest = last.checked_add(1).map(|next| next..=end);
            if self.window.is_empty() && last < end {
                return Ok(Step::NoneUpTo(last));
            }
        }
        Ok(self.window.pop_first().map_or(Step::End, Step::Found))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the first `count` IDs, and the number of scans and visits that found them.
    fn take(stored: &BTreeSet<u64>, count: usize) -> (Vec<u64>, usize) {
        let work = Cell::new(0);
        let scan = |ids: RangeInclusive<u64>, visit: &mut dyn FnMut(JobId) -> bool| {
            work.set(work.get() + 1);
            for id in stored.range(ids).rev() {
                work.set(work.get() + 1);
                if !visit(JobId(*id)) {
                    break;
                }
            }
            Ok(())
        };
        let mut ids = AscendingIds::new(1..=u64::MAX);
        let mut found = Vec::new();
        while found.len() < count {
            match ids.step(scan).expect("a scan") {
                Step::Found(id) => found.push(id.0),
                Step::NoneUpTo(_) => {}
                Step::End => break,
            }
        }
        (found, work.get())
    }

    #[test]
    fn a_page_costs_what_it_returns_however_the_ids_are_spread() {
        let dense: BTreeSet<u64> = (1..=50_000).collect();
        let sparse = dense.iter().map(|id| id * 1_000).collect();
        let after_gap = dense.iter().map(|id| id + 1_000_000).chain([1]).collect();
        let extremes = BTreeSet::from([1, u64::MAX]);
        for stored in [dense, sparse, after_gap, extremes] {
            let (page, work) = take(&stored, 2_000);
            assert!(page.iter().eq(stored.iter().take(2_000)));
            assert!(work < 6_000, "{work}");
            let (all, work) = take(&stored, usize::MAX);
            assert!(all.iter().eq(&stored));
            assert!(work < 60_000, "{work}");
        }
    }
}
