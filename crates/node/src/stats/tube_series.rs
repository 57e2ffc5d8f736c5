//! The throughput of plain tubes and the backlog of all, over time. Each node keeps them in memory,
//! from samples of counters that the state machine has anyway, so they cost a job nothing.

use std::collections::{BTreeMap, VecDeque};

use trellis_queue::{TubeId, managed::Resolution};
use trellis_types::{Timestamp, TubeName};

/// Further tubes have no series until others have been idle for an hour.
const TUBES_MAX: usize = 10_000;
/// The steps of all tubes together, about 5 MB. Beyond this, the longest series are shortened.
const STEPS_MAX: usize = 250_000;
const RESOLUTIONS: [Resolution; 2] = [Resolution::Minute, Resolution::Hour];

/// What a tube did in one minute or hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TubeStep {
    /// The number of the minute or hour, counted from the start of cluster time.
    pub number: u32,
    /// Both are 0 while the tube is a managed queue, which has its own counters.
    pub puts: u32,
    pub deletes: u32,
    /// The most ready jobs in a sample.
    pub ready: u32,
    /// The longest wait of a ready job in a sample, in seconds.
    pub oldest_age_s: u32,
}

/// The state of a tube at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TubeSample {
    pub(crate) id: TubeId,
    pub(crate) is_plain: bool,
    /// The puts and deletes since the tube with this ID was created.
    pub(crate) counters: [u64; 2],
    pub(crate) ready: u64,
    pub(crate) oldest_age_s: u64,
}

#[derive(Debug)]
struct Series {
    /// An empty tube is removed, and gets a new ID and new counters when it is used again.
    id: TubeId,
    counters: [u64; 2],
    /// Whether the current round of samples has met the tube.
    is_sampled: bool,
    /// For each of [`RESOLUTIONS`], the steps in which anything happened, oldest first.
    steps: [VecDeque<TubeStep>; 2],
}

/// The series of this group's tubes since this node started.
#[derive(Debug, Default)]
pub struct TubeSeries {
    tubes: BTreeMap<TubeName, Series>,
    /// Tubes from this ID on were created after the last round of samples, so all that they have
    /// counted is new. `None` before the first round.
    first_new: Option<TubeId>,
    was_full: bool,
}

impl TubeSeries {
    pub(crate) fn record(&mut self, name: &TubeName, sample: TubeSample, now: Timestamp) {
        // Until a limit is reached, every tube has a series from its first count on.
        let is_new = (self.first_new).is_some_and(|first| sample.id >= first || !self.was_full);
        if !self.tubes.contains_key(name) {
            let is_unused = sample.ready == 0 && sample.counters == [0; 2];
            if is_unused || self.tubes.len() >= TUBES_MAX {
                return;
            }
            let series = Series {
                id: sample.id,
                counters: if is_new { [0; 2] } else { sample.counters },
                is_sampled: true,
                steps: Default::default(),
            };
            self.tubes.insert(name.clone(), series);
        }
        let Some(series) = self.tubes.get_mut(name) else {
            return;
        };
        series.is_sampled = true;
        if std::mem::replace(&mut series.id, sample.id) != sample.id {
            series.counters = [0; 2];
        }
        let previous = std::mem::replace(&mut series.counters, sample.counters);
        let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
        let [puts, deletes] = [0, 1].map(|index| {
            if sample.is_plain {
                narrow(sample.counters[index].saturating_sub(previous[index]))
            } else {
                0
            }
        });
        if puts == 0 && deletes == 0 && sample.ready == 0 {
            return;
        }
        for (steps, resolution) in series.steps.iter_mut().zip(RESOLUTIONS) {
            let number = narrow(resolution.bucket_at(now));
            if steps.back().is_none_or(|last| last.number < number) {
                steps.push_back(TubeStep {
                    number,
                    ..TubeStep::default()
                });
            }
            if let Some(step) = steps.back_mut() {
                step.puts = step.puts.saturating_add(puts);
                step.deletes = step.deletes.saturating_add(deletes);
                step.ready = step.ready.max(narrow(sample.ready));
                step.oldest_age_s = step.oldest_age_s.max(narrow(sample.oldest_age_s));
            }
        }
    }

    /// Ends a round of samples, whose highest tube ID was `last`, and applies the limits.
    pub(crate) fn end_round(&mut self, last: TubeId, now: Timestamp) {
        self.first_new = self.first_new.max(Some(TubeId(last.0 + 1)));
        let is_full = self.tubes.len() >= TUBES_MAX;
        self.was_full |= is_full;
        self.tubes.retain(|_, series| {
            for (steps, resolution) in series.steps.iter_mut().zip(RESOLUTIONS) {
                let oldest = (resolution.bucket_at(now)).saturating_sub(resolution.buckets_kept());
                let expired = steps.partition_point(|step| u64::from(step.number) < oldest);
                steps.drain(..expired);
            }
            let tube_exists = std::mem::take(&mut series.is_sampled);
            let is_obsolete = !tube_exists && series.steps.iter().all(VecDeque::is_empty);
            let must_make_room = is_full && series.steps[0].is_empty();
            !is_obsolete && !must_make_room
        });
        let length_max = self.length_max();
        for steps in self.tubes.values_mut().flat_map(|series| &mut series.steps) {
            steps.drain(..steps.len().saturating_sub(length_max));
            steps.shrink_to(steps.len() + 1);
        }
    }

