//! The router of one client connection. It decides which group receives each command and in which order, and
//! combines the answers. It is a state machine without I/O, tasks or a clock.

mod confirm;
mod events;
mod gather;
mod legs;
mod plan;
mod reserve;
mod shedding;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use trellis_queue::RoutingTable;
use trellis_types::{GroupId, JobId, TubeName, limits};
use trellis_wire::beanstalk::Request;

use self::{
    confirm::Confirmation, gather::PartialAnswers, plan::is_reserve, reserve::MultiGroupReserve,
};
use crate::{
    Answer, Call, CloseReason, Refer, call::Noted, groups::LegRequest,
    spare_capacity::SpareCapacity as _,
};

/// How long a client waits for a group to register which of its tubes the client uses or watches.
const REFERENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// An effect for the router's caller to perform. Actions must be performed in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Open a leg to this group. Messages for the leg may follow before it is established.
    Open(GroupId),
    /// Send a command to a leg.
    Call(GroupId, Call),
    /// Send a control message to a leg.
    Control(GroupId, LegRequest),
    /// Count a command in the statistics.
    Note(Noted),
    /// Send an answer to the client.
    Answer(Answer),
    /// Close the client's connection and all its legs.
    Close(CloseReason),
}

pub(crate) struct Router {
    table: Arc<RoutingTable>,
    home: GroupId,
    /// How long a command may wait for a group.
    group_timeout: Duration,
    used: TubeName,
    pub(super) watched: Vec<TubeName>,
    slots: VecDeque<Slot>,
    /// The total size of the calls in `slots`.
    bytes: usize,
    /// The sequence number of the first slot.
    first: u64,
    /// The answers expected from each leg, in order.
    legs: BTreeMap<GroupId, VecDeque<Expect>>,
    /// The number of commands sent but not yet answered. All of them went to `active_group`.
    in_flight: usize,
    active_group: GroupId,
    /// The jobs that the client has reserved, according to the answers that it has received.
    held: BTreeSet<JobId>,
    /// The groups that did not answer their latest poll, with the time of that poll. A reserve does not wait
    /// for them if another group has a job.
    unresponsive: BTreeMap<GroupId, Instant>,
    /// When to reconnect to each group that owns a tube that the client uses or watches.
    reopen: BTreeMap<GroupId, Instant>,
    /// The node rejects puts.
    pub(crate) draining: bool,
    /// The client has closed its sending side.
    has_hung_up: bool,
    /// All input from the client has been read.
    input_ended: bool,
    quitting: Option<Instant>,
    /// The node is shutting down. Commands in flight are answered, but no new ones start.
    leaving: Option<CloseReason>,
    /// While the node drains: the time of the latest command or answer. No reserve is executed if this is set.
    quiet_since: Option<Instant>,
    /// While the node drains: the number and time of the latest poll for the client's reservations.
    reservations_poll: Option<(u64, Instant)>,
    closed: bool,
    last_poll: u64,
    actions: Vec<Action>,
}

/// A call whose answer has not been sent to the client yet.
struct Slot {
    call: Call,
    state: State,
    /// When processing of the call first started.
    since: Option<Instant>,
    /// When the call was last sent to a group.
    sent_at: Option<Instant>,
    /// The reserve was interrupted by a change of the routing table, and continues in another group.
    rerouted: bool,
}

enum State {
    /// The call waits for its turn, and at least until the given time.
    Queued(Option<Instant>),
    Sent(GroupId),
    Gathering(PartialAnswers),
    Reserving(MultiGroupReserve),
    /// A reserved job is withheld until its group confirms that the reservation is still valid.
    Confirming(Confirmation),
    /// The answer is withheld until the tube's group has dropped the client's reference to the tube.
    DroppingReference(Answer),
    Answered(Answer),
}

/// What an expected answer from a leg is for. The numbers identify slots.
#[derive(Clone, Copy, Debug)]
enum Expect {
    /// It answers the slot's call.
    Answer(u64),
    /// It acknowledges the tube reference of a `use` or `watch`.
    AddReference(u64),
    /// It acknowledges that a tube reference was dropped.
    DropReference(u64),
    /// It is the result of a multi-group reserve's attempt to take a job.
    Take,
    /// It is one group's part of a combined answer.
    Part(u64),
    /// It is discarded.
    Nothing,
}

/// How a call is executed.
enum Plan {
    Answer(Answer),
    One(GroupId, Call),
    AddReference(Refer),
    Ignore(TubeName),
    Gather,
    MultiGroupReserve,
    Quit,
}

impl Slot {
    /// Returns the time until which a `use`, `watch` or `ignore` waits for the tube's group to acknowledge
    /// it.
    fn reference_deadline(&self) -> Option<Instant> {
        let changes_reference = matches!(
            &self.call,
            Call::Request(Request::Use(_) | Request::Watch(_) | Request::Ignore(_))
        );
        let since = self.since.filter(|_| changes_reference);
        since.map(|since| since + REFERENCE_TIMEOUT)
    }
}

impl Router {
    pub(crate) fn new(home: GroupId, table: Arc<RoutingTable>, group_timeout: Duration) -> Self {
        let default = TubeName::default_tube();
        let owner = table.owner(&default);
        let mut router = Self {
            table,
            home,
            group_timeout,
            used: default.clone(),
            watched: vec![default],
            slots: VecDeque::new(),
            bytes: 0,
            first: 0,
            legs: BTreeMap::new(),
            in_flight: 0,
            active_group: home,
            held: BTreeSet::new(),
            unresponsive: BTreeMap::new(),
            reopen: BTreeMap::new(),
            draining: false,
            has_hung_up: false,
            input_ended: false,
            quitting: None,
            leaving: None,
            quiet_since: None,
            reservations_poll: None,
            closed: false,
            last_poll: 0,
            actions: Vec::new(),
        };
        router.open(home);
        router.open(owner);
        router
    }

