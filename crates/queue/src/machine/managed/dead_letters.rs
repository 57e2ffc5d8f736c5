//! Finds the dead letters of a queue in whichever queue they are.

use std::collections::BTreeMap;

use trellis_types::{JobId, TubeName};

use super::{super::Machine, Cursor, Messages};
use crate::{
    TubeId,
    managed::{DeadLetterCounts, Death, MessageView},
};

/// The source of an imported dead letter, which is known by name only. Tubes are numbered from 1.
pub(super) const BY_NAME: TubeId = TubeId(0);

/// Marks a dead letter that is in its source queue. An `Option` would cost eight more bytes for each.
const AT_SOURCE: TubeId = TubeId(0);

/// An index of dead letters. It is up to date only between entries, so `apply` must not read it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct DeadLetters {
    /// By the name of their source queue, in order of arrival, each with the queue that holds it, or [`AT_SOURCE`].
    by_source: BTreeMap<TubeName, BTreeMap<(u64, JobId), TubeId>>,
    /// The number that other queues hold, by [`Death::queue`] and [`Death::tube`].
    elsewhere: BTreeMap<(TubeName, TubeId), u64>,
    /// The same, by the queue that holds them.
    hosted: BTreeMap<TubeId, u64>,
}

fn adjust<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K, is_added: bool) {
    let count = counts.remove(&key).unwrap_or_default();
    let count = count.saturating_add_signed(if is_added { 1 } else { -1 });
    if count > 0 {
        counts.insert(key, count);
    }
}

impl Machine {
    /// Adds a message to the index, or removes it, if it is a dead letter.
    pub(in super::super) fn index_dead_letter(&mut self, job: JobId, present: bool) {
        let attributes = self.attributes.get(&job);
        let Some((death, arrival)) = attributes.and_then(|it| it.death.as_ref().zip(it.arrival))
        else {
            return;
        };
        let index = &mut self.dead_letters;
        let of_source = index.by_source.entry(death.queue.clone()).or_default();
        let host = if present {
            let is_source = |id: TubeId| {
                self.tubes
                    .get(id)
                    .is_some_and(|tube| tube.name == death.queue)
            };
            let host = self
                .jobs
                .get(job)
                .map(|job| job.tube)
                .filter(|id| !is_source(*id));
            of_source.insert((arrival.sequence, job), host.unwrap_or(AT_SOURCE));
            host
        } else {
            // The message may have moved already.
            of_source
                .remove(&(arrival.sequence, job))
                .filter(|host| *host != AT_SOURCE)
        };
        if of_source.is_empty() {
            index.by_source.remove(&death.queue);
        }
        if let Some(host) = host {
            adjust(
                &mut index.elsewhere,
                (death.queue.clone(), death.tube),
                present,
            );
            adjust(&mut index.hosted, host, present);
        }
    }

    /// Counts the dead letters that have left a queue, and those that it holds for others.
    pub fn dead_letter_counts(&self, name: &TubeName) -> DeadLetterCounts {
        let Some(id) = self.queue_named(name) else {
            return DeadLetterCounts::default();
        };
        let index = &self.dead_letters;
        let from = |source| {
            index
                .elsewhere
                .get(&(name.clone(), source))
                .copied()
                .unwrap_or_default()
        };
        DeadLetterCounts {
            elsewhere: from(id).saturating_add(from(BY_NAME)),
            ready: self.ready_dead_letters_in(id),
        }
    }

    /// The sum of [`DeadLetterCounts::ready`] over all queues.
    pub fn ready_dead_letters(&self) -> u64 {
        let counts = self
            .dead_letters
            .hosted
            .keys()
            .map(|id| self.ready_dead_letters_in(*id));
        counts.fold(0, u64::saturating_add)
    }

    /// The index does not follow changes of state, so every message that is not ready is taken for a dead letter.
    fn ready_dead_letters_in(&self, id: TubeId) -> u64 {
        let hosted = self.dead_letters.hosted.get(&id).zip(self.tubes.get(id));
        hosted.map_or(0, |(hosted, tube)| {
            hosted.saturating_sub(tube.jobs().saturating_sub(tube.ready_jobs()))
        })
    }

    /// The queue in which a message died. It may have been deleted since.
    pub(super) fn died_in(&self, job: JobId) -> Option<TubeId> {
        let Death { queue, tube, .. } = self.attributes.get(&job)?.death.as_ref()?;
        match *tube {
            BY_NAME => Some(self.queue_named(queue).unwrap_or(BY_NAME)),
            tube => Some(tube),
        }
    }

    /// Messages that died in a queue and are now in another one, oldest first, except those in flight. Bounds as
    /// in [`Self::messages`].
    pub fn dead_letters(
        &self,
        name: &TubeName,
        cursor: Option<Cursor>,
        limit: usize,
        examine: usize,
        wanted: impl Fn(&MessageView) -> bool,
    ) -> Option<Messages> {
        let source = self.queue_named(name)?;
        // A cursor from a node of the previous release names a place in another order.
        let from = cursor
            .filter(|it| it.lane == 0 && it.first == 0)
            .unwrap_or_default();
        let all = self.dead_letters.by_source.get(name).into_iter();
        let list = all.flat_map(|all| all.range((from.second, JobId(from.job))..));
        let list = list.map(|(&(second, job), _)| {
            let cursor = Cursor {
                second,
                job: job.0,
                ..Cursor::default()
            };
            let is_listed = self.died_in(job) == Some(source)
                && self.queue_of(job) != Some(source)
                && !self.holds.contains_key(&job);
            (cursor, is_listed.then_some(job))
        });
        Some(self.collect(list, limit, examine, wanted))
    }
}
