//! Starts a session's queued requests, in order. Each is answered locally, started as a read or
//! added to a batch.

use std::time::Instant;

use trellis_queue::{
    BatchItem, Command, Holds,
    managed::{ManagedReply, PullCommand, QueueError},
};
use trellis_types::{Seconds, TubeName, limits};
use trellis_wire::beanstalk::Request;

use super::{
    DriveContext, DriveOutcome, RequestState, SessionState, Undo, authorize::Verdict,
    commands::SlotAction,
};
use crate::{
    CloseReason, Counters, SessionReply, SessionRequest, TubeRefChange,
    request::RequestStats,
    session::{
        Outbound, PendingRead, ReadQuery, SessionKind, batches::PendingItem, tube_refs::TubeRefKind,
    },
    tube_shares::storage::{Admission, Load, NewJobs},
};

/// The number of requests at the front of a pipeline that are submitted even while the log is
/// congested, if none exceeds [`SMALL_REQUEST_BYTES`]. A client may send a few requests and close
/// without reading the replies, which would lose any request that was held back.
const SHORT_PIPELINE: usize = 8;
const SMALL_REQUEST_BYTES: usize = 4 * 1024;

impl SessionState {
    /// Starts queued requests until one must wait, and collects the replies that are ready.
    pub(crate) fn drive(&mut self, context: &mut DriveContext<'_>) -> DriveOutcome {
        self.collect_replies();
        // Requests that are held back by congestion have no timeout of their own, because a busy
        // log must not fail them. They fail when an earlier request times out. Otherwise each of
        // them would wait for a whole timeout in turn.
        let fails_held = std::mem::take(&mut self.is_held) && context.timeout_cutoff.is_some();
        while self.queued > 0 && !self.is_reading() {
            let index = self.slots.len() - self.queued;
            if index == 0
                && matches!(
                    self.slots[0].request,
                    SessionRequest::Beanstalk(Request::Quit)
                )
            {
                return DriveOutcome::Close(CloseReason::Quit);
            }
            if !self.advance(index, fails_held, context) {
                break;
            }
            let slot = &mut self.slots[index];
            slot.waiting_since.get_or_insert(context.now);
            self.queued -= 1;
            self.queued_bytes -= slot.request.memory_bytes();
            if !slot.stats_recorded {
                slot.stats_recorded = true;
                let stats = self.slots[index].request.stats();
                self.record_stats(stats, context.counters);
            }
            if index == 0 {
                self.collect_replies();
            }
        }
        if self.input_ended && self.slots.is_empty() {
            return DriveOutcome::Close(CloseReason::HalfClosed);
        }
        DriveOutcome::Continue
    }

