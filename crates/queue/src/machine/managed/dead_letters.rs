//! An index for listing and counting a queue's dead letters, whichever queue now contains them.
//!
//! A dead letter's *source* is the queue in which it exhausted its retries or was rejected. Its *host* is the queue
//! that contains it now. The index is derived from the message attributes: a message leaves it when its attributes are
//! marked dirty, and is added again at the end of the entry.

use std::collections::BTreeMap;

use trellis_types::{JobId, TubeName};

use super::{super::Machine, MessageCursor, MessageViewPage};
use crate::{
    TubeId,
    managed::{DeadLetterCounts, DeadLetterInfo, MessageView},
};

/// The source ID of an imported dead letter, whose source is known only by name. Real tube IDs start at 1.
pub(super) const SOURCE_BY_NAME: TubeId = TubeId(0);

/// The host of a dead letter that is in its source queue. An `Option` would cost eight more bytes per entry.
const AT_SOURCE: TubeId = TubeId(0);

/// Dead letters by source queue. One that was buried in its source without ever moving may be missing, because it need
/// not have an `Arrival`.
///
/// The index is up to date only between log entries, so `apply` must not read it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct DeadLetterIndex {
    /// For each source queue's name, its dead letters in order of arrival, each with its host or [`AT_SOURCE`].
    by_source: BTreeMap<TubeName, BTreeMap<(u64, JobId), TubeId>>,
    /// The number of dead letters that are outside their source, by [`DeadLetterInfo::queue`] and
    /// [`DeadLetterInfo::tube`].
    moved_by_source: BTreeMap<(TubeName, TubeId), u64>,
    /// The number of dead letters that are outside their source, by host.
    moved_by_host: BTreeMap<TubeId, u64>,
}

fn adjust_count<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K, is_added: bool) {
    let count = counts.remove(&key).unwrap_or_default();
    let count = count.saturating_add_signed(if is_added { 1 } else { -1 });
    if count > 0 {
        counts.insert(key, count);
    }
}

impl Machine {
    /// Adds a dead letter to the index if `present` is set, and removes it otherwise. Ignores a message that is not a
    /// dead letter or has no `Arrival`.
    pub(in super::super) fn index_dead_letter(&mut self, job: JobId, present: bool) {
        let attributes = self.attributes.get(&job);
        let Some((dead_letter, arrival)) =
            attributes.and_then(|entry| entry.dead_letter.as_ref().zip(entry.arrival))
        else {
            return;
        };
        let index = &mut self.dead_letters;
        let entries = index
            .by_source
            .entry(dead_letter.queue.clone())
            .or_default();
        let host = if present {
            let is_source = |id: TubeId| {
                self.tubes
                    .get(id)
                    .is_some_and(|tube| tube.name == dead_letter.queue)
            };
            let host = self
                .jobs
                .get(job)
                .map(|job| job.tube)
                .filter(|id| !is_source(*id));
            entries.insert((arrival.sequence, job), host.unwrap_or(AT_SOURCE));
            host
        } else {
            // Take the host from the index, because the message may already have moved.
            entries
                .remove(&(arrival.sequence, job))
                .filter(|host| *host != AT_SOURCE)
        };
        if entries.is_empty() {
            index.by_source.remove(&dead_letter.queue);
        }
        if let Some(host) = host {
            adjust_count(
                &mut index.moved_by_source,
                (dead_letter.queue.clone(), dead_letter.tube),
                present,
            );
            adjust_count(&mut index.moved_by_host, host, present);
        }
    }

    /// Counts a queue's dead letters that are in other queues, and the ready dead letters of other queues that it
    /// contains.
    pub fn dead_letter_counts(&self, name: &TubeName) -> DeadLetterCounts {
        let Some(id) = self.queue_named(name) else {
            return DeadLetterCounts::default();
        };
        let index = &self.dead_letters;
        let count_from = |source| {
            index
                .moved_by_source
                .get(&(name.clone(), source))
                .copied()
                .unwrap_or_default()
        };
        DeadLetterCounts {
            elsewhere: count_from(id).saturating_add(count_from(SOURCE_BY_NAME)),
            ready: self.ready_dead_letters_in(id),
        }
    }

    /// The sum of [`DeadLetterCounts::ready`] over all queues.
    pub fn ready_dead_letters(&self) -> u64 {
        let counts = self
            .dead_letters
            .moved_by_host
            .keys()
            .map(|id| self.ready_dead_letters_in(*id));
        counts.fold(0, u64::saturating_add)
    }

    /// Returns a lower bound. The index does not track state changes, so this assumes that every message of the queue
    /// that is not ready is a dead letter.
    fn ready_dead_letters_in(&self, id: TubeId) -> u64 {
        let hosted = self
            .dead_letters
            .moved_by_host
            .get(&id)
            .zip(self.tubes.get(id));
        hosted.map_or(0, |(hosted, tube)| {
            hosted.saturating_sub(tube.job_count().saturating_sub(tube.ready_count()))
        })
    }

    /// Returns the source queue of a dead letter. That queue may no longer exist. Returns `None` for other messages.
    pub(super) fn dead_letter_source(&self, job: JobId) -> Option<TubeId> {
        let DeadLetterInfo { queue, tube, .. } = self.attributes.get(&job)?.dead_letter.as_ref()?;
        match *tube {
            SOURCE_BY_NAME => Some(self.queue_named(queue).unwrap_or(SOURCE_BY_NAME)),
            tube => Some(tube),
        }
    }

    /// Lists a queue's dead letters that are now in other queues, in order of arrival there, except those in flight.
    /// The limits work as in [`Self::messages`].
    pub fn dead_letters(
        &self,
        name: &TubeName,
        cursor: Option<MessageCursor>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let source = self.queue_named(name)?;
        // A node of the previous release lists in a different order, so a cursor in its format restarts the listing.
        let from = cursor
            .filter(|given| given.message_group == 0 && given.primary == 0)
            .unwrap_or_default();
        let by_arrival = self.dead_letters.by_source.get(name).into_iter();
        let entries =
            by_arrival.flat_map(|by_arrival| by_arrival.range((from.secondary, JobId(from.job))..));
        let entries = entries.map(|(&(secondary, job), _)| {
            let cursor = MessageCursor {
                secondary,
                job: job.0,
                ..MessageCursor::default()
            };
            let is_listed = self.dead_letter_source(job) == Some(source)
                && self.queue_of(job) != Some(source)
                && !self.reservations.contains_key(&job);
            (cursor, is_listed.then_some(job))
        });
        Some(self.collect_page(entries, limit, examine_max, filter))
    }
}
