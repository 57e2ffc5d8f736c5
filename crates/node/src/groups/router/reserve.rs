//! A reserve that spans several groups.
//!
//! The router polls all of them and takes a job from the one with the best offer, or waits for a notification
//! if none has a job. It takes from one group at a time, so one reserve never yields two jobs. If another
//! client takes the job first, the router polls again.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use trellis_types::{
    GroupId, Seconds,
    seeded::{Bug, planted},
};
use trellis_wire::beanstalk::Request;

use super::{Expect, Router, State, events::RETRY_DELAY};
use crate::{
    Answer, Call,
    groups::{JobAvailability, LegRequest},
};

/// A group that has not responded within this time no longer delays the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a waiting reserve polls all groups without a notification, in case one was
/// unreachable.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct MultiGroupReserve {
    /// The number of the latest round of polls. Results of earlier rounds are ignored.
    number: u64,
    /// The deadline of the reserve, if it has one.
    until: Option<Instant>,
    parts: BTreeMap<GroupId, Option<JobAvailability>>,
    /// The groups that are not responding, and since when. They do not delay the others.
    absent: BTreeMap<GroupId, Instant>,
    /// When the current round of polls started.
    polled_at: Instant,
    /// When to poll again if no notification arrives.
    next_poll: Instant,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Polling,
    /// A reserve has been sent to one group, and its answer is pending.
    Taking,
    Waiting,
}

impl MultiGroupReserve {
    pub(super) fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    pub(super) fn next_wakeup(&self, now: Instant, group_timeout: Duration) -> Option<Instant> {
        match self.phase {
            Phase::Taking => None,
            Phase::Waiting => Some(
                self.until
                    .map_or(self.next_poll, |until| until.min(self.next_poll)),
            ),
            Phase::Polling if now < self.polled_at + POLL_TIMEOUT => {
                Some(self.polled_at + POLL_TIMEOUT)
            }
            Phase::Polling => self.give_up_at(group_timeout),
        }
    }

    fn missing(&self) -> impl Iterator<Item = GroupId> + '_ {
        let parts = self.parts.iter();
        parts.filter_map(|(group, part)| part.is_none().then_some(*group))
    }

    /// Returns when every group that has not responded will have exceeded the group timeout.
    fn give_up_at(&self, group_timeout: Duration) -> Option<Instant> {
        let since = |group| self.absent.get(&group).copied().unwrap_or(self.polled_at);
        self.missing()
            .map(|group| since(group) + group_timeout)
            .max()
    }
}

impl Router {
    /// Starts the first call in the pipeline as a reserve across several groups.
    pub(super) fn start_reserve(&mut self, index: usize, now: Instant) {
        let slot = &mut self.slots[index];
        let since = *slot.since.get_or_insert(now);
        let until = match &slot.call {
            Call::Request(Request::ReserveWithTimeout(timeout)) => {
                Some(since + Duration::from_secs(timeout.0.into()))
            }
            _ => None,
        };
        slot.state = State::Reserving(MultiGroupReserve {
            number: 0,
            until,
            parts: BTreeMap::new(),
            absent: self
                .unresponsive
                .keys()
                .map(|group| (*group, now))
                .collect(),
            polled_at: now,
            next_poll: now,
            phase: Phase::Polling,
        });
        self.poll_all(now);
    }

    /// Polls all groups concurrently. Unresponsive groups are polled at most once per [`POLL_TIMEOUT`].
    fn poll_all(&mut self, now: Instant) {
        self.last_poll += 1;
        let number = self.last_poll;
        let groups = self.reserve_groups();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        reserve.number = number;
        reserve.polled_at = now;
        reserve.phase = Phase::Polling;
        reserve.parts = groups.iter().map(|group| (*group, None)).collect();
        for group in groups {
            match self.unresponsive.get_mut(&group) {
                Some(sent_at) if now - *sent_at < POLL_TIMEOUT => continue,
                Some(sent_at) => *sent_at = now,
                None => {}
            }
            self.poll_group(group, number, false);
        }
    }

    fn poll_group(&mut self, group: GroupId, number: u64, waits: bool) {
        let tubes = self.watched_in(group);
        self.send_control(
            group,
            LegRequest::Poll {
                number,
                tubes,
                waits,
            },
        );
    }

    fn reserve_mut(&mut self) -> Option<&mut MultiGroupReserve> {
        match &mut self.slots.front_mut()?.state {
            State::Reserving(reserve) => Some(reserve),
            _ => None,
        }
    }

    /// Ends the reserve without a job, unless a group is already executing it.
    pub(super) fn cancel_reserve(&mut self) {
        if self
            .reserve_mut()
            .is_some_and(|reserve| reserve.phase != Phase::Taking)
        {
            self.finish_reserve(Answer::TimedOut);
        }
    }

    /// Polls again after the routing table has changed.
    pub(super) fn restart_poll(&mut self, now: Instant) {
        if self
            .reserve_mut()
            .is_some_and(|reserve| reserve.phase != Phase::Taking)
        {
            self.poll_all(now);
        }
    }

    /// Handles the loss of a leg that was being polled.
    pub(super) fn on_polled_leg_lost(&mut self, group: GroupId, now: Instant) {
        if let Some(reserve) = self.reserve_mut()
            && let Some(part) = reserve.parts.get_mut(&group)
        {
            // The group can no longer be assumed to be empty. The next poll will show its state.
            *part = None;
            reserve.absent.entry(group).or_insert(now);
            reserve.next_poll = reserve.next_poll.min(now + POLL_TIMEOUT);
            self.advance_reserve(now);
        }
    }