    /// Starts the first queued request, which is at `index`. Returns false if it must stay queued.
    fn advance(&mut self, index: usize, fails_held: bool, context: &mut DriveContext<'_>) -> bool {
        let has_passed_check = std::mem::take(&mut self.has_passed_check);
        let slot = &self.slots[index];
        let timed_out = match (slot.waiting_since, context.timeout_cutoff) {
            (Some(since), Some(cutoff)) => since <= cutoff,
            _ => fails_held,
        };
        let bytes = slot.request.memory_bytes() + self.tube_name_bytes(&slot.request);
        // While a reserve may block or a claim is pending, requests may join only its batch.
        if self.blocking_batch.is_some_and(|blocking_batch| {
            blocking_batch != context.outbound.batches.next_batch_id(bytes)
        }) {
            return false;
        }
        // Requests wait while a kick chunk is in flight. The kick itself waits while it is
        // throttled, unless the session is closing.
        let kick_progress = self.slots[index].kick_progress;
        if self.kick_inflight || (kick_progress.is_throttled(context.now) && !self.closing) {
            return false;
        }
        if !timed_out && self.may_hold(index, bytes) && context.outbound.is_congested() {
            self.is_held = true;
            return false;
        }
        let action = match &self.rights {
            Some(rights) if !has_passed_check => match self.authorize(index, rights, context) {
                Verdict::Allowed => self.action(index),
                Verdict::Refused(reply) => SlotAction::Reply(reply),
                Verdict::Check(_) | Verdict::Wait if timed_out => {
                    SlotAction::Reply(SessionReply::InternalError)
                }
                Verdict::Check(query) => SlotAction::Read(query),
                Verdict::Wait => return false,
            },
            _ => self.action(index),
        };
        let admission = match &action {
            SlotAction::Submit(Command::Put { tube, .. }) if !timed_out => {
                self.admit_put(index, tube, bytes, context)
            }
            _ => Admission::Allowed,
        };
        let action = match admission {
            Admission::Allowed => action,
            Admission::Wait => {
                self.is_held = true;
                return false;
            }
            Admission::Refused(error) => {
                context
                    .outbound
                    .storage_shares
                    .report(context.metrics, &error);
                SlotAction::Reply(SessionReply::OutOfMemory)
            }
        };
        // A requeued reserve is not recorded again, because that would look like an idle round.
        if let SlotAction::Submit(Command::Reserve { tubes, timeout }) = &action
            && !self.slots[index].stats_recorded
        {
            self.recent_polls.record(tubes, *timeout, context.now);
        }
        let state = match action {
            SlotAction::Quit => return false,
            SlotAction::Reply(reply) => RequestState::Done(reply),
            SlotAction::Use(tube) => self.use_tube(index, tube, timed_out, context),
            SlotAction::Watch(tube) => self.watch(index, tube, timed_out, context),
            SlotAction::Ignore(tube) => self.ignore(index, tube, context),
            SlotAction::TubeRef(change) => self.change_tube_ref(index, &change, timed_out, context),
            SlotAction::Read(_) if index > 0 => return false,
            SlotAction::Read(query) => self.start_read(query, context),
            SlotAction::Submit(Command::Put { .. } | Command::Send(_))
                if context.drain_mode && self.kind != SessionKind::Remote =>
            {
                RequestState::Done(SessionReply::Draining)
            }
            SlotAction::Submit(Command::Put { .. }) if context.puts_refused => {
                RequestState::Done(SessionReply::OutOfMemory)
            }
            SlotAction::Submit(Command::Put { .. }) if timed_out => {
                RequestState::Done(SessionReply::Draining)
            }
            // The earlier chunks have taken effect, so the client gets their total rather than an
            // error.
            SlotAction::Submit(Command::KickChunk { .. })
                if (timed_out || self.closing) && kick_progress.kicked > 0 =>
            {
                RequestState::Done(SessionReply::Kicked(kick_progress.kicked))
            }
            SlotAction::Submit(Command::Send(_)) if context.puts_refused => {
                let refused = ManagedReply::Refused(QueueError::StorageLow);
                RequestState::Done(SessionReply::Managed(Box::new(refused)))
            }
            SlotAction::Submit(command) if overtakes_move(&command, context.holds) => {
                RequestState::Done(SessionReply::WrongGroup)
            }
            // This node may lag behind the sender's table, and so lack a hold. The sender retries.
            SlotAction::Submit(Command::Put { tube, .. })
                if self.kind == SessionKind::Remote && context.holds.is_foreign(&tube) =>
            {
                RequestState::Done(SessionReply::WrongGroup)
            }
            SlotAction::Submit(_) if timed_out => RequestState::Done(SessionReply::InternalError),
            // The node is draining, so the reserve is refused.
            SlotAction::Submit(command)
                if self.quiet_since.is_some() && command.properties().takes_jobs =>
            {
                RequestState::Done(SessionReply::TimedOut)
            }
            SlotAction::Submit(command)
                if let Some(holder) = self.slots[index].holder
                    && let Some(job) = command.properties().claimed_job =>
            {
                if index > 0 {
                    return false;
                }
                self.start_read(ReadQuery::Holder(job, holder), context)
            }
            // An unused tube may still exist in the state machine, but must not be found.
            SlotAction::Submit(Command::PauseTube {
                tube,
                lasting: false,
                ..
            }) => {
                if index > 0 {
                    return false;
                }
                self.start_read(ReadQuery::BeforePause(tube), context)
            }
            SlotAction::Submit(Command::Pull(pull)) if index == 0 && is_poll(&pull) => {
                self.start_read(ReadQuery::Poll(vec![pull.tube]), context)
            }
            SlotAction::Submit(Command::Reserve {
                tubes,
                timeout: Some(Seconds(0)),
            }) if index == 0 => self.start_read(ReadQuery::Poll(tubes), context),
            SlotAction::Submit(command) => {
                let properties = command.properties();
                let may_block_session = properties.may_block;
                if may_block_session {
                    if self.inflight_reserves >= self.reserve_chunk_size {
                        return false;
                    }
                    self.inflight_reserves += 1;
                    self.slots[index].may_block = true;
                }
                self.kick_inflight = matches!(command, Command::KickChunk { .. });
                let is_claim = self.needs_claim(&command);
                self.slots[index].is_claim = is_claim;
                self.inflight_claims += usize::from(is_claim);
                self.is_replicated |=
                    may_block_session || properties.takes_jobs || reserves_job(&command, is_claim);
                let batch_id = self.submit(index, command, bytes, context.now, context.outbound);
                if may_block_session || is_claim {
                    self.blocking_batch.get_or_insert(batch_id);
                }
                RequestState::Submitted { batch: batch_id }
            }
        };
        self.slots[index].state = state;
        true
    }

