//! What a connection does with its calls when their turn comes.

use std::time::Instant;

use trellis_queue::{
    Command, Item, Protocol, WorkerInfo,
    managed::{Pull, Refusal, Told},
};
use trellis_types::{
    Seconds, TubeName, limits,
    seeded::{Bug, planted},
};
use trellis_wire::beanstalk::Request;

use super::{Connection, Course, Kind, Pump, State, Undo, commands::Work, shedding::takes_jobs};
use crate::{
    Answer, Call, CloseReason, Counters, Refer,
    call::Noted,
    origin::{
        Outbound, Read, Ticket,
        batches::{OWN_BYTES, Rider, own_item},
        tubes::Way,
    },
};

impl Connection {
    /// Submits what may be submitted, and answers what needs no leader.
    pub(crate) fn pump(&mut self, pump: &mut Pump<'_>) -> Course {
        self.flush();
        while self.held > 0 && !self.is_reading() {
            let place = self.slots.len() - self.held;
            if place == 0 && matches!(self.slots[0].call, Call::Request(Request::Quit)) {
                return Course::Ends(CloseReason::Quit);
            }
            if !self.advance(place, pump) {
                break;
            }
            let slot = &mut self.slots[place];
            slot.since.get_or_insert(pump.now);
            self.held -= 1;
            self.held_bytes -= slot.call.bytes();
            if !slot.counted {
                slot.counted = true;
                let noted = self.slots[place].call.noted();
                self.note(noted, pump.counters);
            }
            if place == 0 {
                self.flush();
            }
        }
        if self.over && self.slots.is_empty() {
            return Course::Ends(CloseReason::HalfClosed);
        }
        Course::GoesOn
    }

    /// The first held call gets a new state, or nothing happens because it has to wait.
    fn advance(&mut self, place: usize, pump: &mut Pump<'_>) -> bool {
        let slot = &self.slots[place];
        let overdue = match (slot.since, pump.overdue) {
            (Some(since), Some(limit)) => since <= limit,
            _ => false,
        };
        let bytes = slot.call.bytes() + self.watch_bytes(&slot.call);
        // Behind a reserve that may be parked only its own batch is open.
        if self
            .guard
            .is_some_and(|guard| guard != pump.outbound.batches.number_for(bytes))
        {
            return false;
        }
        // The kick itself is not under way while it is held for its next portion.
        let kicking = self.slots[place].kicking;
        if self.kicks || (kicking.rests(pump.now) && !self.left) {
            return false;
        }
        let state = match self.work(place) {
            Work::Quit => return false,
            Work::Answer(answer) => State::Answered(answer),
            Work::Use(tube) => self.use_tube(place, tube, overdue, pump),
            Work::Watch(tube) => self.watch(place, tube, overdue, pump),
            Work::Ignore(tube) => self.ignore(place, tube, pump),
            Work::Refer(refer) => self.refer_to(place, &refer, overdue, pump),
            Work::Read(_) if place > 0 => return false,
            Work::Read(read) => self.read(read, pump),
            Work::Log(Command::Put { .. } | Command::Send(_))
                if pump.draining && self.kind != Kind::Remote =>
            {
                State::Answered(Answer::Draining)
            }
            Work::Log(Command::Put { .. }) if pump.puts_refused => {
                State::Answered(Answer::OutOfMemory)
            }
            Work::Log(Command::Put { .. }) if overdue => State::Answered(Answer::Draining),
            // What it has done so far is done.
            Work::Log(Command::KickPortion { .. })
                if (overdue || self.left) && kicking.kicked > 0 =>
            {
                State::Answered(Answer::Kicked(kicking.kicked))
            }
            Work::Log(Command::Send(_)) if pump.puts_refused => {
                let refused = Told::Refused(Refusal::StorageLow);
                State::Answered(Answer::Told(Box::new(refused)))
            }
            Work::Log(_) if overdue => State::Answered(Answer::InternalError),
            Work::Log(command) if self.quiet_since.is_some() && takes_jobs(&command) => {
                State::Answered(Answer::TimedOut)
            }
            Work::Log(command)
                if let Some(holder) = self.slots[place].holder
                    && let Some(job) = command.claimed_job() =>
            {
                if place > 0 {
                    return false;
                }
                self.read(Read::Holder(job, holder), pump)
            }
            Work::Log(Command::Pull(pull)) if place == 0 && is_look(&pull) => {
                self.read(Read::Poll(vec![pull.tube]), pump)
            }
            Work::Log(Command::Reserve {
                tubes,
                timeout: Some(Seconds(0)),
            }) if place == 0 => self.read(Read::Poll(tubes), pump),
            Work::Log(command) => {
                let parks = may_park(&command);
                if parks {
                    if self.reserves >= self.portion {
                        return false;
                    }
                    self.reserves += 1;
                    self.slots[place].parks = true;
                }
                self.kicks = matches!(command, Command::KickPortion { .. });
                let is_claim = self.needs_claim(&command, pump.outbound);
                self.slots[place].is_claim = is_claim;
                self.claims += usize::from(is_claim);
                self.known |= match &command {
                    Command::Reserve { .. } | Command::ReserveJob { .. } => true,
                    Command::Touch { .. } => is_claim,
                    Command::Pull(pull) => parks || !pull.lease,
                    _ => false,
                };
                let early =
                    planted(Bug::DeleteBeforeCommit) && matches!(command, Command::Delete { .. });
                let batch = self.submit(place, command, bytes, pump.now, pump.outbound);
                if parks || is_claim {
                    self.guard.get_or_insert(batch);
                }
                match early {
                    true => State::Answered(Answer::Deleted),
                    false => State::Submitted { batch },
                }
            }
        };
        self.slots[place].state = state;
        true
    }