    pub(crate) fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Whether the client is waiting for a job in several groups.
    pub(crate) fn is_spanning(&self) -> bool {
        let first = self.slots.front();
        first.is_some_and(
            |slot| matches!(&slot.state, State::Reserving(reserve) if reserve.is_waiting()),
        )
    }

    /// Whether the client has been given a job of another group and still holds it.
    pub(crate) fn holds_elsewhere(&self) -> bool {
        // Job ids sort by group, so checking both ends is enough.
        let ends = [self.held.first(), self.held.last()];
        ends.into_iter()
            .flatten()
            .any(|job| job.group() != self.home)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() >= limits::CONNECTION_PIPELINE_MAX
            || self.bytes >= limits::CONNECTION_ROUTED_BYTES
    }

    pub(crate) fn enqueue(&mut self, calls: Vec<Call>, now: Instant) {
        if self.input_ended || self.leaving.is_some() {
            return;
        }
        self.note_activity(now);
        self.bytes += calls.iter().map(Call::bytes).sum::<usize>();
        self.slots.extend(calls.into_iter().map(|call| Slot {
            call,
            state: State::Queued(None),
            since: None,
            sent_at: None,
            rerouted: false,
        }));
    }

    /// Handles the client closing its sending side. Reserves no longer wait after that.
    pub(crate) fn hung_up(&mut self) {
        if !std::mem::replace(&mut self.has_hung_up, true) {
            let legs = self.legs.keys();
            let actions = legs.map(|group| Action::Control(*group, LegRequest::HalfClose));
            self.actions.extend(actions);
        }
    }

    /// Handles the end of the client's input, once all of it has been read.
    pub(crate) fn half_closed(&mut self) {
        self.hung_up();
        self.input_ended = true;
    }

    /// Whether a client that is being drained must first receive an answer. Reserves are excluded, because
    /// the connection would close while the client works on the job.
    fn owes_answer(&self) -> bool {
        self.slots.front().is_some_and(|slot| match &slot.state {
            State::Sent(group) => self.legs.contains_key(group) && !is_reserve(&slot.call),
            State::Gathering(_) | State::DroppingReference(_) => true,
            State::Queued(_) | State::Reserving(_) | State::Confirming(_) | State::Answered(_) => {
                false
            }
        })
    }

    /// Makes all progress that is possible now. Returns when to call it again if no event arrives.
    pub(crate) fn pump(&mut self, now: Instant) -> Option<Instant> {
        self.reopen(now);
        self.on_timer(now);
        self.expire_reference_wait(now);
        let mut index = 0_usize;
        loop {
            index = index.saturating_sub(self.flush(now));
            while let Some(slot) = self.slots.get(index)
                && !matches!(slot.state, State::Queued(_))
            {
                index += 1;
            }
            if self.closed || index >= self.slots.len() || !self.advance(index, now) {
                break;
            }
        }
        self.flush(now);
        self.poll_confirmation(now);
        if self.input_ended && self.slots.is_empty() {
            self.close(CloseReason::HalfClosed);
        }
        if let Some(why) = self.leaving
            && !self.owes_answer()
        {
            self.close(why);
        }
        self.next_wakeup(now)
    }

    fn close(&mut self, why: CloseReason) {
        if !std::mem::replace(&mut self.closed, true) {
            self.actions.push(Action::Close(why));
        }
    }

    /// Emits the completed answers at the front of the pipeline and returns their number.
    fn flush(&mut self, now: Instant) -> usize {
        let mut flushed = 0;
        while self.refused_reserve().is_none() && self.emit_first(now) {
            flushed += 1;
        }
        self.slots.release_spare();
        self.watched.release_spare();
        self.legs.values_mut().for_each(VecDeque::release_spare);
        flushed
    }

    /// Emits the answer to the first call if it has one, and returns whether it did.
    fn emit_first(&mut self, now: Instant) -> bool {
        let first = self
            .slots
            .pop_front_if(|slot| matches!(slot.state, State::Answered(_)));
        let Some(Slot {
            state: State::Answered(answer),
            call,
            ..
        }) = first
        else {
            return false;
        };
        self.bytes = self.bytes.saturating_sub(call.bytes());
        self.first += 1;
        self.actions.push(Action::Answer(answer));
        self.note_activity(now);
        true
    }

    fn next_wakeup(&self, now: Instant) -> Option<Instant> {
        let mut later = self.slots.iter().skip(1);
        let waiting = later.find(|slot| matches!(slot.state, State::Queued(_)));
        let slots = self.slots.iter().take(1).chain(waiting);
        let slots = slots.filter_map(|slot| match &slot.state {
            State::Queued(from) => *from,
            State::Gathering(gathering) => Some(gathering.until()),
            State::Reserving(reserve) => reserve.next_wakeup(now, self.group_timeout),
            State::Confirming(confirming) => confirming.retry_at(),
            State::Sent(_) | State::DroppingReference(_) => slot.reference_deadline(),
            State::Answered(_) => None,
        });
        let others = self.reopen.values().copied().chain(self.quitting);
        // Anything that was already due is waiting for an event, not for a timer.
        slots.chain(others).filter(|at| *at > now).min()
    }
}