    /// Checks the put at `index` against the client's share of memory and disk.
    fn admit_put(
        &self,
        index: usize,
        tube: &TubeName,
        bytes: usize,
        context: &DriveContext<'_>,
    ) -> Admission {
        let Some(rights) = &self.rights else {
            return Admission::Allowed;
        };
        // Every client is refused then, so this one must not be named as the cause.
        if context.puts_refused {
            return Admission::Allowed;
        }
        let jobs = NewJobs {
            client: &rights.name,
            permissions: &rights.permissions,
            tube,
            load: Load { jobs: 1, bytes },
        };
        let shares = &context.outbound.storage_shares;
        shares.admit(&jobs, context.outbound.load(), self.may_hold(index, bytes))
    }

    /// Returns whether the request at `index` waits while the log is congested.
    fn may_hold(&self, index: usize, bytes: usize) -> bool {
        // No permit covers the watch list that each reserve carries, which can have 200 KiB.
        let is_large = bytes > SMALL_REQUEST_BYTES;
        let is_large_reserve = is_large && self.slots[index].request.properties().is_reserve;
        // Never hold back the oldest request. Held requests are restarted when an earlier request
        // is answered, so the oldest would wait forever.
        index > 0
            && (index >= SHORT_PIPELINE || is_large)
            // Once the client has hung up, writing a reply to its closed socket ends the session,
            // and requests that were not yet submitted would be lost.
            && (!self.has_hung_up || is_large_reserve)
            && !self.closing
            // A request whose timeout is already running must join a batch, because held requests
            // are not checked for timeouts.
            && self.slots[index].waiting_since.is_none()
    }

    fn start_read(&self, query: ReadQuery, context: &mut DriveContext<'_>) -> RequestState {
        context.reads.push(PendingRead {
            connection: self.id,
            slot: self.first_slot_number,
            query,
            waiting_since: self.slots[0].waiting_since.unwrap_or(context.now),
        });
        RequestState::Reading
    }

