//! Chooses the group for a client's next command and dispatches the command.

use std::time::{Duration, Instant};

use trellis_types::{Seconds, TubeName, limits};
use trellis_wire::beanstalk::Request;

use super::{Action, Expect, Plan, REFERENCE_TIMEOUT, Router, Slot, State, gather::PartialAnswers};
use crate::{Answer, Call, Refer, Routed};

/// How long `quit` waits for the groups to release the client's jobs.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Starts the call at `index`. Returns false if the pipeline has to wait.
    pub(super) fn advance(&mut self, index: usize, now: Instant) -> bool {
        let slot = &self.slots[index];
        if self.leaving.is_some()
            || self.quitting.is_some()
            || matches!(slot.state, State::Queued(Some(from)) if from > now)
        {
            return false;
        }
        let waited = slot.since.map_or(Duration::ZERO, |since| now - since);
        let plan = self.plan(index, now);
        let may_start = match &plan {
            Plan::One(group, _) => {
                !self.is_blocked(index) && (self.in_flight == 0 || self.active_group == *group)
            }
            Plan::Answer(_) => !self.is_blocked(index),
            _ => index == 0,
        };
        if !may_start {
            return false;
        }
        let slot = &mut self.slots[index];
        if slot.since.is_none() {
            slot.since = Some(now);
            self.actions.push(Action::Note(slot.call.noted()));
        }
        let number = self.first + index as u64;
        let state = match plan {
            Plan::Answer(answer) => State::Answered(answer),
            Plan::One(group, call) => {
                if waited >= self.group_timeout
                    && !may_keep_waiting(&self.slots[index].call, waited)
                {
                    State::Answered(timeout_answer(&call))
                } else {
                    self.send(group, call, Expect::Answer(number));
                    self.slots[index].sent_at = Some(now);
                    (self.in_flight, self.active_group) = (self.in_flight + 1, group);
                    State::Sent(group)
                }
            }
            Plan::AddReference(refer) => {
                let group = self.table.owner(&refer.tube);
                if waited >= REFERENCE_TIMEOUT && group != self.home {
                    self.reopen.entry(group).or_insert(now + REFERENCE_TIMEOUT);
                    self.on_reference_added(index, number, Answer::Using(refer.tube))
                } else if waited >= self.group_timeout {
                    State::Answered(Answer::InternalError)
                } else {
                    self.send(
                        group,
                        Call::Refer(Box::new(refer)),
                        Expect::AddReference(number),
                    );
                    (self.in_flight, self.active_group) = (self.in_flight + 1, group);
                    State::Sent(group)
                }
            }
            Plan::Ignore(tube) => {
                let known = self.watched.iter().position(|name| *name == tube);
                let tube = known.map(|at| self.watched.swap_remove(at));
                let answer = Answer::Watching(self.watched.len());
                match tube {
                    Some(tube) => self.drop_reference(tube, true, number, answer),
                    None => State::Answered(answer),
                }
            }
            Plan::Gather => {
                let groups: Vec<_> = self.live_groups().collect();
                for group in &groups {
                    let call = self.routed(&self.slots[index].call, Vec::new());
                    self.send(*group, call, Expect::Part(number));
                }
                State::Gathering(PartialAnswers::new(
                    &self.slots[index].call,
                    groups,
                    now,
                    self.group_timeout,
                ))
            }
            Plan::MultiGroupReserve => {
                self.start_reserve(index, now);
                return true;
            }
            Plan::Quit => {
                self.quitting = Some(now + QUIT_TIMEOUT);
                let legs: Vec<_> = self.legs.keys().copied().collect();
                for group in legs {
                    self.send(group, Call::Request(Request::Quit), Expect::Nothing);
                }
                return false;
            }
        };
        self.slots[index].state = state;
        true
    }

    /// Whether an unfinished earlier call could affect the call at `index`.
    pub(super) fn is_blocked(&self, index: usize) -> bool {
        let first = self.slots.front().filter(|_| index > 0);
        first.is_some_and(|slot| match &slot.state {
            State::Gathering(_)
            | State::Reserving(_)
            | State::Confirming(_)
            | State::DroppingReference(_) => true,
            State::Sent(_) => matches!(
                &slot.call,
                Call::Request(Request::Use(_) | Request::Watch(_))
            ),
            State::Queued(_) | State::Answered(_) => false,
        })
    }

    pub(super) fn plan(&self, index: usize, now: Instant) -> Plan {
        let slot = &self.slots[index];
        let call = &slot.call;
        let request = match call {
            Call::Request(request) => request,
            Call::Refused { refusal, .. } => return Plan::Answer(Answer::Refused(*refusal)),
            Call::Ask(_) | Call::Routed(_) | Call::Refer(_) => {
                return Plan::One(self.home, call.clone());
            }
        };
        let one = |group| Plan::One(group, self.routed(call, Vec::new()));
        let add_reference = |tube: &TubeName, watches| {
            Plan::AddReference(Refer {
                tube: tube.clone(),
                watches,
                begins: true,
            })
        };
        // There is no wildcard arm, so that the compiler demands a route for every new command.
        match request {
            Request::Quit => Plan::Quit,
            Request::Use(tube) if *tube == self.used => Plan::Answer(Answer::Using(tube.clone())),
            Request::Use(tube) => add_reference(tube, false),
            Request::Watch(tube) if self.watched.contains(tube) => {
                Plan::Answer(Answer::Watching(self.watched.len()))
            }
            Request::Watch(_) if self.watched.len() >= limits::WATCH_NAMES_MAX_DEFAULT => {
                Plan::Answer(Answer::OutOfMemory)
            }
            Request::Watch(tube) => add_reference(tube, true),
            Request::Ignore(tube) if self.watched == [tube.clone()] => {
                Plan::Answer(Answer::NotIgnored)
            }
            Request::Ignore(tube) => Plan::Ignore(tube.clone()),
            Request::ListTubeUsed => Plan::Answer(Answer::Using(self.used.clone())),
            Request::ListTubesWatched => Plan::Answer(Answer::Tubes(self.watched.clone())),

            Request::Put { .. } if self.draining => Plan::Answer(Answer::Draining),
            Request::Put { .. }
            | Request::PeekReady
            | Request::PeekDelayed
            | Request::PeekBuried
            | Request::Kick { .. } => one(self.table.owner(&self.used)),
            Request::StatsTube(tube) | Request::PauseTube { tube, .. } => {
                one(self.table.owner(tube))
            }
            Request::Delete(job)
            | Request::Release { job, .. }
            | Request::Bury { job, .. }
            | Request::Touch(job)
            | Request::ReserveJob(job)
            | Request::KickJob(job)
            | Request::Peek(job)
            | Request::StatsJob(job) => one(self.group_of(*job)),
            Request::Stats | Request::ListTubes => Plan::Gather,

            Request::Reserve | Request::ReserveWithTimeout(_) if self.quiet_since.is_some() => {
                Plan::Answer(Answer::TimedOut)
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                let groups = self.reserve_groups();
                let mut groups = groups.iter();
                match (groups.next(), groups.next()) {
                    (Some(only), None) => {
                        let call = with_remaining_timeout(slot, now);
                        Plan::One(*only, self.routed(&call, self.watched.clone()))
                    }
                    _ => Plan::MultiGroupReserve,
                }
            }
        }
    }

    /// Adds the used and watched tubes to a call, as a leg requires.
    pub(super) fn routed(&self, call: &Call, watched: Vec<TubeName>) -> Call {
        match call {
            Call::Request(request) => Call::Routed(Box::new(Routed {
                request: request.clone(),
                used: self.used.clone(),
                watched,
            })),
            other => other.clone(),
        }
    }
}

