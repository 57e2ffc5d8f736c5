//! Lists the messages of a queue by ID. A listing by state misses a message that changes its state
//! between two reads, but a message keeps its ID.

use trellis_types::{JobId, TubeName};

use super::messages::message_groups_of;
use crate::{
    KeyFilter, MessageCursor, MessageViewPage,
    machine::Machine,
    managed::{MessageView, Phase},
};

/// No index has a queue's messages in the order of their IDs. A read sorts up to this many IDs, and
/// otherwise finds them among the jobs of all tubes.
const SORTED_IDS_MAX: usize = 20_000;

/// The most jobs of all tubes that one read passes, because it blocks `apply`.
const PASSED_JOBS_MAX: usize = 100_000;

impl Machine {
    /// Returns the IDs of the messages of a queue or plain tube that are in `phase`, in no
    /// particular order. The dead ones include its dead letters in other queues.
    pub fn message_ids<'a>(
        &'a self,
        name: &TubeName,
        phase: Phase,
    ) -> Box<dyn Iterator<Item = JobId> + 'a> {
        let Some((id, tube)) = self.tube_id(name).zip(self.tube_by_name(name)) else {
            return Box::new(std::iter::empty());
        };
        let is_own = move |job: &JobId| self.jobs.get(*job).is_some_and(|job| job.tube == id);
        match phase {
            Phase::Ready => {
                let keyed = tube.managed.iter().flat_map(|managed| &managed.keyed_ready);
                let all = tube.ready.iter().chain(keyed.map(|(_, ready)| ready));
                Box::new(all.map(|ready| ready.job))
            }
            Phase::Delayed => Box::new(tube.delayed.iter().map(|(_, job)| *job)),
            Phase::InFlight => {
                let count = usize::try_from(tube.reserved).unwrap_or(usize::MAX);
                Box::new(self.reservations.keys().copied().filter(is_own).take(count))
            }
            Phase::Dead => {
                let indexed = self.dead_letters.by_source.get(name).into_iter().flatten();
                let elsewhere = indexed
                    .map(|((_, job), _)| *job)
                    .filter(move |job| !is_own(job) && self.dead_letter_source(*job) == Some(id));
                Box::new(tube.buried.values().copied().chain(elsewhere))
            }
        }
    }

    /// Lists the messages and dead letters of a queue or plain tube in all states, in the order of
    /// their IDs from `first` on. The limits work as in [`Self::messages`]. `keys` only saves work,
    /// so `filter` must check the key too.
    pub fn messages_by_id(
        &self,
        name: &TubeName,
        keys: KeyFilter<'_>,
        first: JobId,
        (limit, examine_max): (usize, usize),
        filter: impl Fn(&MessageView) -> bool,
    ) -> MessageViewPage {
        let cursor_of = |job: JobId| MessageCursor {
            job: job.0,
            ..MessageCursor::default()
        };
        if let Some(mut ids) = self.few_message_ids(name, keys) {
            ids.retain(|job| *job >= first);
            ids.sort_unstable();
            ids.dedup();
            let entries = ids.into_iter().map(|job| (cursor_of(job), Some(job)));
            return self.collect_page(entries, limit, examine_max, filter);
        }
        let mut jobs = self.jobs_after(JobId(first.0.saturating_sub(1)), name);
        let own = jobs
            .by_ref()
            .take(PASSED_JOBS_MAX)
            .filter(|(_, is_own)| *is_own);
        let entries = own.map(|(job, _)| (cursor_of(job), Some(job)));
        let mut page = self.collect_page(entries, limit, examine_max, filter);
        page.next = page.next.or_else(|| Some(cursor_of(jobs.next()?.0)));
        page
    }

    /// Returns the IDs of all messages that may pass `keys`, unless they are too many to sort.
    fn few_message_ids(&self, name: &TubeName, keys: KeyFilter<'_>) -> Option<Vec<JobId>> {
        let dead = self.message_ids(name, Phase::Dead);
        let mut count_max = SORTED_IDS_MAX;
        let ids: Vec<_> = if let KeyFilter::Only(_) = keys {
            let managed = self.queue_named(name).and_then(|tube| self.managed(tube));
            let keyed = managed.into_iter().flat_map(|managed| {
                let groups = message_groups_of(managed, keys);
                let entries = managed
                    .arrival_order
                    .starting_at((groups.start, 0, JobId(0)), true);
                entries.take_while(move |(group, ..)| groups.contains(group))
            });
            keyed
                .map(|(.., job)| *job)
                .chain(dead)
                .take(count_max)
                .collect()
        } else {
            // Each page sorts again. For pages of 100, sorting 10,000 IDs therefore costs as much
            // as one pass over a million jobs.
            let break_even = self.jobs.len().saturating_mul(100).isqrt();
            count_max = count_max.min(usize::try_from(break_even).unwrap_or(usize::MAX));
            let phases = [Phase::Ready, Phase::Delayed, Phase::InFlight].into_iter();
            let others = phases.flat_map(|phase| self.message_ids(name, phase));
            dead.chain(others).take(count_max).collect()
        };
        (ids.len() < count_max).then_some(ids)
    }
}
