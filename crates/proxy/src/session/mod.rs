//! The decisions for one client: what to send to its node, when to move to another one, and when to
//! give up.
//!
//! A [`Session`] decodes the client's commands, sends them to the node through a [`Pipeline`], and
//! passes the replies back. When the node fails, it asks its caller for another one. There it
//! restores the tubes, sends `trellis-resume`, passes on the replies that the cluster has recorded,
//! and repeats the remaining commands (ADR 0022).
//!
//! Invariants:
//! - The client gets exactly one complete reply to each command, in order, or its connection is
//!   closed.
//! - `quit` and `trellis-end`, which delete the cluster's record of the session, are sent only when
//!   every command has its reply.
//!
//! This module does no I/O and reads no clock. The caller reports events, calls
//! [`Session::advance`], and writes the output buffers.

mod client_state;
mod early_replies;
mod failure;
mod pipeline;
mod shutdown;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use trellis_types::ResumeRequest;
use trellis_wire::beanstalk::{
    DecodeStep, Decoder, Reply, Request,
    client::{NodeMessage, ReplyDecoder, encode_request},
    proxy::{HEARTBEAT_INTERVAL_MS, Notice, ProxyMessage, SessionReport, Welcome},
};

pub(crate) use self::failure::Failure;
use self::{
    client_state::ClientState,
    early_replies::EarlyReplies,
    pipeline::{Command, CommandKind, Pipeline},
};

/// A node that has sent nothing for this long has missed two heartbeats, and may have failed.
const SILENCE_MAX: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS * 5 / 2);

/// How much longer a client with a job of another group waits for a silent node. That group notices
/// the silence within 4 s, and only then lets the worker take over its job.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);

/// How long a session that has found a better node waits for the replies to its writes. A slow node
/// keeps sending heartbeats, so nothing else would limit the wait.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(5);

/// No further command is sent while the client has this many bytes of replies to read.
const UNREAD_REPLY_BYTES_MAX: usize = 64 * 1024;

/// A session fails after this many moves without a reply or heartbeat in between. A command that
/// makes every node close the connection would otherwise be repeated forever.
const FRUITLESS_MOVES_MAX: u32 = 20;

/// What the caller must do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Keep using the current node.
    Stay,
    /// Look for another node, and keep using the current one meanwhile.
    Search,
    /// Call [`Session::switch`] with the node that was found.
    Switch,
    /// Write the remaining replies, and close the client's connection.
    Close(Result<(), Failure>),
}

/// Why a session leaves its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MoveReason {
    Lost,
    Silent,
    Draining,
}

/// The state of the connection to the current node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Active,
    /// The node's replies to this many `use`, `watch` and `ignore` commands come next.
    RestoringTubes(usize),
    /// The reply to `trellis-resume` comes next.
    Resuming,
    /// This many recorded replies come next.
    Replaying(usize),
    /// The session has been ended, and the node is about to close or keep the connection.
    Ending,
    /// The session has ended, and the node has kept the connection.
    Spare,
    Lost,
}

/// How much of its input the client has sent. The variants are in the order in which they can
/// occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Open,
    /// The client has half-closed, but some of its input is still unread.
    HungUp,
    /// All input has been read.
    Ended,
    /// The client has gone, so replies are discarded.
    Lost,
}

#[derive(Default)]
struct Shutdown {
    is_stopping: bool,
    closing_since: Option<Instant>,
    can_hand_over: bool,
    /// The commands that restore the session in the next process.
    handover: Option<String>,
    /// The current node knows of the stop, and so has ended the session's reserve.
    has_told_node: bool,
    /// The client's oldest unanswered command, if it is a reserve that no node will answer.
    refused: Option<RefusedReserve>,
}

#[derive(Clone, Copy)]
struct RefusedReserve {
    has_timeout: bool,
    reply_at: Instant,
}

