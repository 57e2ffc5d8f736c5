mod claims;
mod commands;
mod drain;
mod drive;
mod kick;
#[cfg(feature = "model")]
mod model;
mod undelivered;
mod undo;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use trellis_types::{ConnectionId, JobId, Seconds, SessionId, TubeName};
use trellis_wire::beanstalk::Request;

use super::{
    Outbound, PendingRead,
    batches::{INTERNAL_ITEM_BYTES, PendingItem, internal_item},
    delivery_lease::DeliveryLease,
    tube_refs::TubeRefKind,
};
use crate::{
    CloseReason, Counters, ReplyQueue, SessionReply, SessionRequest,
    spare_capacity::SpareCapacity as _,
};
use kick::KickProgress;
pub(crate) use undelivered::RevokeOutcome;

/// One client of this node, and the calls that it has not been answered yet.
///
/// A call's life: `Held` (not submitted) → `Submitted` in a batch → perhaps `Parked` → `Answered`.
/// What is `Held` is always a suffix. Source: design 5 and 6.
pub(crate) struct SessionState {
    pub(crate) id: ConnectionId,
    pub(crate) reply_queue: Arc<ReplyQueue>,
    pub(crate) slots: VecDeque<Slot>,
    /// The number of the first slot.
    first_slot_number: u64,
    /// How many slots at the end are held.
    queued: usize,
    /// Bytes of held slots.
    queued_bytes: usize,
    pub(crate) used: TubeName,
    pub(crate) watched: Vec<TubeName>,
    pub(crate) is_producer: bool,
    pub(crate) is_worker: bool,
    /// The client shut its sending side.
    pub(crate) has_hung_up: bool,
    /// Its node is on its way out.
    pub(crate) closing: bool,
    /// Its input is used up: the connection ends when everything is answered.
    pub(crate) input_ended: bool,
    /// An EndWait is on its way.
    pub(crate) cancel_pending: bool,
    /// Whether the machine may know this session: then it has to be told of its end.
    pub(crate) is_replicated: bool,
    /// Whether the machine has been told who this worker is.
    identified: bool,
    /// Submitted reserves whose fate is open and that may park.
    inflight_reserves: usize,
    /// Parked reserves: one, but for a moment more, when a wait ends inside the batch that the
    /// next one begins in.
    blocked_reserves: usize,
    /// Submitted claims whose outcome is not known yet.
    inflight_claims: usize,
    /// The jobs that the session has reserved, according to its answers.
    reserved_jobs: BTreeSet<JobId>,
    /// While the node drains: the time of the latest command or answer. The session receives no jobs if this is set.
    pub(crate) quiet_since: Option<Instant>,
    /// The batch of the first claim, or of the first reserve that may be parked. Nothing of a later one may be sent.
    blocking_batch: Option<u64>,
    /// Jobs that it was given when it had shut its sending side, and was not told of.
    undelivered_jobs: Vec<JobId>,
    /// How many reserves may be submitted together.
    reserve_chunk_size: usize,
    /// A kick in portions is under way: what stands behind it waits for its end.
    kick_inflight: bool,
    /// Answers on their way to the line.
    ready_replies: Vec<SessionReply>,
    /// Whether this connection wants [`Self::pump`] after the events of an entry.
    pub(crate) dirty: bool,
    pub(crate) kind: SessionKind,
    /// The tubes that it is interested in although they are not its own [`Self::used`] and
    /// [`Self::watched`]: it is in touch with several groups.
    pub(crate) routed_tube_refs: Vec<(TubeName, TubeRefKind)>,
}

/// Whose session it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SessionKind {
    /// A client of this node that knows no other group.
    Beanstalk,
    /// The part at home of a client of this node that does.
    Routed,
    /// A part of a client of a node of another group.
    Remote,
    /// Who has no connection of beanstalkd's protocol.
    Api,
}

impl SessionKind {
    /// Whether it counts as a connection of this node.
    pub(crate) fn is_client_connection(self) -> bool {
        matches!(self, Self::Beanstalk | Self::Routed)
    }
}

pub(crate) struct Slot {
    pub(crate) request: SessionRequest,
    pub(crate) state: RequestState,
    /// When it could first be submitted: what it may wait for a leader counts from here.
    pub(crate) waiting_since: Option<Instant>,
    stats_recorded: bool,
    /// Submitted as a reserve that may park: counted in [`Connection::reserves`].
    may_block: bool,
    /// Submitted as a claim: counted in [`Connection::claims`].
    is_claim: bool,
    /// The session that had the job when the claim was applied.
    pub(crate) holder: Option<SessionId>,
    undo: Option<Undo>,
    /// How far a kick is that is carried out in portions.
    kick_progress: KickProgress,
}

