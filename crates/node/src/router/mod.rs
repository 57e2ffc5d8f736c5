//! The router of one client connection in a sharded cluster. It makes the client's sessions in
//! several groups behave like one session on one server. [`groups`](crate::groups) defines the
//! terms *group*, *home group* and *group session*.
//!
//! The router keeps the connection's state (used tube, watch list and reserved jobs) and a pipeline
//! with one [`Slot`] per request. [`Router::drive`] starts the queued requests in order. Each is
//! answered locally, sent to the group that owns its tube or job, sent to all groups, or run as a
//! reserve across several groups. A group session replies in request order, so a queue of
//! [`ExpectedReply`] per group matches replies to slots.
//!
//! Invariants:
//! - Replies reach the client in request order.
//! - Writes for the same group are pipelined, within the [rules](order) that make retries safe. A
//!   command for a different group waits for their replies, because two logs have no common order.
//! - A request that involves several groups, or changes the used tube or the watch list, starts
//!   only at the front of the pipeline.
//!
//! The router does no I/O and reads no clock. Its caller passes in the time and runs the returned
//! [`RouterAction`]s. See design 17.3 to 17.5.

mod confirm;
mod drain;
mod events;
mod gather;
mod group_sessions;
mod messages;
mod order;
mod pending;
mod plan;
mod reserve;
mod resumable;
mod rights;
#[cfg(test)]
mod tests;
mod timeouts;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use trellis_queue::RoutingTable;
use trellis_types::{GroupId, JobId, TubeName, limits};
use trellis_wire::beanstalk::Request;

use self::{
    gather::PartialReplies,
    pending::{Confirmation, MultiGroupReserve},
};
use crate::{
    ClientRights, CloseReason, PutTarget, SessionReply, SessionRequest, TubeRefChange, WriteTag,
    request::RequestStats, spare_capacity::SpareCapacity as _,
};

pub(crate) use messages::{
    EventCallback, GroupEvent, GroupRequest, GroupSessionEnd, JobAvailability, RouterHandle,
    RouterInput,
};

/// How long `use`, `watch` and `ignore` wait for the tube's group to update the tube reference. It
/// is also the delay before tube references are restored in a group that was unreachable.
const REFERENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// A group that has been unavailable for this long no longer delays the jobs of the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// An effect for the router's caller to perform. Actions must be performed in order.
#[derive(Debug)]
pub(crate) enum RouterAction {
    /// Open a session in this group. Messages for it may follow before it is established.
    Open(GroupId),
    /// Send a request to the session in this group.
    Submit(GroupId, SessionRequest),
    /// Send a control message, such as a poll, to the session in this group.
    Control(GroupId, GroupRequest),
    /// Count a command in the statistics.
    RecordStats(RequestStats),
    /// Log and count a watched tube from which the client may not reserve.
    ReportSkipped(Arc<ClientRights>, TubeName),
    /// Send a reply to the client.
    Reply(SessionReply),
    /// Close the client's connection and all its group sessions.
    Close(CloseReason),
}

pub(crate) struct Router {
    table: Arc<RoutingTable>,
    home: GroupId,
    /// How long a command may wait for a group.
    group_timeout: Duration,
    used: TubeName,
    watched: Vec<TubeName>,
    /// The client's rights, or `None` if the client is not restricted.
    rights: Option<Arc<ClientRights>>,
    /// The requests that have not been answered to the client, oldest first.
    slots: VecDeque<Slot>,
    /// The total size of the requests in `slots`.
    bytes: usize,
    /// The number of the first slot. Slots are numbered consecutively, so a number stays valid
    /// while the indexes shift.
    first_number: u64,
    /// The open group sessions, each with the replies that are expected from it, in order.
    sessions: BTreeMap<GroupId, VecDeque<ExpectedReply>>,
    /// The jobs that the client has reserved, according to the replies so far. Some of the
    /// reservations may have expired.
    reserved_jobs: BTreeSet<JobId>,
    /// Since when the router has lacked a working session in a group: its session has ended, or
    /// owes a response to a poll or to a reserve that is due. A response removes the entry.
    unavailable_since: BTreeMap<GroupId, Instant>,
    /// The number of the poll whose result each group owes. Long polls are not listed.
    pending_polls: BTreeMap<GroupId, u64>,
    /// When to contact a group again that has no session, for a poll or to restore tube references.
    reopen_at: BTreeMap<GroupId, Instant>,
    /// The groups that this node has been unable to reach for the group timeout. A command for one
    /// of them is refused at once, because waiting would only occupy the client.
    pub(crate) down_groups: BTreeSet<GroupId>,
    /// The node is in drain mode (SIGUSR1) and rejects puts.
    pub(crate) draining: bool,
    /// The client has closed its sending side.
    has_hung_up: bool,
    /// All input from the client has been read.
    input_ended: bool,
    /// Set after `quit`: the time at which the connection closes even if some group sessions have
    /// not ended.
    quit_deadline: Option<Instant>,
    /// Set when the node closes the home session gracefully. No further request starts, and the
    /// connection closes once no reply is pending.
    closing: Option<CloseReason>,
    /// Set while the node drains: the time of the latest request or reply. Reserves are then not
    /// executed.
    quiet_since: Option<Instant>,
    /// The latest check of the client's reservations: the number before its polls, and its time.
    reservations_poll: Option<(u64, Instant)>,
    /// The latest version of the routing table that is known to precede any attempt to resume this
    /// session.
    fence_checked_version: u64,
    closed: bool,
    last_poll_number: u64,
    actions: Vec<RouterAction>,
}