pub(crate) struct Session {
    /// The bytes to write to the client.
    pub(crate) to_client: BytesMut,
    /// The bytes to write to the current node.
    pub(crate) to_node: BytesMut,
    /// The caller would keep the connection to the node for another session.
    pub(crate) wants_spare: bool,
    requests: Decoder,
    replies: ReplyDecoder,
    /// The command that has been decoded and must wait for earlier ones.
    next: Option<Command>,
    input: Input,
    pipeline: Pipeline,
    client: ClientState,
    early_replies: EarlyReplies,
    /// See [`Self::take_early_reply_count`].
    early_reply_count: u64,
    /// This many of the next replies are to commands from a handover.
    hidden_replies: usize,
    /// The current node's welcome, with its latest heartbeat.
    node: Welcome,
    link: Link,
    /// The current node is draining or slow.
    must_leave: bool,
    /// Set while a better node is ready: when the session moves even if writes are unanswered.
    leave_at: Option<Instant>,
    /// The number of attempts to resume the session.
    generation: u64,
    /// See [`FRUITLESS_MOVES_MAX`].
    fruitless_moves: u32,
    /// When the current node last sent anything.
    heard_at: Instant,
    /// The number of bytes that have been written to the current node.
    written_bytes: u64,
    /// The current node reports that it has read only this many of them, since this time.
    stalled: Option<(u64, Instant)>,
    /// The client's jobs are older than the previous heartbeat, so the next one accounts for them.
    are_jobs_known: bool,
    /// When the client last sent a command or got a reply.
    active_at: Instant,
    /// Set while the session has no working node: why, and since when.
    outage: Option<(MoveReason, Instant)>,
    completed_move: Option<(MoveReason, Duration)>,
    resume_timeout: Duration,
    shutdown: Shutdown,
    result: Option<Result<(), Failure>>,
}

impl Session {
    pub(crate) fn new(node: Welcome, resume_timeout: Duration, now: Instant) -> Self {
        Self {
            to_client: BytesMut::new(),
            to_node: BytesMut::new(),
            wants_spare: false,
            requests: Decoder::new(node.body_bytes_max),
            replies: ReplyDecoder::new(),
            next: None,
            input: Input::Open,
            pipeline: Pipeline::default(),
            client: ClientState::default(),
            early_replies: EarlyReplies::default(),
            early_reply_count: 0,
            hidden_replies: 0,
            must_leave: node.is_slow,
            leave_at: None,
            node,
            link: Link::Active,
            generation: 0,
            fruitless_moves: 0,
            heard_at: now,
            written_bytes: 0,
            stalled: None,
            are_jobs_known: false,
            active_at: now,
            outage: None,
            completed_move: None,
            resume_timeout,
            shutdown: Shutdown::default(),
            result: None,
        }
    }

    /// Returns the ID of the only cluster that can resume this session.
    pub(crate) fn cluster(&self) -> &str {
        &self.node.cluster
    }

    /// Returns whether another node could resume the session. Otherwise a node of any group lets
    /// the client take over its jobs.
    pub(crate) fn can_move(&self) -> bool {
        !self.client.has_jobs_outside(self.node.group)
    }

    /// Returns whether the connection to the current node is still open.
    pub(crate) fn is_linked(&self) -> bool {
        self.link != Link::Lost
    }

    /// Returns whether the current node is lost or silent, so that even a slow one is better.
    pub(crate) fn has_failed(&self, now: Instant) -> bool {
        self.link == Link::Lost || now >= self.silent_at()
    }

    /// Returns when the current node counts as silent, because nothing arrives from it or at it.
    fn silent_at(&self) -> Instant {
        self.stalled.map_or(self.heard_at, |(_, since)| since) + SILENCE_MAX
    }

    /// Returns whether the caller should read from the client.
    pub(crate) fn wants_input(&self) -> bool {
        self.next.is_none() && self.input < Input::Ended
    }

    pub(crate) fn has_hung_up(&self) -> bool {
        self.input >= Input::HungUp
    }

