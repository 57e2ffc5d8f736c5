//! The messages of each key in order of arrival, whatever their priority and state (docs/adr/0016).

use std::collections::BTreeSet;

use trellis_types::{
    JobId, Timestamp, TubeName,
    seeded::{Bug, planted},
};

use super::{
    super::{Machine, jobs::PackedState},
    MessageCursor, MessageViewPage,
};
use crate::{
    JobState, TubeId,
    managed::{MessageGroupId, MessageView, Phase},
};

/// Lane, order number and message.
type ArrivalKey = (MessageGroupId, u64, JobId);

/// A queue's keyed messages. Ready ones are kept apart so that the first is found without a scan.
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
    /// Whether the messages of a key are delivered strictly in order of arrival.
    pub(super) fn is_fifo(&self, tube: TubeId) -> bool {
        self.at_level_3()
            && self
                .managed(tube)
                .is_some_and(|managed| managed.config.policy.per_key.ordered)
    }

    /// When the last message of this one's key becomes due, if that is delayed and was never delivered.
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

    /// The message that may be delivered together with `previous`, which has just started and so blocks its key.
    pub(super) fn next_consecutive(&self, tube: TubeId, previous: JobId) -> Option<JobId> {
        let managed = self.managed(tube).filter(|_| self.is_fifo(tube))?;
        if managed.is_delivery_blocked(self.tubes.get(tube)?.reserved) {
            return None;
        }
        let message_group = self.message_group_of(previous)?;
        if planted(Bug::RunSkipsMessage) {
            let mut ready = managed.arrival_order.ready.iter();
            return ready.rfind(|key| key.0 == message_group).map(|key| key.2);
        }
        managed.arrival_order.first_ready(message_group)
    }

    /// A queue's keyed messages in one phase or all, key by key in order of arrival. Bounds as in [`Self::messages`].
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