/// A request whose reply has not been sent to the client yet.
struct Slot {
    request: SessionRequest,
    /// Set for a write of a resumable session.
    tag: Option<Box<WriteTag>>,
    state: RouteState,
    /// When the request was first started. Retries do not reset this.
    started_at: Option<Instant>,
    /// When the request was last sent to a group.
    sent_at: Option<Instant>,
    /// Whether the routing table, the client's rights or the state of this node have changed since
    /// the request was started. If it finds no job or tube, it is routed again.
    rerouted: bool,
}

enum RouteState {
    /// The request waits for its turn and, if a time is given, until then.
    Queued(Option<Instant>),
    Sent(GroupId),
    Gathering(PartialReplies),
    Reserving(MultiGroupReserve),
    /// A reserved job is withheld until its group confirms that the reservation is still valid.
    Confirming(Confirmation),
    /// The reply is withheld until the tube's group has dropped the client's reference to the tube.
    DroppingReference(SessionReply),
    Done(SessionReply),
}

/// The purpose of a reply that is expected from a group session. The numbers identify slots.
#[derive(Clone, Copy, Debug)]
enum ExpectedReply {
    /// The reply to the slot's request, or to its attempt to reserve a job in this group.
    Reply(u64),
    /// The acknowledgement of the tube reference that a `use` or `watch` adds.
    AddReference(u64),
    /// The acknowledgement that a tube reference was dropped.
    DropReference(u64),
    /// One group's part of a combined reply.
    Part(u64),
    /// The home group's confirmation that the session was not resumed before this version of the
    /// routing table.
    FenceCheck(u64),
    /// A reply that nothing waits for.
    Discard,
}

/// How the router executes a request.
enum Plan {
    /// Reply without contacting any group.
    Reply(SessionReply),
    /// Send the request to one group.
    Send(GroupId, SessionRequest),
    AddReference(TubeRefChange),
    Ignore(TubeName),
    /// Send the request to all groups and combine their replies.
    Gather,
    MultiGroupReserve,
    Quit,
}

impl Slot {
    /// Returns the time until which a `use`, `watch` or `ignore` waits for the tube's group to
    /// acknowledge it.
    fn reference_deadline(&self) -> Option<Instant> {
        let changes_reference = matches!(
            &self.request,
            SessionRequest::Beanstalk(Request::Use(_) | Request::Watch(_) | Request::Ignore(_))
        );
        let started_at = self.started_at.filter(|_| changes_reference);
        started_at.map(|started_at| started_at + REFERENCE_TIMEOUT)
    }

    fn is_reference_late(&self, now: Instant) -> bool {
        self.reference_deadline().is_some_and(|at| at <= now)
    }
}

impl Router {
    pub(crate) fn new(home: GroupId, table: Arc<RoutingTable>, group_timeout: Duration) -> Self {
        let default = TubeName::default_tube();
        let mut router = Self {
            table,
            home,
            group_timeout,
            used: default.clone(),
            watched: vec![default],
            rights: None,
            slots: VecDeque::new(),
            bytes: 0,
            first_number: 0,
            sessions: BTreeMap::new(),
            reserved_jobs: BTreeSet::new(),
            unavailable_since: BTreeMap::new(),
            pending_polls: BTreeMap::new(),
            reopen_at: BTreeMap::new(),
            down_groups: BTreeSet::new(),
            draining: false,
            has_hung_up: false,
            input_ended: false,
            quit_deadline: None,
            closing: None,
            quiet_since: None,
            reservations_poll: None,
            fence_checked_version: 0,
            closed: false,
            last_poll_number: 0,
            actions: Vec::new(),
        };
        router.open(home);
        router
    }