    pub(crate) fn is_client_lost(&self) -> bool {
        self.input == Input::Lost
    }

    /// Returns why the session has moved and how long that took, once after each move.
    pub(crate) fn take_completed_move(&mut self) -> Option<(MoveReason, Duration)> {
        self.completed_move.take()
    }

    /// Returns the number of early replies since the previous call.
    pub(crate) fn take_early_reply_count(&mut self) -> u64 {
        std::mem::take(&mut self.early_reply_count)
    }

    /// Returns whether another session may use the connection to the current node.
    pub(crate) fn is_link_spare(&self) -> bool {
        self.link == Link::Spare && !self.must_leave
    }

    /// Records that the client's first command was sent to the node together with the hello.
    pub(crate) fn on_first_command_sent(&mut self, now: Instant) {
        self.decode_next();
        if let Some(command) = self.next.take() {
            let mut sent = BytesMut::new();
            self.pipeline
                .send(command, self.node.heartbeat, now, &mut sent);
            self.on_written(sent.len());
        }
    }

    pub(crate) fn on_client_bytes(&mut self, bytes: &[u8], now: Instant) {
        self.active_at = now;
        self.requests.feed(bytes);
    }

    /// Handles a half-close that was detected before all of the client's input was read.
    pub(crate) fn on_hang_up(&mut self) {
        self.raise_input(Input::HungUp);
    }

    pub(crate) fn on_input_ended(&mut self) {
        self.raise_input(Input::Ended);
    }

    /// Handles a client whose connection has broken. The commands that were not sent yet are
    /// dropped.
    pub(crate) fn on_client_lost(&mut self) {
        self.to_client.clear();
        self.drop_client();
    }

    /// Returns whether [`Self::abandon`] would change anything.
    pub(crate) fn may_be_abandoned(&self) -> bool {
        self.has_hung_up() && !(self.is_client_lost() && self.client.has_jobs())
    }

    /// Gives up on a client that has hung up while no node is usable. A session with jobs still
    /// resumes, which releases them.
    pub(crate) fn abandon(&mut self) {
        self.drop_client();
        if !self.client.has_jobs() {
            self.finish(Ok(()));
        }
    }

    /// Records that `count` bytes of [`Self::to_node`] have been written.
    pub(crate) fn on_written(&mut self, count: usize) {
        self.written_bytes += count as u64;
    }

    fn drop_client(&mut self) {
        self.next = None;
        self.shutdown.refused = None;
        self.raise_input(Input::Lost);
    }

    fn raise_input(&mut self, input: Input) {
        if !self.has_hung_up() && !matches!(self.link, Link::Ending | Link::Lost) {
            ProxyMessage::HangUp.encode(&mut self.to_node);
        }
        self.input = self.input.max(input);
    }

    pub(crate) fn on_node_lost(&mut self, now: Instant) {
        if self.link == Link::Ending {
            return self.finish(Ok(()));
        }
        self.link = Link::Lost;
        self.outage.get_or_insert((MoveReason::Lost, now));
    }

    pub(crate) fn on_node_bytes(&mut self, bytes: &[u8], now: Instant) {
        self.heard_at = now;
        self.replies.feed(bytes);
        while self.result.is_none()
            && let Some(message) = self.replies.step_with_notices()
        {
            let message = message.map_err(|error| Failure::Protocol(error.to_string()));
            if let Err(failure) = message.and_then(|message| self.on_node_message(message, now)) {
                self.finish(Err(failure));
            }
        }
        if self.link == Link::Active && !bytes.is_empty() && now < self.silent_at() {
            self.outage = None;
        }
        release_if_empty(self.replies.buffer_mut());
    }

