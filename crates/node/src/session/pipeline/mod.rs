//! The request pipeline of one session.
//!
//! Each unanswered request occupies a [`Slot`], in arrival order. Requests are started in that
//! order, and replies leave from the front. A typical request goes from `Queued` to `Submitted` to
//! `Done`; [`RequestState`] lists the other states. The queued slots are always a suffix of the
//! pipeline.
//!
//! A request stays queued in these cases:
//! - A read is a barrier. It starts when it is the first slot, and later requests wait for it
//!   (design 5.8).
//! - After a reserve that may block, or a claim, requests may join only the same batch. The state
//!   machine skips them if necessary, and they are requeued. In a later batch they could overtake
//!   the skipped ones (design 5.7).
//! - Once a reserve has blocked, the following reserves are submitted in chunks of doubling size,
//!   so that a long pipeline is not skipped and resubmitted for every job.
//! - Requests after a large kick wait for its last chunk.
//! - While the log is congested, a deep pipeline or a large request waits for earlier replies.
//!
//! `use`, `watch` and `ignore` change the session as soon as they are started, so each records an
//! [`Undo`] in case it is requeued.

mod authorize;
mod claims;
mod commands;
mod drain;
mod drive;
mod kick;
mod kick_progress;
#[cfg(feature = "model")]
mod model;
mod restrict;
mod undelivered;
mod undo;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use trellis_queue::Holds;
use trellis_types::{ConnectionId, JobId, Seconds, SessionId, TubeName, limits};
use trellis_wire::beanstalk::Request;

use self::kick_progress::KickProgress;
use super::{
    DeliveryLease, Outbound, PendingRead, batches::PendingItem, held_jobs::HeldJobs,
    recent_polls::RecentPolls, tube_refs::TubeRefKind,
};
use crate::{
    ClientRights, CloseReason, Counters, NodeMetrics, SessionReply, SessionRequest, WriteTag,
    reply_queue::ReplyQueue, spare_capacity::SpareCapacity as _,
};

pub(crate) use undelivered::RevokeOutcome;

/// One session of this node, and its unanswered requests. See design 5 and 6.
pub(crate) struct SessionState {
    pub(crate) id: ConnectionId,
    pub(crate) reply_queue: Arc<ReplyQueue>,
    pub(crate) slots: VecDeque<Slot>,
    /// The number of the first slot. Unlike its index, a slot's number does not change when earlier
    /// slots are removed.
    first_slot_number: u64,
    /// The number of slots at the end of the pipeline that are queued.
    queued: usize,
    /// The estimated size of the queued requests.
    queued_bytes: usize,
    pub(crate) used: TubeName,
    pub(crate) watched: Vec<TubeName>,
    pub(crate) is_producer: bool,
    pub(crate) is_worker: bool,
    pub(crate) recent_polls: RecentPolls,
    /// The client has half-closed, or the session is closing. Reserves no longer block.
    pub(crate) has_hung_up: bool,
    /// The node closes the session once its requests are answered, and accepts no new ones.
    pub(crate) closing: bool,
    /// The client has sent its last request. The session ends once all requests are answered.
    pub(crate) input_ended: bool,
    /// A command that cancels the blocked reserve is submitted and not yet applied.
    pub(crate) cancel_pending: bool,
    /// The state machine may have a record of this session, so ending it requires a `CloseSession`
    /// command.
    pub(crate) is_replicated: bool,
    /// The client is a proxy, which resumes the session elsewhere if this one ends (ADR 0022).
    pub(crate) is_resumable: bool,
    /// Whether the worker's protocol and address have been submitted to the state machine.
    identified: bool,
    /// The number of submitted reserves and pulls that may block and are not applied yet.
    inflight_reserves: usize,
    /// The number of blocked reserves. It exceeds one only while an entry is processed that ends
    /// one wait and begins the next.
    blocked_reserves: usize,
    /// The number of submitted claims that are not applied yet.
    inflight_claims: usize,
    /// The jobs that the session has reserved, according to its replies. A command for any other
    /// job is submitted as a claim.
    reserved_jobs: BTreeSet<JobId>,
    /// Whether the session may have reserved a job that is not in `reserved_jobs`.
    has_untracked_jobs: bool,
    /// For a session of another group's node: that node has passed the reservations with a lower
    /// sequence number to its client.
    pub(crate) confirmed_sequence: u64,
    /// During a drain, the time of the latest request or reply. Reserves are refused while this is
    /// set.
    pub(crate) quiet_since: Option<Instant>,
    /// The batch of the first pending claim, or of the first reserve that may block. While this is
    /// set, the session's requests may join only that batch.
    blocking_batch: Option<u64>,
    /// The jobs that were reserved for the session after its client hung up, and were not reported
    /// to it.
    undelivered_jobs: Vec<JobId>,
    /// The limit for `inflight_reserves`. It drops to one when a reserve blocks, and doubles when a
    /// whole chunk completes without blocking.
    reserve_chunk_size: usize,
    /// A chunk of a large kick is submitted and not yet applied. Later requests must wait.
    kick_inflight: bool,
    /// The queued requests are held back because the Raft log is congested.
    is_held: bool,
    /// The replies that have left their slots and are not in the reply queue yet.
    ready_replies: Vec<SessionReply>,
    /// Whether the session is on the table's list of sessions to drive after the current entry.
    pub(crate) dirty: bool,
    pub(crate) kind: SessionKind,
    /// The client's rights, or `None` if the session is not restricted.
    pub(crate) rights: Option<Arc<ClientRights>>,
    /// The first request has just passed its [`RightsCheck`](super::read::RightsCheck).
    has_passed_check: bool,
    /// The session's tube references, each of which keeps a tube in existence. This list is used
    /// only if [`Self::lists_tube_refs`] is true. Any other session holds references to exactly
    /// [`Self::used`] and [`Self::watched`].
    pub(crate) listed_tube_refs: Vec<(TubeName, TubeRefKind)>,
}