/// Returns the slot's call, with the timeout of a reserve reduced by the time already spent.
fn with_remaining_timeout(slot: &Slot, now: Instant) -> Call {
    match (&slot.call, slot.since) {
        (Call::Request(Request::ReserveWithTimeout(all)), Some(since)) => {
            let waited = (now - since).as_secs();
            let left = u64::from(all.0).saturating_sub(waited);
            let left = Seconds(u32::try_from(left).unwrap_or(u32::MAX));
            Call::Request(Request::ReserveWithTimeout(left))
        }
        (call, _) => call.clone(),
    }
}

/// Whether a call may outlast the group timeout, because its client has asked to wait anyway.
fn may_keep_waiting(call: &Call, waited: Duration) -> bool {
    match call.request() {
        Some(Request::Reserve) => true,
        Some(Request::ReserveWithTimeout(all)) => waited < Duration::from_secs(all.0.into()),
        _ => false,
    }
}

pub(super) fn is_reserve(call: &Call) -> bool {
    matches!(
        call.request(),
        Some(Request::Reserve | Request::ReserveWithTimeout(_))
    )
}

/// Returns the answer to a command that no group accepted in time.
fn timeout_answer(call: &Call) -> Answer {
    match call.request() {
        Some(Request::Put { .. }) => Answer::Draining,
        _ => Answer::InternalError,
    }
}

/// Whether a command can be retried even if it may have been executed: it is read-only, or its effect ends
/// with the session.
pub(super) fn is_retryable(call: &Call) -> bool {
    matches!(
        call.request(),
        Some(
            Request::Reserve
                | Request::ReserveWithTimeout(_)
                | Request::Peek(_)
                | Request::PeekReady
                | Request::PeekDelayed
                | Request::PeekBuried
                | Request::StatsJob(_)
                | Request::StatsTube(_)
                | Request::Stats
                | Request::ListTubes
        )
    )
}

/// Whether the answer may report a tube as empty, which is only reliable if it comes from the tube's owner.
pub(super) fn reports_empty_tube(call: &Call, answer: &Answer) -> bool {
    let about_tube = matches!(
        call.request(),
        Some(
            Request::PeekReady
                | Request::PeekDelayed
                | Request::PeekBuried
                | Request::StatsTube(_)
                | Request::PauseTube { .. }
                | Request::Kick { .. }
                | Request::Reserve
                | Request::ReserveWithTimeout(_)
        )
    );
    about_tube
        && matches!(
            answer,
            Answer::NotFound | Answer::TimedOut | Answer::Kicked(0) | Answer::TubeStats(_)
        )
}