    /// Returns how many steps one list may keep, so that all lists together have at most
    /// [`STEPS_MAX`]. A short list leaves the rest of its share to the longer ones.
    fn length_max(&self) -> usize {
        let lists = self.tubes.values().flat_map(|series| &series.steps);
        let mut lengths: Vec<usize> = lists.map(VecDeque::len).collect();
        lengths.sort_unstable();
        let mut remaining = STEPS_MAX;
        for (index, length) in lengths.iter().enumerate() {
            let share = remaining / (lengths.len() - index);
            if *length > share {
                return share;
            }
            remaining -= length;
        }
        STEPS_MAX
    }

    /// Returns the steps in which a tube did anything, oldest first.
    pub fn steps(
        &self,
        name: &TubeName,
        resolution: Resolution,
    ) -> impl Iterator<Item = &TubeStep> {
        let index = RESOLUTIONS.iter().position(|other| *other == resolution);
        let series = self.tubes.get(name).zip(index);
        series
            .into_iter()
            .flat_map(|(series, index)| &series.steps[index])
    }

    /// Returns each tube's longest wait in the minute before the last complete one, in seconds.
    pub(crate) fn earlier_waits(&self, now: Timestamp) -> impl Iterator<Item = (&TubeName, u32)> {
        let current = Resolution::Minute.bucket_at(now);
        self.tubes.iter().map(move |(name, series)| {
            let mut latest = series.steps[0].iter().rev().take(3);
            let step = latest.find(|step| u64::from(step.number) + 2 == current);
            (name, step.map_or(0, |step| step.oldest_age_s))
        })
    }

    /// Returns the tubes that have a series.
    pub fn names(&self) -> impl Iterator<Item = &TubeName> {
        self.tubes.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: usize) -> TubeName {
        TubeName::parse(format!("tube-{number}").as_bytes()).expect("a name")
    }

    fn sample(id: u64, counters: [u64; 2], ready: u64) -> TubeSample {
        TubeSample {
            id: TubeId(id),
            is_plain: true,
            counters,
            ready,
            oldest_age_s: ready,
        }
    }

    fn minute(number: u64) -> Timestamp {
        Timestamp(number * 60_000)
    }

    #[test]
    fn counts_begin_at_the_first_round_and_outlast_the_removal_of_a_tube() {
        let mut series = TubeSeries::default();
        series.record(&name(0), sample(1, [900, 890], 10), minute(1));
        series.record(&name(1), sample(0, [0, 0], 0), minute(1));
        series.end_round(TubeId(1), minute(1));
        series.record(&name(0), sample(1, [905, 905], 0), minute(1));
        series.record(&name(0), sample(2, [3, 1], 2), minute(3));
        series.record(&name(1), sample(0, [7, 7], 0), minute(3));
        let steps = |tube, resolution| -> Vec<_> {
            let tube = name(tube);
            let steps = series.steps(&tube, resolution);
            steps
                .map(|step| [step.number, step.puts, step.deletes, step.ready])
                .collect()
        };
        assert_eq!(steps(0, Resolution::Minute), [[1, 5, 15, 10], [3, 3, 1, 2]]);
        assert_eq!(steps(0, Resolution::Hour), [[0, 8, 16, 10]]);
        assert_eq!(steps(1, Resolution::Minute), [[3, 7, 7, 0]]);
    }

    #[test]
    fn memory_is_bounded_and_idle_tubes_make_room() {
        let mut series = TubeSeries::default();
        let names: Vec<_> = (0..=TUBES_MAX).map(name).collect();
        for now in (0..20).map(minute) {
            for name in &names {
                series.record(name, sample(1, [1, 0], 1), now);
            }
            series.end_round(TubeId(1), now);
        }
        let steps = series.tubes.values().flat_map(|series| &series.steps);
        assert!(steps.map(VecDeque::len).sum::<usize>() <= STEPS_MAX);
        assert_eq!(series.names().count(), TUBES_MAX);
        series.end_round(TubeId(1), minute(90));
        assert_eq!(series.names().count(), 0);
    }

    #[test]
    fn tubes_that_are_gone_shorten_no_other_series() {
        let mut series = TubeSeries::default();
        for number in 1..9_000 {
            series.record(&name(number), sample(number as u64, [1, 0], 1), minute(0));
        }
        for number in 0..30 {
            series.record(&name(0), sample(0, [1, 0], 1), minute(number));
            series.end_round(TubeId(9_000), minute(number));
        }
        assert_eq!(series.steps(&name(0), Resolution::Minute).count(), 30);

        let months_later = minute(100_000);
        series.record(&name(0), sample(0, [1, 1], 0), months_later);
        series.end_round(TubeId(9_000), months_later);
        assert_eq!(series.names().count(), 1);
    }
}
