//! Finds the dead letters of a queue in whichever queue they are.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::{JobId, TubeName};

use super::{super::Machine, Cursor, Messages};
use crate::{
    TubeId,
    managed::{Death, MessageView},
};

/// The source of an imported dead letter, which is known by name only. Tubes are numbered from 1.
pub(super) const BY_NAME: TubeId = TubeId(0);

/// Dead letters by the name of their source queue, in order of arrival. It is up to date only between
/// entries, so `apply` must not read it.
pub(in super::super) type DeadLetters = BTreeMap<TubeName, BTreeSet<(u64, JobId)>>;

impl Machine {
    /// Adds a message to the index, or removes it, if it is a dead letter.
    pub(in super::super) fn index_dead_letter(&mut self, job: JobId, present: bool) {
        let attributes = self.attributes.get(&job);
        let Some((death, arrival)) = attributes.and_then(|it| it.death.as_ref().zip(it.arrival))
        else {
            return;
        };
        let of_source = self.dead_letters.entry(death.queue.clone()).or_default();
        match present {
            true => of_source.insert((arrival.sequence, job)),
            false => of_source.remove(&(arrival.sequence, job)),
        };
        if of_source.is_empty() {
            self.dead_letters.remove(&death.queue);
        }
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
        let all = self.dead_letters.get(name).into_iter();
        let list = all.flat_map(|all| all.range((from.second, JobId(from.job))..));
        let list = list.map(|&(second, job)| {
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