    /// Handles a group's response to a poll.
    pub(super) fn on_poll_result(
        &mut self,
        group: GroupId,
        number: u64,
        availability: Option<JobAvailability>,
        now: Instant,
    ) {
        let is_back = availability.is_some() && self.unresponsive.remove(&group).is_some();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        if reserve.number != number {
            if is_back && reserve.phase == Phase::Polling {
                self.poll_all(now);
            }
            return;
        }
        let Some(availability) = availability else {
            reserve.absent.entry(group).or_insert(now);
            self.unresponsive.entry(group).or_insert(now);
            self.advance_reserve(now);
            return;
        };
        let phase = reserve.phase;
        reserve.parts.insert(group, Some(availability));
        reserve.absent.remove(&group);
        if !availability.holds {
            self.clear_reservations(group);
        }
        match phase {
            Phase::Polling => self.advance_reserve(now),
            Phase::Waiting if availability.ready.is_some() => self.take(group, now),
            // A ready job in another group takes precedence over `DEADLINE_SOON`.
            Phase::Waiting => self.poll_all(now),
            Phase::Taking => {}
        }
    }

    /// Decides the next step of the reserve, if enough groups have responded.
    pub(super) fn advance_reserve(&mut self, now: Instant) {
        let (group_timeout, has_hung_up, version) =
            (self.group_timeout, self.has_hung_up, self.table.version);
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let is_expired = has_hung_up || reserve.until.is_some_and(|until| until <= now);
        match reserve.phase {
            Phase::Taking => return,
            Phase::Waiting => {
                if is_expired || reserve.next_poll <= now {
                    self.poll_all(now);
                }
                return;
            }
            Phase::Polling => {}
        }
        let missing: Vec<_> = reserve.missing().collect();
        if reserve.polled_at + POLL_TIMEOUT <= now {
            for group in &missing {
                reserve.absent.entry(*group).or_insert(reserve.polled_at);
            }
            for group in &missing {
                self.unresponsive.entry(*group).or_insert(now);
            }
        } else if missing
            .iter()
            .any(|group| !reserve.absent.contains_key(group))
        {
            return;
        }
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let seen = || {
            reserve
                .parts
                .iter()
                .filter_map(|(group, part)| Some((*group, (*part)?)))
        };
        let ready = seen().filter_map(|(group, availability)| Some((availability.ready?, group)));
        let best = ready.min_by_key(|((priority, age), _)| (*priority, Reverse(*age)));
        if let Some((_, group)) = best {
            self.take(group, now);
        } else if seen().any(|(_, availability)| availability.soon) {
            self.finish_reserve(Answer::DeadlineSoon);
        } else if !is_expired {
            self.wait(now);
        } else if seen().any(|(_, availability)| availability.version > version) {
            // A tube may have moved from a group that reported no job to one that was not polled.
            if reserve
                .until
                .is_some_and(|until| until + group_timeout <= now)
            {
                self.finish_reserve(Answer::InternalError);
            } else if let Some(slot) = self.slots.front_mut() {
                slot.state = State::Queued(Some(now + RETRY_DELAY));
            }
        } else if missing.is_empty() {
            self.finish_reserve(Answer::TimedOut);
        } else if reserve
            .give_up_at(group_timeout)
            .is_some_and(|at| at <= now)
        {
            // An unreachable group may have a job, so `TIMED_OUT` could be wrong.
            self.finish_reserve(Answer::InternalError);
        }
    }

    /// Asks every group for a notification, because no job is ready.
    fn wait(&mut self, now: Instant) {
        self.last_poll += 1;
        let number = self.last_poll;
        let groups = self.reserve_groups();
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        if groups.len() < 2 {
            // The reservations in other groups have ended, so the client can join the wait queue of the
            // remaining group.
            if let Some(slot) = self.slots.front_mut() {
                slot.state = State::Queued(None);
            }
            return;
        }
        reserve.number = number;
        reserve.polled_at = now;
        reserve.next_poll = now
            + match reserve.absent.is_empty() {
                true => POLL_INTERVAL,
                false => POLL_TIMEOUT,
            };
        reserve.phase = Phase::Waiting;
        for group in groups {
            self.poll_group(group, number, true);
        }
    }

    fn take(&mut self, group: GroupId, now: Instant) {
        let Some(reserve) = self.reserve_mut() else {
            return;
        };
        let waited = std::mem::replace(&mut reserve.phase, Phase::Taking) == Phase::Waiting;
        if waited {
            let groups: Vec<_> = reserve.parts.keys().copied().collect();
            for group in groups {
                self.send_control(group, LegRequest::CancelPoll);
            }
        }
        let all = planted(Bug::TakesEverywhere).then(|| self.reserve_groups());
        for group in all.unwrap_or_else(|| BTreeSet::from([group])) {
            let call = Call::Request(Request::ReserveWithTimeout(Seconds(0)));
            let call = self.routed(&call, self.watched_in(group));
            self.send(group, call, Expect::Take);
        }
        self.slots[0].sent_at = Some(now);
    }

    /// Handles the result of an attempt to take a job.
    pub(super) fn on_take_result(&mut self, group: GroupId, answer: Answer, now: Instant) {
        if self.reserve_mut().is_none() {
            return;
        }
        match answer {
            Answer::Reserved { .. } => self.complete(0, group, answer, now),
            // Another client took the job first.
            _ => self.poll_all(now),
        }
    }

    fn finish_reserve(&mut self, answer: Answer) {
        self.track_reservations(0, &answer);
        if let Some(slot) = self.slots.front_mut() {
            slot.state = State::Answered(answer);
        }
    }
}
