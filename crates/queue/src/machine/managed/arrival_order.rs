//! An index of each key's messages in order of arrival, regardless of priority and state (ADR 0016).

use std::collections::BTreeSet;

use trellis_types::{JobId, Timestamp, TubeName};

use super::{
    super::{Machine, jobs::PackedState},
    MessageCursor, MessageViewPage,
};
use crate::{
    JobState, TubeId,
    managed::{MessageGroupId, MessageView, Phase},
};

/// The message group, the message's order number, and its ID.
type ArrivalKey = (MessageGroupId, u64, JobId);

/// A queue's keyed messages in order of arrival. The ready ones have their own set, so that a key's first ready message
/// is found without a scan.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct ArrivalOrder {
    ready: BTreeSet<ArrivalKey>,
    not_ready: BTreeSet<ArrivalKey>,
}

impl ArrivalOrder {
    pub(in super::super) fn set_for_state(&mut self, state: JobState) -> &mut BTreeSet<ArrivalKey> {
        match state {
            JobState::Ready => &mut self.ready,
            _ => &mut self.not_ready,
        }
    }

    pub(super) fn first_ready(&self, message_group: MessageGroupId) -> Option<JobId> {
        let (found, _, job) = self.ready.range((message_group, 0, JobId(0))..).next()?;
        (*found == message_group).then_some(*job)
    }

    pub(super) fn not_ready(
        &self,
        message_group: MessageGroupId,
    ) -> impl Iterator<Item = JobId> + '_ {
        let positions = self.not_ready.range((message_group, 0, JobId(0))..);
        positions.map_while(move |(found, _, job)| (*found == message_group).then_some(*job))
    }

    /// Merges both sets in order, beginning at `start`. Leaves out the ready messages unless `with_ready` is set.
    fn starting_at(
        &self,
        start: ArrivalKey,
        with_ready: bool,
    ) -> impl Iterator<Item = &ArrivalKey> {
        let mut ready = self
            .ready
            .range(start..)
            .take_while(move |_| with_ready)
            .peekable();
        let mut not_ready = self.not_ready.range(start..).peekable();
        std::iter::from_fn(move || {
            let next = ready.next_if(|ready| not_ready.peek().is_none_or(|other| ready < other));
            next.or_else(|| not_ready.next())
        })
    }
}

impl Machine {
    /// Returns whether the queue delivers each key's messages in order of arrival, which requires ordered keys and
    /// feature level 3.
    pub(super) fn is_fifo(&self, tube: TubeId) -> bool {
        self.at_level_3()
            && self
                .managed(tube)
                .is_some_and(|managed| managed.config.policy.per_key.ordered)
    }

    /// Finds the latest message that has the same key as `id` and is not ready. If it is delayed and has never been
    /// delivered, returns when it becomes due.
    pub(super) fn last_delay_in_message_group(&self, id: JobId) -> Option<Timestamp> {
        let message_group = self.message_group_of(id).filter(|_| self.at_level_3())?;
        let not_ready = &self
            .managed(self.message_groups.get(&message_group)?.tube)?
            .arrival_order
            .not_ready;
        let (_, _, last) = not_ready
            .range((message_group, 0, JobId(0))..=(message_group, u64::MAX, JobId(u64::MAX)))
            .next_back()?;
        match self.jobs.get(*last).map(|job| (job.state, job.reserves))? {
            (PackedState::Delayed(until), 0) => Some(until),
            _ => None,
        }
    }

    /// Returns the next ready message of the key of `previous`, for a pull that takes consecutive messages. The key has
    /// no head at this point, because `previous` is in flight.
    pub(super) fn next_consecutive(&self, tube: TubeId, previous: JobId) -> Option<JobId> {
        let managed = self.managed(tube).filter(|_| self.is_fifo(tube))?;
        if managed.is_delivery_blocked(self.tubes.get(tube)?.reserved) {
            return None;
        }
        let message_group = self.message_group_of(previous)?;
        managed.arrival_order.first_ready(message_group)
    }

    /// Lists a queue's keyed messages, key by key in order of arrival, optionally only those in `phase`. The limits
    /// work as in [`Self::messages`].
    pub fn keyed_messages(
        &self,
        name: &TubeName,
        phase: Option<Phase>,
        cursor: Option<MessageCursor>,
        limit: usize,
        examine_max: usize,
        filter: impl Fn(&MessageView) -> bool,
    ) -> Option<MessageViewPage> {
        let managed = self.managed(self.queue_named(name)?)?;
        let from = cursor.unwrap_or_default();
        let start = (
            MessageGroupId(from.message_group),
            from.secondary,
            JobId(from.job),
        );
        let entries = managed
            .arrival_order
            .starting_at(start, phase.is_none_or(|phase| phase == Phase::Ready))
            .map(|(message_group, order, job)| {
                let cursor = MessageCursor {
                    message_group: message_group.0,
                    primary: 0,
                    secondary: *order,
                    job: job.0,
                };
                (cursor, Some(*job))
            });
        Some(self.collect_page(entries, limit, examine_max, |view| {
            phase.is_none_or(|phase| phase == view.phase) && filter(view)
        }))
    }
}