    fn submit(
        &mut self,
        index: usize,
        command: Command,
        bytes: usize,
        now: Instant,
        outbound: &mut Outbound,
    ) -> u64 {
        let is_claim = self.slots[index].is_claim;
        if reserves_job(&command, is_claim) {
            self.identify(outbound);
        }
        let command = self.slots[index].wrap(command);
        self.is_replicated |= matches!(command, Command::Numbered(_) | Command::Resume(_));
        let waiting_since = *self.slots[index].waiting_since.get_or_insert(now);
        let item = BatchItem {
            connection: self.id,
            command,
        };
        let pending = PendingItem::Request {
            connection: self.id,
            slot: self.first_slot_number + index as u64,
        };
        outbound
            .batches
            .push(&item, pending, Some(waiting_since), bytes)
    }

    /// Submits the worker's protocol and address, once per session.
    fn identify(&mut self, outbound: &mut Outbound) {
        // While `blocking_batch` is set, an extra item could push the request itself into the next
        // batch.
        if self.identified || self.blocking_batch.is_some() {
            return;
        }
        self.identified = true;
        let pending = PendingItem::Identify(self.id, self.reply_queue.worker());
        outbound.batches.push_internal(pending);
    }

    /// Submits a poll or a `pause-tube` through the log, because its read could not answer it.
    pub(crate) fn submit_after_read(
        &mut self,
        index: usize,
        now: Instant,
        outbound: &mut Outbound,
    ) {
        let SlotAction::Submit(command) = self.action(index) else {
            return;
        };
        // A pipelined `use` may leave the tube before the pause is applied.
        if let Command::PauseTube { tube, .. } = &command {
            outbound.tubes.on_paused(tube);
        }
        let request = &self.slots[index].request;
        let bytes = request.memory_bytes() + self.tube_name_bytes(request);
        self.is_replicated |= command.properties().takes_jobs;
        let batch = self.submit(index, command, bytes, now, outbound);
        self.slots[index].state = RequestState::Submitted { batch };
    }

    fn use_tube(
        &mut self,
        index: usize,
        tube: TubeName,
        timed_out: bool,
        context: &mut DriveContext<'_>,
    ) -> RequestState {
        if timed_out && !context.outbound.tubes.is_confirmed(&tube) {
            return RequestState::Done(SessionReply::InternalError);
        }
        let previous = std::mem::replace(&mut self.used, tube.clone());
        self.add_tube_ref(&tube, TubeRefKind::Use, context.outbound);
        let state = self.ensure_tube_ref(index, &tube, SessionReply::Using(tube.clone()), context);
        self.remove_tube_ref(&previous, TubeRefKind::Use, context.outbound);
        self.slots[index].undo = Some(Undo::Use { previous });
        state
    }

    fn watch(
        &mut self,
        index: usize,
        tube: TubeName,
        timed_out: bool,
        context: &mut DriveContext<'_>,
    ) -> RequestState {
        if timed_out && !context.outbound.tubes.is_confirmed(&tube) {
            return RequestState::Done(SessionReply::InternalError);
        }
        let added = !self.watched.contains(&tube);
        if added && self.watched.len() >= limits::WATCH_NAMES_MAX_DEFAULT {
            // Every reserve carries the whole watch list, so the list must stay within a reserve's
            // limit.
            return RequestState::Done(SessionReply::OutOfMemory);
        }
        if added {
            self.watched.push(tube.clone());
            self.add_tube_ref(&tube, TubeRefKind::Watch, context.outbound);
        }
        let watch_count = self.watched.len();
        let state =
            self.ensure_tube_ref(index, &tube, SessionReply::Watching(watch_count), context);
        self.slots[index].undo = Some(Undo::Watch { watch_count, added });
        state
    }