/// The kind of client that a session serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SessionKind {
    /// A beanstalkd connection to this node, in a cluster without a routing table.
    Beanstalk,
    /// The session in this node's own Raft group of a local beanstalkd connection that has a
    /// router.
    Routed,
    /// The session of a client that is connected to a node of another Raft group.
    Remote,
    /// An HTTP, SQS or webhook client.
    Api,
}

impl SessionKind {
    /// Returns whether the session counts as a beanstalkd connection of this node.
    pub(crate) fn is_client_connection(self) -> bool {
        matches!(self, Self::Beanstalk | Self::Routed)
    }

    /// Returns whether the session's client may also have sessions in other groups.
    pub(crate) fn is_sharded(self) -> bool {
        matches!(self, Self::Routed | Self::Remote)
    }
}

/// One unanswered request.
pub(crate) struct Slot {
    pub(crate) request: SessionRequest,
    /// Set for a write of a resumable session.
    tag: Option<Box<WriteTag>>,
    pub(crate) state: RequestState,
    /// When the request's commit timeout started, which is when it could first be submitted.
    pub(crate) waiting_since: Option<Instant>,
    /// Keeps a requeued request from being counted twice.
    stats_recorded: bool,
    /// The request is a submitted reserve that may block, and is counted in
    /// [`SessionState::inflight_reserves`].
    may_block: bool,
    /// The request is a submitted claim, and is counted in [`SessionState::inflight_claims`].
    is_claim: bool,
    /// The request is a reserve whose wait is being canceled, because the rights have changed.
    is_interrupted: bool,
    /// The session that had the job when the claim was applied.
    pub(crate) holder: Option<SessionId>,
    undo: Option<Undo>,
    /// Used only by a kick that runs in chunks.
    kick_progress: KickProgress,
}

impl Slot {
    /// Keeps a submitted request counted after its session has ended, because its batch has a copy.
    /// A request that carries no permit is charged to the body pool.
    pub(crate) fn leave_permit(&self, outbound: &mut Outbound) {
        let RequestState::Submitted { batch } = self.state else {
            return;
        };
        let permit = match self.request.as_beanstalk() {
            Some(Request::Put { body, .. }) if body.len() > limits::UNBUDGETED_BYTES => {
                body.clone()
            }
            _ => {
                let bytes = self.request.memory_bytes();
                outbound
                    .budget
                    .charge("closed sessions", bytes)
                    .attach(Bytes::new())
            }
        };
        outbound.batches.keep_permit(batch, permit);
    }
}