    fn on_node_message(&mut self, message: NodeMessage, now: Instant) -> Result<(), Failure> {
        use NodeMessage::{Notice as FromNode, Reply as ForClient};

        match (message, self.link) {
            (FromNode(Notice::Heartbeat(heartbeat, report)), _) => {
                self.node.heartbeat = heartbeat;
                self.on_report(report, now);
                self.fruitless_moves = 0;
            }
            (FromNode(Notice::Leave), _) => self.must_leave = true,
            (FromNode(Notice::Spare), Link::Ending) => {
                self.link = Link::Spare;
                self.finish(Ok(()));
            }
            (FromNode(Notice::NotResumed(refusal)), _) => return Err(Failure::Refused(refusal)),
            (FromNode(Notice::Resumed(count)), Link::Resuming) if count <= self.pipeline.len() => {
                self.expect(Link::Replaying(count), now);
            }
            (ForClient(Reply::Using(_) | Reply::Watching(_)), Link::RestoringTubes(count)) => {
                self.expect(Link::RestoringTubes(count - 1), now);
            }
            (ForClient(_), Link::RestoringTubes(_)) => return Err(Failure::TubeRefused),
            (ForClient(reply), Link::Replaying(count)) => {
                self.deliver(&reply, now);
                self.expect(Link::Replaying(count - 1), now);
            }
            (ForClient(reply), Link::Active | Link::Ending)
                if self.early_replies.has_unconfirmed() =>
            {
                self.stalled = None;
                self.early_replies.confirm(&reply)?;
            }
            (ForClient(reply), Link::Active) if !self.pipeline.is_empty() => {
                self.deliver(&reply, now)
            }
            // The message is not quoted, because it may contain the body of a job.
            (_, link) => {
                return Err(Failure::Protocol(format!(
                    "unexpected message in the state {link:?}"
                )));
            }
        }
        Ok(())
    }

    fn on_report(&mut self, report: SessionReport, now: Instant) {
        if self.are_jobs_known && !report.has_jobs {
            self.client.forget_jobs();
        }
        self.are_jobs_known = self.link == Link::Active;
        let read_bytes = report.read_bytes.filter(|read| *read < self.written_bytes);
        if read_bytes != self.stalled.map(|(read, _)| read) {
            self.stalled = read_bytes.map(|read| (read, now));
        }
    }

    fn deliver(&mut self, reply: &Reply, now: Instant) {
        self.active_at = now;
        self.fruitless_moves = 0;
        self.stalled = None;
        self.are_jobs_known &= !matches!(reply, Reply::Reserved { .. } | Reply::Touched);
        if let Some(Command::Valid(request)) = self.pipeline.pop() {
            self.client.on_reply(&request, reply);
            self.early_replies.on_reply(&request, reply, now);
            if self.shutdown.has_told_node && *reply == Reply::TimedOut {
                return self.refuse_reserve(&request, now);
            }
        }
        if self.hidden_replies > 0 {
            self.hidden_replies -= 1;
            if !matches!(reply, Reply::Using(_) | Reply::Watching(_)) {
                self.finish(Err(Failure::TubeRefused));
            }
        } else if !self.is_client_lost() {
            reply.encode(&mut self.to_client);
        }
    }

    /// Moves the session to the node that has sent `welcome`. Nothing more is taken from the
    /// previous node.
    pub(crate) fn switch(&mut self, welcome: Welcome, now: Instant) {
        self.outage.get_or_insert((MoveReason::Draining, now));
        self.fruitless_moves += 1;
        if self.fruitless_moves > FRUITLESS_MOVES_MAX {
            self.finish(Err(Failure::ClosedRepeatedly));
        }
        (self.must_leave, self.leave_at) = (welcome.is_slow, None);
        self.requests.set_body_bytes_max(welcome.body_bytes_max);
        self.node = welcome;
        self.shutdown.has_told_node = false;
        (self.heard_at, self.written_bytes, self.stalled) = (now, 0, None);
        self.are_jobs_known = false;
        self.replies = ReplyDecoder::new();
        self.early_replies = EarlyReplies::default();
        self.to_node.clear();
        if self.has_hung_up() {
            ProxyMessage::HangUp.encode(&mut self.to_node);
        }
        // The tubes come first, so that an empty tube does not lose its last reference in between.
        let requests = self.client.restoring_requests();
        for request in &requests {
            encode_request(request, &mut self.to_node);
        }
        if self.pipeline.has_sent_writes() {
            self.generation += 1;
            let request = ResumeRequest {
                generation: self.generation,
                first_unanswered: self.pipeline.first_unanswered(),
                time: self
                    .pipeline
                    .oldest_write_time()
                    .unwrap_or(self.node.heartbeat.time),
                has_jobs: self.client.has_jobs(),
                has_hung_up: self.has_hung_up(),
            };
            ProxyMessage::Resume(request).encode(&mut self.to_node);
        }
        self.expect(Link::RestoringTubes(requests.len()), now);
    }