    pub(crate) fn table_version(&self) -> u64 {
        self.table.version
    }

    pub(crate) fn put_target(&self) -> PutTarget {
        match self.table.put_target(&self.used) {
            Some(group) if group == self.home => PutTarget::Local,
            Some(group) => PutTarget::Remote(group),
            None => PutTarget::Moving,
        }
    }

    pub(crate) fn take_actions(&mut self) -> Vec<RouterAction> {
        std::mem::take(&mut self.actions)
    }

    /// Whether the client is waiting for a job in several groups.
    pub(crate) fn is_multi_group_waiter(&self) -> bool {
        let first = self.slots.front();
        first.is_some_and(
            |slot| matches!(&slot.state, RouteState::Reserving(reserve) if reserve.is_waiting()),
        )
    }

    /// Whether the first request is collecting the replies of all groups.
    pub(crate) fn is_gathering(&self) -> bool {
        let first = self.slots.front();
        first.is_some_and(|slot| matches!(slot.state, RouteState::Gathering(_)))
    }

    /// Whether the client has reserved a job outside its home group.
    pub(crate) fn has_remote_jobs(&self) -> bool {
        // Job IDs sort by group, so checking both ends is enough.
        let ends = [self.reserved_jobs.first(), self.reserved_jobs.last()];
        ends.into_iter()
            .flatten()
            .any(|job| job.group() != self.home)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.slots.len() >= limits::CONNECTION_PIPELINE_MAX
            || self.bytes >= limits::CONNECTION_ROUTED_BYTES
    }

    pub(crate) fn enqueue(&mut self, requests: Vec<SessionRequest>, now: Instant) {
        if self.input_ended || self.closing.is_some() {
            return;
        }
        self.record_activity(now);
        let requests = requests.into_iter().map(SessionRequest::untag);
        let requests = requests.inspect(|(_, request)| self.bytes += request.memory_bytes());
        self.slots.extend(requests.map(|(tag, request)| Slot {
            request,
            tag,
            state: RouteState::Queued(None),
            started_at: None,
            sent_at: None,
            rerouted: false,
        }));
    }

    /// Handles the client closing its sending side. Reserves no longer block after that.
    pub(crate) fn on_hang_up(&mut self) {
        if !std::mem::replace(&mut self.has_hung_up, true) {
            let sessions = self.sessions.keys();
            let actions =
                sessions.map(|group| RouterAction::Control(*group, GroupRequest::HalfClose));
            self.actions.extend(actions);
        }
    }

    /// Handles the end of the client's input, once all of it has been read.
    pub(crate) fn on_input_end(&mut self) {
        self.on_hang_up();
        self.input_ended = true;
    }

    /// Whether the first request is waiting for a reply that the client must receive before a
    /// graceful close. Reserves are excluded, because the connection would close while the client
    /// works on the job.
    fn has_pending_reply(&self) -> bool {
        self.slots.front().is_some_and(|slot| match &slot.state {
            RouteState::Sent(group) => {
                self.sessions.contains_key(group) && !slot.request.properties().is_reserve
            }
            RouteState::Gathering(_) | RouteState::DroppingReference(_) => true,
            RouteState::Queued(_)
            | RouteState::Reserving(_)
            | RouteState::Confirming(_)
            | RouteState::Done(_) => false,
        })
    }

    /// Makes all progress that is possible now. Returns when to call it again if no event arrives.
    pub(crate) fn drive(&mut self, now: Instant) -> Option<Instant> {
        self.reopen_due_sessions(now);
        if self.quit_deadline.is_some_and(|deadline| deadline <= now) {
            self.close(CloseReason::Quit);
        }
        let mut index = 0_usize;
        loop {
            index = index.saturating_sub(self.flush(now));
            while let Some(slot) = self.slots.get(index)
                && !matches!(slot.state, RouteState::Queued(_))
            {
                index += 1;
            }
            if self.closed || index >= self.slots.len() || !self.start_request(index, now) {
                break;
            }
        }
        // Nothing is known of a group that the router no longer tries to reach.
        self.unavailable_since.retain(|group, _| {
            self.sessions.contains_key(group) || self.reopen_at.contains_key(group)
        });
        if self.input_ended && self.slots.is_empty() {
            self.close(CloseReason::HalfClosed);
        }
        if let Some(reason) = self.closing
            && !self.has_pending_reply()
        {
            self.close(reason);
        }
        self.next_wakeup(now)
    }

