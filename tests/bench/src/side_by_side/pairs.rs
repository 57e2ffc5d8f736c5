//! Measures two servers in alternating runs. A ratio is taken within each pair of runs, because the
//! speed of a shared machine drifts between pairs.

use std::num::NonZeroUsize;

use serde::Serialize;

use crate::measurement::{Spread, median};
use crate::order;

/// The samples of a subject and of its baseline. Those with the same index form a pair.
#[derive(Debug, Default, Serialize)]
pub(super) struct Pairs<T> {
    subject: Vec<T>,
    baseline: Vec<T>,
}

impl<T> Pairs<T> {
    pub(super) fn measure(
        count: NonZeroUsize,
        mut run_subject: impl FnMut() -> anyhow::Result<T>,
        mut run_baseline: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<Self> {
        let mut pairs = Self {
            subject: Vec::new(),
            baseline: Vec::new(),
        };
        for round in 0..count.get() {
            let (subject, baseline) = order::run_pair(round, &mut run_subject, &mut run_baseline)?;
            pairs.push(subject, baseline);
        }
        Ok(pairs)
    }

    pub(super) fn push(&mut self, subject: T, baseline: T) {
        self.subject.push(subject);
        self.baseline.push(baseline);
    }

    /// Returns the medians of `metric` for the subject and for the baseline.
    pub(super) fn medians(&self, metric: impl Fn(&T) -> f64) -> [f64; 2] {
        [&self.subject, &self.baseline].map(|samples| median(samples.iter().map(&metric).collect()))
    }

    /// Returns the median and the range of the subject's `metric` divided by the baseline's.
    pub(super) fn ratio(&self, metric: impl Fn(&T) -> f64) -> Spread {
        let pairs = self.subject.iter().zip(&self.baseline);
        let ratios = pairs.map(|(subject, baseline)| metric(subject) / metric(baseline));
        Spread::new(ratios.collect())
    }

    pub(super) fn format_ratio(&self, metric: impl Fn(&T) -> f64) -> String {
        let Spread {
            median,
            lowest,
            highest,
        } = self.ratio(metric);
        format!("{median:.2} ({lowest:.2} to {highest:.2})")
    }
}