    fn read(&self, read: Read, pump: &mut Pump<'_>) -> State {
        pump.tickets.push(Ticket {
            connection: self.id,
            slot: self.first,
            read,
            since: self.slots[0].since.unwrap_or(pump.now),
        });
        State::Reading
    }

    fn submit(
        &mut self,
        place: usize,
        command: Command,
        bytes: usize,
        now: Instant,
        outbound: &mut Outbound,
    ) -> u64 {
        let is_claim = self.slots[place].is_claim;
        match command {
            Command::Reserve { .. } | Command::ReserveJob { .. } => self.identify(outbound),
            Command::Touch { .. } if is_claim => self.identify(outbound),
            _ => {}
        }
        let command = match is_claim {
            true => Command::Claim(Box::new(command)),
            false => command,
        };
        let since = *self.slots[place].since.get_or_insert(now);
        let item = Item {
            connection: self.id,
            command,
        };
        let rider = Rider::Call {
            connection: self.id,
            slot: self.first + place as u64,
        };
        outbound.push(&item, rider, Some(since), bytes)
    }

    /// Names this worker before its first reserve.
    fn identify(&mut self, outbound: &mut Outbound) {
        // Behind a reserve that may park, another item could push the next one out of the guarded batch.
        if self.identified || !outbound.identifies_workers || self.guard.is_some() {
            return;
        }
        self.identified = true;
        let address = self.line.address().map(|address| address.to_string());
        let worker = WorkerInfo::at(Protocol::Beanstalk, address.unwrap_or_default());
        let rider = Rider::Identify(self.id, worker);
        outbound.push(&own_item(&rider), rider, None, OWN_BYTES);
    }

    /// The poll of a barrier goes through the log after all: something is ready.
    pub(crate) fn submit_poll(&mut self, place: usize, now: Instant, outbound: &mut Outbound) {
        let call = self.slots[place].call.clone();
        let bytes = call.bytes() + self.watch_bytes(&call);
        let command = match &call {
            Call::Ask(command) => (**command).clone(),
            call => Command::Reserve {
                tubes: match call {
                    Call::Routed(routed) => routed.watched.clone(),
                    _ => self.watched.clone(),
                },
                timeout: Some(Seconds(0)),
            },
        };
        self.known |= !matches!(&command, Command::Pull(pull) if pull.lease);
        let batch = self.submit(place, command, bytes, now, outbound);
        self.slots[place].state = State::Submitted { batch };
    }

    fn use_tube(
        &mut self,
        place: usize,
        tube: TubeName,
        overdue: bool,
        pump: &mut Pump<'_>,
    ) -> State {
        if overdue && !pump.outbound.tubes.is_sure(&tube) {
            return State::Answered(Answer::InternalError);
        }
        let before = std::mem::replace(&mut self.used, tube.clone());
        pump.outbound.tubes.add(&tube, Way::Uses);
        let state = self.refer(place, &tube, Answer::Using(tube.clone()), pump);
        pump.outbound.lose(&before, Way::Uses);
        self.slots[place].undo = Some(Undo::Use { before });
        state
    }

