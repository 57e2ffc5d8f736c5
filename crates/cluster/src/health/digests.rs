//! Keeps the digests of this node's recent states, and selects those to include in a report.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// The number of samples kept. The leader can compare a follower's sample with its own state only
/// while it still has that index.
const SAMPLES_MAX: usize = 4_096;

/// A report includes this many of the newest samples.
const NEWEST_REPORTED: usize = 4;

/// A report also includes the newest sample at a multiple of each of these. Two nodes whose applied
/// indexes differ by less than half a multiple probably report the same index.
const INDEX_MULTIPLES: [u64; 4] = [16, 128, 1_024, 2_048];

/// The digest of the state after an entry was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DigestSample {
    /// The index of that entry.
    pub index: u64,
    pub digest: u64,
}

/// The digests of this node's most recent states. Comparing them with those of other nodes verifies
/// that equal applied indexes mean equal states (P7).
#[derive(Debug, Default)]
pub(crate) struct RecentDigests {
    samples: Mutex<VecDeque<DigestSample>>,
}

impl RecentDigests {
    /// Records the digest after the entry `index`. A lower index than the last means that the state
    /// was replaced, and clears the earlier samples.
    pub(crate) fn record(&self, index: u64, digest: u64) {
        let mut samples = self.samples.lock();
        match samples.back() {
            Some(last) if last.index == index => return,
            Some(last) if last.index > index => samples.clear(),
            _ => {}
        }
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(DigestSample { index, digest });
    }

    /// Returns up to `count` of the newest samples, oldest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<DigestSample> {
        let samples = self.samples.lock();
        samples
            .iter()
            .skip(samples.len().saturating_sub(count))
            .copied()
            .collect()
    }

    /// Selects the samples for a report, oldest first: the newest ones, and some at round indexes,
    /// which a node at a slightly different index also reports.
    pub(crate) fn report_samples(&self) -> Vec<DigestSample> {
        let samples = self.samples.lock();
        let newest_multiple_of = |step: u64| {
            let mut newest_first = samples.iter().rev();
            newest_first.find(|sample| sample.index.is_multiple_of(step))
        };
        let newest = samples.iter().rev().take(NEWEST_REPORTED);
        let mut reported: Vec<DigestSample> = INDEX_MULTIPLES
            .into_iter()
            .filter_map(newest_multiple_of)
            .chain(newest)
            .copied()
            .collect();
        reported.sort_by_key(|sample| sample.index);
        reported.dedup();
        reported
    }

    /// Returns the digest after the entry `index`, if it is still kept.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let samples = self.samples.lock();
        let position = samples
            .binary_search_by_key(&index, |sample| sample.index)
            .ok()?;
        samples.get(position).map(|sample| sample.digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(index: u64, digest: u64) -> DigestSample {
        DigestSample { index, digest }
    }

    #[test]
    fn reports_of_two_busy_nodes_share_an_index() {
        let (one, other) = (RecentDigests::default(), RecentDigests::default());
        (1..=3_000).for_each(|index| one.record(index, index));
        (1..=3_900).for_each(|index| other.record(index, index));
        let reported = one.report_samples();
        assert!(reported.len() <= 8, "{reported:?}");
        assert!(
            reported.contains(&sample(3_000, 3_000)),
            "the newest: {reported:?}"
        );
        let common = |candidate: &DigestSample| other.report_samples().contains(candidate);
        assert!(
            reported.iter().any(common),
            "{reported:?}, {:?}",
            other.report_samples()
        );
    }

    #[test]
    fn a_lower_index_clears_the_samples_and_their_number_is_bounded() {
        let digests = RecentDigests::default();
        digests.record(100, 1);
        digests.record(7, 2);
        assert_eq!(digests.newest(9), vec![sample(7, 2)]);
        for index in 8..10_000 {
            digests.record(index, index);
        }
        assert_eq!(digests.newest(usize::MAX).len(), SAMPLES_MAX);
        assert_eq!(digests.at(7), None);
        assert_eq!(digests.at(9_999), Some(9_999));
    }
}