    /// Adds or removes a tube reference for a router, which tracks the client's tubes itself.
    fn change_tube_ref(
        &mut self,
        index: usize,
        change: &TubeRefChange,
        timed_out: bool,
        context: &mut DriveContext<'_>,
    ) -> RequestState {
        let (tube, kind) = (&change.tube, TubeRefKind::from_change(change));
        let reply = SessionReply::Using(tube.clone());
        if !change.is_add {
            if self.remove_tube_ref(tube, kind, context.outbound) {
                self.slots[index].undo = Some(Undo::TubeRef);
            }
            return RequestState::Done(reply);
        }
        if timed_out && !context.outbound.tubes.is_confirmed(tube) {
            return RequestState::Done(SessionReply::InternalError);
        }
        self.add_tube_ref(tube, kind, context.outbound);
        let state = self.ensure_tube_ref(index, tube, reply, context);
        self.slots[index].undo = Some(Undo::TubeRef);
        state
    }

    /// Completes the request with `reply` if the tube's replicated reference is confirmed.
    /// Otherwise submits the reference, and the request waits for it.
    fn ensure_tube_ref(
        &mut self,
        index: usize,
        tube: &TubeName,
        reply: SessionReply,
        context: &mut DriveContext<'_>,
    ) -> RequestState {
        if context.outbound.tubes.is_confirmed(tube) || self.lacks_tube_ref(tube) {
            return RequestState::Done(reply);
        }
        let waiting_since = *self.slots[index].waiting_since.get_or_insert(context.now);
        let waiter = (self.id, self.first_slot_number + index as u64);
        let batch_id =
            context
                .outbound
                .submit_tube_ref(tube.clone(), true, Some(waiter), Some(waiting_since));
        RequestState::Submitted { batch: batch_id }
    }

    fn ignore(
        &mut self,
        index: usize,
        tube: TubeName,
        context: &mut DriveContext<'_>,
    ) -> RequestState {
        if self.watched.len() == 1 && self.watched[0] == tube {
            return RequestState::Done(SessionReply::NotIgnored);
        }
        if let Some(position) = self.watched.iter().position(|name| *name == tube) {
            self.watched.swap_remove(position);
            self.remove_tube_ref(&tube, TubeRefKind::Watch, context.outbound);
            self.slots[index].undo = Some(Undo::Ignore {
                index: position,
                tube,
            });
        }
        RequestState::Done(SessionReply::Watching(self.watched.len()))
    }

    /// Adds a request to the node's statistics.
    pub(crate) fn record_stats(&mut self, stats: RequestStats, counters: &mut Counters) {
        if let Some(counter) = stats.counter {
            counters.count(counter);
        }
        if stats.marks_producer && !std::mem::replace(&mut self.is_producer, true) {
            counters.producers += 1;
        }
        if stats.marks_worker {
            self.mark_worker(counters);
        }
    }

    /// Estimates the bytes of the tube names that a request's command carries.
    fn tube_name_bytes(&self, request: &SessionRequest) -> usize {
        let beanstalk = match request {
            SessionRequest::Beanstalk(beanstalk) => beanstalk,
            SessionRequest::Routed(routed) => {
                let names = routed.watched.iter().chain([&routed.used]);
                return names.map(|name| name.as_str().len() + 2).sum();
            }
            _ => return 0,
        };
        match beanstalk {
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

/// Returns whether a beanstalkd command may leave its session with a new reservation.
fn reserves_job(command: &Command, is_claim: bool) -> bool {
    command.properties().is_reserve || (is_claim && matches!(command, Command::Touch { .. }))
}

/// Returns whether a pull neither waits nor has an idempotency key to record. If it finds no
/// message, it needs no log entry.
fn is_poll(pull: &PullCommand) -> bool {
    pull.wait == Some(Seconds(0)) && pull.idempotency_key.is_none()
}

/// Whether `command` would add a new job to a tube whose older jobs a move is still importing.
fn overtakes_move(command: &Command, holds: &Holds) -> bool {
    match command {
        Command::Put { tube, .. } => holds.contains(tube),
        Command::Send(send) => {
            holds.contains(&send.tube)
                && send
                    .messages
                    .iter()
                    .any(|message| message.imported.is_none())
        }
        _ => false,
    }
}