    fn watch(&mut self, place: usize, tube: TubeName, overdue: bool, pump: &mut Pump<'_>) -> State {
        if overdue && !pump.outbound.tubes.is_sure(&tube) {
            return State::Answered(Answer::InternalError);
        }
        let added = !self.watched.contains(&tube);
        if added && self.watched.len() >= limits::WATCH_NAMES_MAX_DEFAULT {
            // Each reserve carries the whole list: what no reserve could use is refused here.
            return State::Answered(Answer::OutOfMemory);
        }
        if added {
            self.watched.push(tube.clone());
            pump.outbound.tubes.add(&tube, Way::Watches);
        }
        let answer = self.watched.len();
        let state = self.refer(place, &tube, Answer::Watching(answer), pump);
        self.slots[place].undo = Some(Undo::Watch { answer, added });
        state
    }

    /// An interest of a client that keeps its tubes itself.
    fn refer_to(
        &mut self,
        place: usize,
        refer: &Refer,
        overdue: bool,
        pump: &mut Pump<'_>,
    ) -> State {
        let (tube, way) = (&refer.tube, Way::of(refer));
        let answer = Answer::Using(tube.clone());
        if !refer.begins {
            if self.lose_interest(tube, way, pump.outbound) {
                self.slots[place].undo = Some(Undo::Refer);
            }
            return State::Answered(answer);
        }
        if overdue && !pump.outbound.tubes.is_sure(tube) {
            return State::Answered(Answer::InternalError);
        }
        self.refers.push((tube.clone(), way));
        pump.outbound.tubes.add(tube, way);
        let state = self.refer(place, tube, answer, pump);
        self.slots[place].undo = Some(Undo::Refer);
        state
    }

    /// Answered at once if the machine has the reference for sure; else it is set (again).
    fn refer(
        &mut self,
        place: usize,
        tube: &TubeName,
        answer: Answer,
        pump: &mut Pump<'_>,
    ) -> State {
        if pump.outbound.tubes.is_sure(tube) {
            return State::Answered(answer);
        }
        let since = *self.slots[place].since.get_or_insert(pump.now);
        let waiter = (self.id, self.first + place as u64);
        let batch = pump
            .outbound
            .tell(tube.clone(), true, Some(waiter), Some(since));
        State::Submitted { batch }
    }

    fn ignore(&mut self, place: usize, tube: TubeName, pump: &mut Pump<'_>) -> State {
        if self.watched.len() == 1 && self.watched[0] == tube {
            return State::Answered(Answer::NotIgnored);
        }
        if let Some(index) = self.watched.iter().position(|name| *name == tube) {
            self.watched.swap_remove(index);
            pump.outbound.lose(&tube, Way::Watches);
            self.slots[place].undo = Some(Undo::Ignore { index, tube });
        }
        State::Answered(Answer::Watching(self.watched.len()))
    }

    /// Counts what a call whose turn has come counts for.
    pub(crate) fn note(&mut self, noted: Noted, counters: &mut Counters) {
        if let Some(counted) = noted.counted {
            counters.count(counted);
        }
        if noted.puts && !std::mem::replace(&mut self.producer, true) {
            counters.producers += 1;
        }
        if noted.reserves {
            self.becomes_worker(counters);
        }
    }

    /// Bytes of the names that a call's command carries, roughly.
    pub(super) fn watch_bytes(&self, call: &Call) -> usize {
        let request = match call {
            Call::Request(request) => request,
            Call::Routed(routed) => {
                let names = routed.watched.iter().chain([&routed.used]);
                return names.map(|name| name.as_str().len() + 2).sum();
            }
            _ => return 0,
        };
        match request {
            Request::Reserve | Request::ReserveWithTimeout(_) => self
                .watched
                .iter()
                .map(|name| name.as_str().len() + 2)
                .sum(),
            Request::Put { .. } | Request::Kick { .. } => self.used.as_str().len(),
            Request::PauseTube { tube, .. } => tube.as_str().len(),
            _ => 0,
        }
    }
}

fn may_park(command: &Command) -> bool {
    match command {
        Command::Reserve { timeout, .. } => *timeout != Some(Seconds(0)),
        Command::Pull(pull) => pull.wait != Some(Seconds(0)),
        _ => false,
    }
}

/// Whether a pull has nothing to remember if it finds nothing: then it needs no entry.
fn is_look(pull: &Pull) -> bool {
    pull.wait == Some(Seconds(0)) && pull.request.is_none()
}