    /// Enters a stage of resuming, or a later one if no reply is left to wait for.
    fn expect(&mut self, stage: Link, now: Instant) {
        self.link = match stage {
            Link::RestoringTubes(0) if self.pipeline.has_sent_writes() => Link::Resuming,
            Link::RestoringTubes(0) | Link::Replaying(0) => {
                let routing_version = self.node.heartbeat.routing_version;
                self.pipeline
                    .repeat(routing_version, now, &mut self.to_node);
                self.completed_move = self
                    .outage
                    .take()
                    .map(|(reason, since)| (reason, now - since));
                Link::Active
            }
            stage => stage,
        };
    }

    /// Sends the commands that may be sent, and decides whether to stay on the current node.
    /// `has_other_node` means that the search has found one.
    pub(crate) fn advance(&mut self, has_other_node: bool, now: Instant) -> Step {
        let is_silent = now >= self.silent_at();
        if is_silent {
            self.outage.get_or_insert((MoveReason::Silent, now));
        }
        let has_failed = self.has_failed(now);
        let can_move = self.can_move();
        let is_leaving = self.must_leave && self.link == Link::Active && can_move;
        self.leave_at = (is_leaving && has_other_node)
            .then(|| self.leave_at.unwrap_or(now + LAST_WRITES_TIMEOUT));
        // With shards, leaving could lose the reply to a write that cannot be repeated.
        let is_unsharded = self.node.heartbeat.routing_version == 0;
        let is_overdue = is_unsharded && self.leave_at.is_some_and(|at| now >= at);

        self.decode_next();
        self.advance_shutdown(now);
        // A command for a silent node would carry an old time, and one for a draining node would
        // delay the move.
        let is_active = self.link == Link::Active && self.result.is_none();
        if is_active && !is_silent && !(is_leaving && has_other_node) {
            self.send_commands(now);
        }
        if has_failed && (self.link == Link::Ending || (self.is_done() && !self.client.has_jobs()))
        {
            self.finish(Ok(()));
        }
        // Once another node works, the worker can take over its job there, but only for a while.
        let can_take_over = has_other_node && now >= self.silent_at() + TAKEOVER_DELAY;
        if !can_move && (self.link == Link::Lost || can_take_over) {
            self.finish(Err(Failure::JobOfOtherGroup));
        }
        if self
            .outage
            .is_some_and(|(_, since)| now >= since + self.resume_timeout)
        {
            self.finish(Err(Failure::NoNode));
        }

        match &self.result {
            Some(result) => Step::Close(result.clone()),
            None if !(is_leaving || has_failed) => Step::Stay,
            // A working node finishes its writes first, because one that went to another group
            // could not be repeated.
            None if has_other_node
                && can_move
                && (has_failed || is_overdue || self.pipeline.oldest_write_time().is_none()) =>
            {
                Step::Switch
            }
            None => Step::Search,
        }
    }

    /// Returns when to call [`Self::advance`] if no event occurs.
    pub(crate) fn deadline(&self, now: Instant) -> Instant {
        let deadlines = [
            Some(self.silent_at()),
            Some(self.silent_at() + TAKEOVER_DELAY),
            self.outage.map(|(_, since)| since + self.resume_timeout),
            self.leave_at,
            self.hand_over_at(),
            self.disconnect_at(),
            self.shutdown.refused.map(|reserve| reserve.reply_at),
        ];
        let future = deadlines.into_iter().flatten().filter(|at| *at > now);
        future.min().unwrap_or(now)
    }

