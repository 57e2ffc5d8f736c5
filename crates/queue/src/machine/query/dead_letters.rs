//! Counts and lists a queue's dead letters, whichever queue now contains them.

use trellis_types::{JobId, TubeName};

use crate::{
    MessageCursor, MessageViewPage, TubeId,
    machine::{Machine, state::SOURCE_BY_NAME},
    managed::{DeadLetterCounts, MessageView},
};

impl Machine {
    /// Counts a queue's dead letters that are in other queues, and the ready dead letters of other
    /// queues that it contains.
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
            held: index.moved_by_host.get(&id).copied().unwrap_or_default(),
        }
    }

    /// Returns the queue among whose [dead letters](Self::dead_letters) the message is listed. A
    /// queue that has only taken the name of a deleted source does not list it.
    pub fn listing_source(&self, job: JobId) -> Option<&TubeName> {
        let source = self.dead_letter_source(job)?;
        let is_listed = self.managed(source).is_some()
            && self.queue_of(job) != Some(source)
            && !self.reservations.contains_key(&job);
        if is_listed {
            self.queue_name(source)
        } else {
            None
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

    /// Returns a lower bound. The index does not track state changes, so this assumes that every
    /// message of the queue that is not ready is a dead letter.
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

    /// Lists a queue's dead letters that are now in other queues, in order of arrival there, except
    /// those in flight. The limits work as in [`Self::messages`].
    pub fn dead_letters(
        &self,
        name: &TubeName,
        cursor: Option<MessageCursor>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let source = self.queue_named(name)?;
        // A node of the previous release lists in a different order, so a cursor in its format
        // restarts the listing.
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