pub(crate) enum RequestState {
    /// Not started yet, or requeued after it was skipped or withdrawn.
    Queued,
    /// Waiting for the batch with this ID to be applied.
    Submitted { batch: u64 },
    /// A reserve or pull that is waiting for a job in the state machine.
    Blocked,
    /// Waiting for a read. Only the first slot can be in this state.
    Reading,
    /// The reply delivers a job, and is withheld until the node's delivery lease covers the given
    /// one.
    AwaitingLease(SessionReply, DeliveryLease),
    /// The reply is known. It is sent after the replies of all earlier slots.
    Done(SessionReply),
}

/// What is needed to revert a request's change to the session's tubes.
#[derive(Clone, Debug, Hash)]
enum Undo {
    Use { previous: TubeName },
    Watch { watch_count: usize, added: bool },
    Ignore { index: usize, tube: TubeName },
    TubeRef,
}

/// The parts of the session table that [`SessionState::drive`] uses.
pub(crate) struct DriveContext<'a> {
    pub(crate) outbound: &'a mut Outbound,
    pub(crate) counters: &'a mut Counters,
    pub(crate) reads: &'a mut Vec<PendingRead>,
    pub(crate) held_jobs: &'a HeldJobs,
    pub(crate) metrics: &'a NodeMetrics,
    pub(crate) drain_mode: bool,
    pub(crate) puts_refused: bool,
    pub(crate) holds: &'a Holds,
    pub(crate) now: Instant,
    /// Requests that have been waiting since this time or longer fail instead of being submitted.
    pub(crate) timeout_cutoff: Option<Instant>,
}