    fn decode_next(&mut self) {
        if self.next.is_some() || self.is_client_lost() {
            return;
        }
        match self.requests.step() {
            DecodeStep::Request(request) => self.next = Some(Command::Valid(request)),
            DecodeStep::Error { error, counter } => {
                self.next = Some(Command::Invalid(error, counter))
            }
            DecodeStep::NeedMore => release_if_empty(self.requests.buffer_mut()),
            DecodeStep::Foreign(_) | DecodeStep::Proxy(_) => {
                self.finish(Err(Failure::ForeignClient))
            }
        }
    }

    fn send_commands(&mut self, now: Instant) {
        while self.pipeline.has_room()
            && self.to_client.len() < UNREAD_REPLY_BYTES_MAX
            && self.shutdown_admits_next(now)
            && let Some(command) = self.next.take_if(|next| next.kind() != CommandKind::Quit)
        {
            match command {
                Command::Valid(ref request)
                    if self.shutdown.is_stopping && command.kind() == CommandKind::Reserve =>
                {
                    self.refuse_reserve(request, now);
                }
                Command::Valid(ref request)
                    if let Some(reply) = self.admit_early_reply(request, now) =>
                {
                    self.answer_early(request, &reply, now);
                }
                _ => (self.pipeline).send(command, self.node.heartbeat, now, &mut self.to_node),
            }
            self.decode_next();
        }
        if self.is_done() {
            if self.wants_spare && !self.must_leave {
                ProxyMessage::Keep.encode(&mut self.to_node);
            }
            match self.next {
                Some(_) => encode_request(&Request::Quit, &mut self.to_node),
                None => ProxyMessage::End.encode(&mut self.to_node),
            }
            self.link = Link::Ending;
        }
    }

    fn admit_early_reply(&mut self, request: &Request, now: Instant) -> Option<Reply> {
        if !self.pipeline.is_empty() || self.hidden_replies > 0 {
            return None;
        }
        let prediction = self.client.predict(request)?;
        // A node that refuses a change ends the session, so that the client's jobs would run twice.
        let may_change = !self.client.has_jobs();
        self.early_replies
            .admit(request, prediction, may_change, now)
    }

    fn answer_early(&mut self, request: &Request, reply: &Reply, now: Instant) {
        if matches!(request, Request::Use(_) | Request::Watch(_)) {
            ProxyMessage::Answered.encode(&mut self.to_node);
        }
        encode_request(request, &mut self.to_node);
        reply.encode(&mut self.to_client);
        self.client.on_reply(request, reply);
        self.early_replies.on_reply(request, reply, now);
        self.early_reply_count += 1;
    }

    /// Returns whether the client has sent its last command, and all commands have their reply.
    fn is_done(&self) -> bool {
        let has_no_more = match &self.next {
            Some(command) => command.kind() == CommandKind::Quit,
            None => self.input >= Input::Ended,
        };
        has_no_more && self.pipeline.is_empty() && self.shutdown.refused.is_none()
    }

    fn finish(&mut self, result: Result<(), Failure>) {
        // Without this, the node would take the closed link for the death of the proxy and its
        // worker, and keep the job only for the node lease.
        let interrupts_worker = result.is_err() && self.client.has_jobs() && !self.has_hung_up();
        if self.result.is_none() && interrupts_worker {
            ProxyMessage::Stopping.encode(&mut self.to_node);
        }
        self.result.get_or_insert(result);
    }
}

/// Frees the buffer of an idle connection, which may have grown for a large body.
fn release_if_empty(buffer: &mut BytesMut) {
    if buffer.is_empty() {
        *buffer = BytesMut::new();
    }
}
