//! Model checker support for [`SessionState`].

use std::{
    hash::{Hash, Hasher},
    mem::discriminant,
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use trellis_consensus::PinnedBody;

use super::{RequestState, SessionState, Slot};
use crate::{
    SessionReply, SessionRequest,
    reply_queue::ReplyQueue,
    session::{batches::BatchQueue, model::summarize_reply},
};

impl SessionState {
    /// Copies the session, giving it another reply queue. Replies that have already left their
    /// slots are not copied.
    pub(crate) fn fork(&self, reply_queue: Arc<ReplyQueue>) -> Self {
        Self {
            id: self.id,
            reply_queue,
            slots: self.slots.iter().map(Slot::fork).collect(),
            first_slot_number: self.first_slot_number,
            queued: self.queued,
            queued_bytes: self.queued_bytes,
            used: self.used.clone(),
            watched: self.watched.clone(),
            is_producer: self.is_producer,
            is_worker: self.is_worker,
            recent_polls: self.recent_polls.clone(),
            has_hung_up: self.has_hung_up,
            closing: self.closing,
            input_ended: self.input_ended,
            cancel_pending: self.cancel_pending,
            is_replicated: self.is_replicated,
            is_resumable: self.is_resumable,
            identified: self.identified,
            inflight_reserves: self.inflight_reserves,
            blocked_reserves: self.blocked_reserves,
            inflight_claims: self.inflight_claims,
            reserved_jobs: self.reserved_jobs.clone(),
            has_untracked_jobs: self.has_untracked_jobs,
            confirmed_sequence: self.confirmed_sequence,
            quiet_since: self.quiet_since,
            blocking_batch: self.blocking_batch,
            undelivered_jobs: self.undelivered_jobs.clone(),
            reserve_chunk_size: self.reserve_chunk_size,
            kick_inflight: self.kick_inflight,
            is_held: self.is_held,
            ready_replies: Vec::new(),
            dirty: self.dirty,
            kind: self.kind,
            rights: self.rights.clone(),
            has_passed_check: self.has_passed_check,
            listed_tube_refs: self.listed_tube_refs.clone(),
        }
    }

    /// Hashes the state that determines the session's behavior in the model.
    pub(crate) fn fingerprint(&self, batches: &BatchQueue, start: Instant, hash: &mut impl Hasher) {
        (self.id, self.first_slot_number, self.queued).hash(hash);
        (&self.used, &self.watched).hash(hash);
        (
            (self.has_hung_up, self.is_held),
            self.closing,
            self.input_ended,
            self.cancel_pending,
            self.is_replicated,
            self.identified,
        )
            .hash(hash);
        (
            self.inflight_reserves,
            self.blocked_reserves,
            self.reserve_chunk_size,
            self.kick_inflight,
        )
            .hash(hash);
        (&self.undelivered_jobs, &self.reserved_jobs).hash(hash);
        self.has_untracked_jobs.hash(hash);
        self.confirmed_sequence.hash(hash);
        self.blocking_batch.map(|id| batches.age_of(id)).hash(hash);
        for slot in &self.slots {
            // The kind of request is enough. Simulated clients follow a script, so the slot number
            // determines the arguments.
            match &slot.request {
                SessionRequest::Beanstalk(request) => discriminant(request).hash(hash),
                SessionRequest::Invalid { error, .. } => discriminant(error).hash(hash),
                SessionRequest::Command(command) => discriminant(&**command).hash(hash),
                SessionRequest::Routed(routed) => discriminant(&routed.request).hash(hash),
                SessionRequest::TubeRef(change) => (change.is_watch, change.is_add).hash(hash),
                SessionRequest::Numbered(tag, _) => tag.write.hash(hash),
            }
            (slot.may_block, &slot.undo, slot.kick_progress).hash(hash);
            (slot.is_claim, slot.holder).hash(hash);
            slot.waiting_since
                .map(|since| since.duration_since(start))
                .hash(hash);
            match &slot.state {
                RequestState::Queued => 0_u8.hash(hash),
                RequestState::Submitted { batch } => (1_u8, batches.age_of(*batch)).hash(hash),
                RequestState::Blocked => 2_u8.hash(hash),
                RequestState::Reading => 3_u8.hash(hash),
                RequestState::Done(reply) => (4_u8, summarize_reply(reply)).hash(hash),
                RequestState::AwaitingLease(reply, lease) => {
                    (5_u8, summarize_reply(reply), lease).hash(hash)
                }
            }
        }
    }

    /// Breaks the design on purpose: lets requests join later batches while a reserve may be
    /// blocked.
    pub(crate) fn clear_blocking_batch(&mut self) {
        self.blocking_batch = None;
        self.reserve_chunk_size = usize::MAX;
    }

    /// Records that the submitted request with this slot number is now in the batch `batch_id`.
    pub(crate) fn move_to_batch(&mut self, slot: u64, batch_id: u64) {
        if let Some(index) = self.slot_index(slot)
            && let RequestState::Submitted {
                batch: submitted_in,
            } = &mut self.slots[index].state
        {
            *submitted_in = batch_id;
        }
    }

    /// Returns whether the first slot is blocked and no later request is in progress, or `None` if
    /// there are no slots.
    pub(crate) fn is_only_blocked(&self) -> Option<bool> {
        let mut states = self.slots.iter().map(|slot| &slot.state);
        let front = states.next()?;
        Some(
            matches!(front, RequestState::Blocked)
                && states
                    .all(|state| matches!(state, RequestState::Queued | RequestState::Done(_))),
        )
    }
}

impl Slot {
    fn fork(&self) -> Self {
        Self {
            request: self.request.clone(),
            tag: self.tag.clone(),
            state: match &self.state {
                RequestState::Queued => RequestState::Queued,
                RequestState::Submitted { batch } => RequestState::Submitted { batch: *batch },
                RequestState::Blocked => RequestState::Blocked,
                RequestState::Reading => RequestState::Reading,
                RequestState::Done(reply) => RequestState::Done(clone_reply(reply)),
                RequestState::AwaitingLease(reply, lease) => {
                    RequestState::AwaitingLease(clone_reply(reply), *lease)
                }
            },
            waiting_since: self.waiting_since,
            stats_recorded: self.stats_recorded,
            may_block: self.may_block,
            is_claim: self.is_claim,
            is_interrupted: self.is_interrupted,
            holder: self.holder,
            undo: self.undo.clone(),
            kick_progress: self.kick_progress,
        }
    }
}

/// Clones a reply. Bodies are replaced by empty ones, because the model does not read them.
fn clone_reply(reply: &SessionReply) -> SessionReply {
    let body = || PinnedBody::from_bytes(Bytes::new());
    match reply {
        SessionReply::Inserted(job) => SessionReply::Inserted(*job),
        SessionReply::Using(tube) => SessionReply::Using(tube.clone()),
        SessionReply::Watching(count) => SessionReply::Watching(*count),
        SessionReply::NotIgnored => SessionReply::NotIgnored,
        SessionReply::Reserved { job, .. } => SessionReply::Reserved {
            job: *job,
            body: body(),
            reservation: crate::Reservation::default(),
        },
        SessionReply::Found { job, .. } => SessionReply::Found {
            job: *job,
            body: body(),
        },
        SessionReply::DeadlineSoon => SessionReply::DeadlineSoon,
        SessionReply::TimedOut => SessionReply::TimedOut,
        SessionReply::Deleted => SessionReply::Deleted,
        SessionReply::Released => SessionReply::Released,
        SessionReply::Buried => SessionReply::Buried,
        SessionReply::Touched => SessionReply::Touched,
        SessionReply::Kicked(count) => SessionReply::Kicked(*count),
        SessionReply::KickedJob => SessionReply::KickedJob,
        SessionReply::Paused => SessionReply::Paused,
        SessionReply::NotFound => SessionReply::NotFound,
        SessionReply::OutOfMemory => SessionReply::OutOfMemory,
        SessionReply::InternalError => SessionReply::InternalError,
        SessionReply::Draining => SessionReply::Draining,
        SessionReply::WrongGroup => SessionReply::WrongGroup,
        SessionReply::JobStats(view) => SessionReply::JobStats(view.clone()),
        SessionReply::TubeStats(stats) => SessionReply::TubeStats(stats.clone()),
        SessionReply::ServerStats(stats) => SessionReply::ServerStats(stats.clone()),
        SessionReply::Tubes(tubes) => SessionReply::Tubes(tubes.clone()),
        SessionReply::Invalid(error) => SessionReply::Invalid(*error),
        SessionReply::Managed(managed) => SessionReply::Managed(managed.clone()),
        SessionReply::NotResumed(refusal) => SessionReply::NotResumed(*refusal),
        SessionReply::Resumed(_) => unreachable!("the model has no proxies"),
        // The model has no managed queues.
        SessionReply::Pulled(_) => SessionReply::Pulled(Vec::new()),
    }
}