/// Whether a session continues after it was driven.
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
            recent_polls: RecentPolls::default(),
            has_hung_up: false,
            closing: false,
            input_ended: false,
            cancel_pending: false,
            is_replicated: false,
            is_resumable: false,
            identified: false,
            inflight_reserves: 0,
            blocked_reserves: 0,
            inflight_claims: 0,
            reserved_jobs: BTreeSet::new(),
            has_untracked_jobs: false,
            confirmed_sequence: 0,
            quiet_since: None,
            blocking_batch: None,
            undelivered_jobs: Vec::new(),
            reserve_chunk_size: usize::MAX,
            kick_inflight: false,
            is_held: false,
            ready_replies: Vec::new(),
            dirty: false,
            kind: SessionKind::Beanstalk,
            rights: None,
            has_passed_check: false,
            listed_tube_refs: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, request: SessionRequest) {
        let (tag, request) = request.untag();
        self.queued += 1;
        self.queued_bytes += request.memory_bytes();
        self.slots.push_back(Slot {
            request,
            tag,
            state: RequestState::Queued,
            waiting_since: None,
            stats_recorded: false,
            may_block: false,
            is_claim: false,
            is_interrupted: false,
            holder: None,
            undo: None,
            kick_progress: KickProgress::default(),
        });
    }

    /// Converts a slot number to an index into `slots`. Returns `None` if the slot has been
    /// answered and removed.
    pub(crate) fn slot_index(&self, number: u64) -> Option<usize> {
        let index = usize::try_from(number.checked_sub(self.first_slot_number)?).ok()?;
        (index < self.slots.len()).then_some(index)
    }

    /// Returns the estimated size of the queued requests.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns whether a reserve of this session is blocked, or is in flight and may block.
    pub(crate) fn may_be_blocked(&self) -> bool {
        self.inflight_reserves + self.blocked_reserves > 0
    }

    /// Returns whether it is certain that the session has no reservation, no blocked reserve and no
    /// unapplied command.
    pub(crate) fn is_known_idle(&self) -> bool {
        let is_unstarted = self.queued == self.slots.len();
        is_unstarted && self.undelivered_jobs.is_empty() && !self.may_have_jobs()
    }

    /// Returns whether closing the session now would lose no reply, except that of a blocked or
    /// aborted reserve and the requests after it.
    pub(crate) fn can_close(&self) -> bool {
        // A lease outlives its session, so a blocked pull must be canceled and answered first.
        let may_abort = self.blocked_reserves > 0 && self.kind != SessionKind::Api;
        self.slots.is_empty() || may_abort || self.is_wait_aborted()
    }

    /// Returns whether the next reply is a `TIMED_OUT` in a session that is closing, for a reserve
    /// that the node may have canceled early or refused. It closes the connection instead of
    /// sending a false timeout.
    fn is_wait_aborted(&self) -> bool {
        self.closing
            && self.slots.front().is_some_and(|slot| {
                matches!(slot.state, RequestState::Done(SessionReply::TimedOut))
                    && match slot.request.as_beanstalk() {
                        Some(Request::ReserveWithTimeout(Seconds(0))) => self.quiet_since.is_some(),
                        request => request.is_some(),
                    }
            })
    }

    /// Returns whether the session is waiting for a read, which is always in the first slot.
    pub(crate) fn is_reading(&self) -> bool {
        matches!(self.slots.front(), Some(slot) if matches!(slot.state, RequestState::Reading))
    }

    /// Completes the `use` or `watch` at `index`, whose tube reference was applied. If the state
    /// machine rejected the reference, the request is undone and fails.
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

    /// Stores the state machine's reply to the request at `index`.
    pub(crate) fn complete(&mut self, index: usize, reply: SessionReply) {
        let slot = &mut self.slots[index];
        if matches!(slot.state, RequestState::Blocked) {
            self.blocked_reserves = self.blocked_reserves.saturating_sub(1);
        } else if std::mem::replace(&mut slot.may_block, false) {
            self.inflight_reserves = self.inflight_reserves.saturating_sub(1);
            if self.inflight_reserves + self.blocked_reserves == 0 {
                // No reserve of this chunk blocked, so the next chunk may be larger.
                self.reserve_chunk_size = self.reserve_chunk_size.saturating_mul(2);
            }
        }
        if let SessionReply::Reserved { job, .. } = &reply {
            // The job may have been reserved for this session before without being reported. This
            // time it is reported.
            self.undelivered_jobs
                .retain(|undelivered| undelivered != job);
        }
        self.end_claim(index);
        self.track_reservations(index, &reply);
        self.slots[index].state = RequestState::Done(reply);
        self.update_blocking_batch();
    }

    /// Records that the reserve at `index` has blocked in the state machine.
    pub(crate) fn on_blocked(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        slot.state = RequestState::Blocked;
        if std::mem::replace(&mut slot.may_block, false) {
            self.inflight_reserves = self.inflight_reserves.saturating_sub(1);
        }
        self.blocked_reserves += 1;
        self.reserve_chunk_size = 1;
    }

    /// Requeues the request at `index` and all later ones, because the state machine skipped them.
    /// Their commit timeouts restart when they are submitted again.
    pub(crate) fn on_skipped(&mut self, index: usize, outbound: &mut Outbound) {
        self.requeue_from(index, outbound);
        for slot in self.slots.iter_mut().skip(index) {
            slot.waiting_since = None;
        }
        self.reserve_chunk_size = 1;
    }

    /// Returns the index of the oldest blocked reserve.
    pub(crate) fn first_blocked_index(&self) -> Option<usize> {
        self.slots
            .iter()
            .position(|slot| matches!(slot.state, RequestState::Blocked))
    }

    /// Clears `blocking_batch` once no reserve can be blocked and no claim is in flight.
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

    /// Moves the replies at the front of the pipeline to `ready_replies`. It stops at an aborted or
    /// refused reserve.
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

    /// Moves `ready_replies` to the reply queue. Returns true if the caller must arrange their
    /// delivery.
    pub(crate) fn enqueue_replies(&mut self) -> bool {
        if self.ready_replies.is_empty() {
            return false;
        }
        let must_deliver = self.reply_queue.push(self.ready_replies.drain(..));
        self.ready_replies.release_spare();
        self.slots.release_spare();
        self.watched.release_spare();
        self.listed_tube_refs.release_spare();
        must_deliver
    }

    /// Keeps later reserves from blocking, and cancels the one that may be blocked.
    pub(crate) fn on_hang_up(&mut self, outbound: &mut Outbound) {
        self.has_hung_up = true;
        self.cancel_wait(outbound);
    }

    /// Sets the timeout of the queued and submitted routed reserves to zero, so that they do not
    /// block when they are next submitted.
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

    /// Submits a command that ends the blocked reserve, if there may be one and no such command is
    /// pending.
    pub(crate) fn cancel_wait(&mut self, outbound: &mut Outbound) {
        if self.may_be_blocked() && !std::mem::replace(&mut self.cancel_pending, true) {
            let pending = PendingItem::CancelReserve(self.id);
            outbound.batches.push_internal(pending);
        }
    }
}