    fn close(&mut self, reason: CloseReason) {
        if !std::mem::replace(&mut self.closed, true) {
            self.actions.push(RouterAction::Close(reason));
        }
    }

    /// Emits the completed replies at the front of the pipeline, and returns their number.
    fn flush(&mut self, now: Instant) -> usize {
        let mut flushed = 0;
        loop {
            self.advance_first(now);
            if self.refused_reserve().is_some() || !self.emit_first(now) {
                break;
            }
            flushed += 1;
        }
        self.slots.release_spare();
        self.watched.release_spare();
        self.sessions.values_mut().for_each(VecDeque::release_spare);
        flushed
    }

    fn first_state(&mut self) -> Option<&mut RouteState> {
        self.slots.front_mut().map(|slot| &mut slot.state)
    }

    /// Takes the next step of the first request, which events or the time may have made possible.
    fn advance_first(&mut self, now: Instant) {
        let Some(state) = self.first_state() else {
            return;
        };
        let state = std::mem::replace(state, RouteState::Queued(None));
        let slot = &self.slots[0];
        self.slots[0].state = match (state, slot.request.as_beanstalk()) {
            (RouteState::Gathering(mut replies), _) => {
                self.request_parts(&mut replies);
                let combined = replies.combine(self.home, now);
                combined.map_or(RouteState::Gathering(replies), RouteState::Done)
            }
            (RouteState::Reserving(mut reserve), _) => {
                let next = self.advance_reserve(&mut reserve, now);
                next.unwrap_or(RouteState::Reserving(reserve))
            }
            (RouteState::Confirming(job), _) => self.advance_confirmation(job, now),
            (RouteState::Sent(group), Some(Request::ReserveWithTimeout(_))) if slot.is_due(now) => {
                self.on_overdue_reserve(group, now)
            }
            // `use`, `watch` and `ignore` change only the state of the connection, so they need not
            // fail. The group receives the references when it recovers.
            (RouteState::Sent(group), Some(Request::Use(tube) | Request::Watch(tube)))
                if group != self.home && slot.is_reference_late(now) =>
            {
                self.on_reference_added(0, self.first_number, SessionReply::Using(tube.clone()))
            }
            (RouteState::DroppingReference(reply), _) if slot.is_reference_late(now) => {
                RouteState::Done(reply)
            }
            (state, _) => state,
        };
    }

    /// Emits the reply to the first request if it is complete, and returns whether it did.
    fn emit_first(&mut self, now: Instant) -> bool {
        let Some(Slot {
            state: RouteState::Done(reply),
            request,
            ..
        }) = self
            .slots
            .pop_front_if(|slot| matches!(slot.state, RouteState::Done(_)))
        else {
            return false;
        };
        self.bytes = self.bytes.saturating_sub(request.memory_bytes());
        self.first_number += 1;
        self.actions.push(RouterAction::Reply(reply));
        self.record_activity(now);
        true
    }

    fn next_wakeup(&self, now: Instant) -> Option<Instant> {
        let first = self.slots.front();
        let timers = match first.map(|slot| (slot, &slot.state)) {
            Some((_, RouteState::Gathering(replies))) => [Some(replies.deadline), None],
            Some((_, RouteState::Reserving(reserve))) => reserve.deadlines(self.group_timeout),
            Some((_, RouteState::Confirming(job))) => [Some(job.next_poll), None],
            Some((slot, RouteState::Sent(group))) => [self.give_up_at(slot, *group), None],
            _ => [None, None],
        };
        let deadlines = first
            .into_iter()
            .flat_map(|slot| [slot.due_at(), slot.reference_deadline()]);
        let retry_at = self.slots.iter().find_map(|slot| match slot.state {
            RouteState::Queued(not_before) => Some(not_before),
            _ => None,
        });
        let silences = self.unavailable_since.values().map(|at| *at + POLL_TIMEOUT);
        let times = timers
            .into_iter()
            .chain(deadlines)
            .chain(retry_at)
            .flatten();
        let others = self.reopen_at.values().copied().chain(self.quit_deadline);
        // Anything that was already due is waiting for an event, not for a timer.
        times
            .chain(silences)
            .chain(others)
            .filter(|at| *at > now)
            .min()
    }
}