pub(crate) enum RequestState {
    Queued,
    Submitted {
        batch: u64,
    },
    Blocked,
    Reading,
    /// A job is reserved for it, and the client may not be told yet.
    AwaitingLease(SessionReply, DeliveryLease),
    Done(SessionReply),
}

/// How to take back what a call changed in its connection when it was submitted.
#[derive(Clone, Debug, Hash)]
enum Undo {
    Use { previous: TubeName },
    Watch { watch_count: usize, added: bool },
    Ignore { index: usize, tube: TubeName },
    TubeRef,
}

/// What [`Connection::pump`] works with.
pub(crate) struct DriveContext<'a> {
    pub(crate) outbound: &'a mut Outbound,
    pub(crate) counters: &'a mut Counters,
    pub(crate) reads: &'a mut Vec<PendingRead>,
    pub(crate) drain_mode: bool,
    pub(crate) puts_refused: bool,
    pub(crate) now: Instant,
    /// What could first be submitted before this is not submitted any more but told so.
    pub(crate) timeout_cutoff: Option<Instant>,
}

/// What a connection comes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DriveOutcome {
    Continue,
    Close(CloseReason),
}

impl SessionState {
    pub(crate) fn new(id: ConnectionId, reply_queue: Arc<ReplyQueue>) -> Self {
        Self {
            id,
            reply_queue,
            slots: VecDeque::new(),
            first_slot_number: 0,
            queued: 0,
            queued_bytes: 0,
            used: TubeName::default_tube(),
            watched: vec![TubeName::default_tube()],
            is_producer: false,
            is_worker: false,
            has_hung_up: false,
            closing: false,
            input_ended: false,
            cancel_pending: false,
            is_replicated: false,
            identified: false,
            inflight_reserves: 0,
            blocked_reserves: 0,
            inflight_claims: 0,
            reserved_jobs: BTreeSet::new(),
            quiet_since: None,
            blocking_batch: None,
            undelivered_jobs: Vec::new(),
            reserve_chunk_size: usize::MAX,
            kick_inflight: false,
            ready_replies: Vec::new(),
            dirty: false,
            kind: SessionKind::Beanstalk,
            routed_tube_refs: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, request: SessionRequest) {
        self.queued += 1;
        self.queued_bytes += request.memory_bytes();
        self.slots.push_back(Slot {
            request,
            state: RequestState::Queued,
            waiting_since: None,
            stats_recorded: false,
            may_block: false,
            is_claim: false,
            holder: None,
            undo: None,
            kick_progress: KickProgress::default(),
        });
    }

    /// The place of the slot of that number, if it is not answered and gone.
    pub(crate) fn slot_index(&self, number: u64) -> Option<usize> {
        let index = usize::try_from(number.checked_sub(self.first_slot_number)?).ok()?;
        (index < self.slots.len()).then_some(index)
    }

    /// Bytes that are held back, if any call is.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether a reserve of this session is or may come to be parked.
    pub(crate) fn may_be_blocked(&self) -> bool {
        self.inflight_reserves + self.blocked_reserves > 0
    }

    /// Whether nothing is owed to the client but the end of a wait.
    pub(crate) fn can_close(&self) -> bool {
        self.slots.is_empty() || self.blocked_reserves > 0 || self.is_wait_aborted()
    }

    /// Whether the next answer is that of a wait that this node ended because it leaves. Its time is
    /// not up, so nobody may be told that; the connection is closed instead.
    fn is_wait_aborted(&self) -> bool {
        self.closing
            && self.slots.front().is_some_and(|slot| {
                matches!(slot.state, RequestState::Done(SessionReply::TimedOut))
                    && matches!(
                        slot.request.as_beanstalk(),
                        Some(Request::Reserve | Request::ReserveWithTimeout(Seconds(1..)))
                    )
            })
    }

    /// Whether a barrier is at work: it is always the first slot.
    pub(crate) fn is_reading(&self) -> bool {
        matches!(self.slots.front(), Some(slot) if matches!(slot.state, RequestState::Reading))
    }

    /// A TubeRef that a `use` or `watch` waited for is applied.
    pub(crate) fn on_tube_ref_applied(
        &mut self,
        index: usize,
        batch_id: u64,
        referenced: bool,
        outbound: &mut Outbound,
    ) {
        let slot = &mut self.slots[index];
        if !matches!(slot.state, RequestState::Submitted { batch: submitted_in } if submitted_in == batch_id)
        {
            return;
        }
        if !referenced {
            self.undo_tube_change(index, outbound);
            self.slots[index].state = RequestState::Done(SessionReply::OutOfMemory);
            return;
        }
        let reply = match (&slot.request, &slot.undo) {
            (
                _,
                Some(Undo::Watch {
                    watch_count: reply, ..
                }),
            ) => SessionReply::Watching(*reply),
            (SessionRequest::Beanstalk(Request::Use(tube)), _) => SessionReply::Using(tube.clone()),
            (SessionRequest::TubeRef(change), _) => SessionReply::Using(change.tube.clone()),
            _ => SessionReply::InternalError,
        };
        slot.state = RequestState::Done(reply);
    }

    /// The log has answered a call.
    pub(crate) fn complete(&mut self, index: usize, reply: SessionReply) {
        let slot = &mut self.slots[index];
        if matches!(slot.state, RequestState::Blocked) {
            self.blocked_reserves = self.blocked_reserves.saturating_sub(1);
        } else if std::mem::replace(&mut slot.may_block, false) {
            self.inflight_reserves = self.inflight_reserves.saturating_sub(1);
            if self.inflight_reserves + self.blocked_reserves == 0 {
                // The whole portion found jobs: a larger one may come next.
                self.reserve_chunk_size = self.reserve_chunk_size.saturating_mul(2);
            }
        }
        if let SessionReply::Reserved { job, .. } = &reply {
            // It may have had it before, and not known.
            self.undelivered_jobs
                .retain(|undelivered| undelivered != job);
        }
        self.end_claim(index);
        self.track_reservations(index, &reply);
        self.slots[index].state = RequestState::Done(reply);
        self.update_blocking_batch();
    }

    /// A reserve waits in the machine now.
    pub(crate) fn on_blocked(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        slot.state = RequestState::Blocked;
        if std::mem::replace(&mut slot.may_block, false) {
            self.inflight_reserves = self.inflight_reserves.saturating_sub(1);
        }
        self.blocked_reserves += 1;
        self.reserve_chunk_size = 1;
    }

    /// The machine skipped a call behind a parked reserve, so it did all later ones. They do not
    /// age while they are held back.
    pub(crate) fn on_skipped(&mut self, index: usize, outbound: &mut Outbound) {
        self.requeue_from(index, outbound);
        for slot in self.slots.iter_mut().skip(index) {
            slot.waiting_since = None;
        }
        self.reserve_chunk_size = 1;
    }

    /// Where the reserve is that has been parked longest.
    pub(crate) fn first_blocked_index(&self) -> Option<usize> {
        self.slots
            .iter()
            .position(|slot| matches!(slot.state, RequestState::Blocked))
    }

    fn update_blocking_batch(&mut self) {
        if !self.may_be_blocked() && self.inflight_claims == 0 {
            self.blocking_batch = None;
        }
    }

    pub(crate) fn mark_worker(&mut self, counters: &mut Counters) {
        if !std::mem::replace(&mut self.is_worker, true) {
            counters.workers += 1;
        }
    }

    /// Moves the answered calls at the front on their way out.
    pub(crate) fn collect_replies(&mut self) {
        while !self.is_wait_aborted()
            && self.refused_reserve().is_none()
            && matches!(
                self.slots.front(),
                Some(Slot {
                    state: RequestState::Done(_),
                    ..
                })
            )
        {
            if let Some(Slot {
                state: RequestState::Done(reply),
                ..
            }) = self.slots.pop_front()
            {
                self.first_slot_number += 1;
                self.ready_replies.push(reply);
            }
        }
    }

    /// Hands what is ready to the line; whether somebody has to deliver it.
    pub(crate) fn enqueue_replies(&mut self) -> bool {
        if self.ready_replies.is_empty() {
            return false;
        }
        let must_deliver = self.reply_queue.push(self.ready_replies.drain(..));
        self.ready_replies.release_spare();
        self.slots.release_spare();
        self.watched.release_spare();
        self.routed_tube_refs.release_spare();
        must_deliver
    }

    /// Tells a half-closed session's wait, if there may be one, that it is over.
    pub(crate) fn on_hang_up(&mut self, outbound: &mut Outbound) {
        self.has_hung_up = true;
        self.cancel_wait(outbound);
    }

    /// What comes behind that wait does not begin another.
    pub(crate) fn zero_reserve_timeouts(&mut self) {
        for slot in &mut self.slots {
            if matches!(
                slot.state,
                RequestState::Queued | RequestState::Submitted { .. }
            ) && let SessionRequest::Routed(routed) = &mut slot.request
                && let Request::Reserve | Request::ReserveWithTimeout(_) = routed.request
            {
                routed.request = Request::ReserveWithTimeout(Seconds(0));
            }
        }
    }

    /// Ends the wait, if there may be one.
    pub(crate) fn cancel_wait(&mut self, outbound: &mut Outbound) {
        if self.may_be_blocked() && !std::mem::replace(&mut self.cancel_pending, true) {
            let pending = PendingItem::CancelReserve(self.id);
            outbound.push(&internal_item(&pending), pending, None, INTERNAL_ITEM_BYTES);
        }
    }
}
