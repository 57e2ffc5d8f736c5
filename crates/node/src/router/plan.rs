//! Decides which group receives each request of a client, and starts the request.

use std::time::{Duration, Instant};

use trellis_types::{ResumeRefusal, Seconds, TubeName, limits};
use trellis_wire::beanstalk::Request;

use super::{ExpectedReply, Plan, RouteState, Router, RouterAction, Slot, gather::PartialReplies};
use crate::{RoutedRequest, SessionReply, SessionRequest, TubeRefChange, TubeStats};

/// How long `quit` waits for the groups to release the client's jobs.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Router {
    /// Starts the request at `index` if it is its turn. Returns false if the pipeline has to wait.
    pub(super) fn start_request(&mut self, index: usize, now: Instant) -> bool {
        let slot = &self.slots[index];
        if self.closing.is_some()
            || self.quit_deadline.is_some()
            || matches!(slot.state, RouteState::Queued(Some(not_before)) if not_before > now)
        {
            return false;
        }
        let plan = self.plan(index, now);
        if !self.may_start(index, &plan) {
            return false;
        }
        if let Plan::Send(group, _) = plan
            && !self.check_fence(index, group)
        {
            return false;
        }
        let slot = &mut self.slots[index];
        slot.rerouted = false;
        if slot.started_at.is_none() {
            slot.started_at = Some(now);
            self.actions
                .push(RouterAction::RecordStats(slot.request.stats()));
            self.report_if_skipped(index);
        }
        let number = self.first_number + index as u64;
        let state = match plan {
            Plan::Reply(reply) => RouteState::Done(reply),
            Plan::Send(group, _) if self.may_have_run_elsewhere(index, group) => {
                RouteState::Done(SessionReply::NotResumed(ResumeRefusal::OtherGroup))
            }
            Plan::Send(group, request) => {
                let slot = &self.slots[index];
                // The group need not respond before the deadline, so an earlier failure would
                // otherwise count until then.
                if slot.sent_at.is_none() && slot.request.properties().may_block() {
                    self.unavailable_since.remove(&group);
                }
                let is_futile = self.down_groups.contains(&group)
                    && slot.is_due(now)
                    && !self.names_held_job(&slot.request);
                if is_futile || self.has_timed_out(slot, group, now) {
                    RouteState::Done(slot.timeout_reply())
                } else {
                    let request = self.numbered(index, group, request);
                    self.send(group, request, ExpectedReply::Reply(number));
                    self.slots[index].sent_at = Some(now);
                    RouteState::Sent(group)
                }
            }
            Plan::AddReference(tube_ref) => {
                let group = self.table.owner(&tube_ref.tube);
                let is_late =
                    self.slots[index].is_reference_late(now) || self.down_groups.contains(&group);
                let is_needless = tube_ref.tube.is_default() && !self.sessions.contains_key(&group);
                if group != self.home && (is_late || is_needless) {
                    let reply = SessionReply::Using(tube_ref.tube.clone());
                    self.add_reference_later(group, tube_ref, now);
                    self.on_reference_added(index, number, reply)
                } else {
                    self.send(
                        group,
                        SessionRequest::TubeRef(Box::new(tube_ref)),
                        ExpectedReply::AddReference(number),
                    );
                    RouteState::Sent(group)
                }
            }
            Plan::Ignore(tube) => {
                let position = self.watched.iter().position(|name| *name == tube);
                let tube = position.map(|watched_index| self.watched.swap_remove(watched_index));
                let reply = SessionReply::Watching(self.watched.len());
                match tube {
                    Some(tube) => self.drop_reference(tube, true, number, reply),
                    None => RouteState::Done(reply),
                }
            }
            Plan::Gather => {
                let request = &self.slots[index].request;
                RouteState::Gathering(PartialReplies::new(
                    request,
                    &self.table,
                    now,
                    self.group_timeout,
                ))
            }
            Plan::MultiGroupReserve => self.start_reserve(),
            Plan::Quit => {
                self.quit_deadline = Some(now + QUIT_TIMEOUT);
                let sessions: Vec<_> = self.sessions.keys().copied().collect();
                for group in sessions {
                    self.send(
                        group,
                        SessionRequest::Beanstalk(Request::Quit),
                        ExpectedReply::Discard,
                    );
                }
                return false;
            }
        };
        self.slots[index].state = state;
        true
    }

    /// Sends the first request to the groups that lack it, unless they are down.
    pub(super) fn request_parts(&mut self, replies: &mut PartialReplies) {
        for group in replies.unsent() {
            if self.down_groups.contains(&group) {
                replies.add_part(group, SessionReply::InternalError);
            } else if self.may_contact(group) {
                let request = self.with_tubes(&self.slots[0].request, Vec::new());
                self.send(group, request, ExpectedReply::Part(self.first_number));
                replies.set_sent(group, true);
            }
        }
    }

    /// Whether `request` concerns a job that the client has reserved. Refusing it early could make
    /// the job run again.
    fn names_held_job(&self, request: &SessionRequest) -> bool {
        match request.as_beanstalk() {
            Some(
                Request::Delete(job)
                | Request::Release { job, .. }
                | Request::Bury { job, .. }
                | Request::Touch(job)
                | Request::Peek(job)
                | Request::StatsJob(job),
            ) => self.reserved_jobs.contains(job),
            _ => false,
        }
    }

    pub(super) fn plan(&self, index: usize, now: Instant) -> Plan {
        let slot = &self.slots[index];
        let request = &slot.request;
        let command = match request {
            SessionRequest::Beanstalk(command) => command,
            // The frontend has refused a put that a proxy has repeated. The error would say that
            // the put had no effect, which is unknown.
            SessionRequest::Invalid { .. }
                if self.may_have_run_elsewhere(index, self.table.owner(&self.used)) =>
            {
                return Plan::Reply(SessionReply::NotResumed(ResumeRefusal::OtherGroup));
            }
            SessionRequest::Invalid { error, .. } => {
                return Plan::Reply(SessionReply::Invalid(*error));
            }
            SessionRequest::Command(_)
            | SessionRequest::Routed(_)
            | SessionRequest::TubeRef(_)
            | SessionRequest::Numbered(..) => {
                return Plan::Send(self.home, request.clone());
            }
        };
        let send_to = |group| Plan::Send(group, self.with_tubes(request, Vec::new()));
        let add_reference = |tube: &TubeName, is_watch| {
            Plan::AddReference(TubeRefChange {
                tube: tube.clone(),
                is_watch,
                is_add: true,
            })
        };
        // There is no wildcard arm, so that the compiler demands a route for every new command.
        match command {
            Request::Quit => Plan::Quit,
            Request::Use(tube) if *tube == self.used => {
                Plan::Reply(SessionReply::Using(tube.clone()))
            }
            Request::Use(tube) => add_reference(tube, false),
            Request::Watch(tube) if self.watched.contains(tube) => {
                Plan::Reply(SessionReply::Watching(self.watched.len()))
            }
            Request::Watch(_) if self.watched.len() >= limits::WATCH_NAMES_MAX_DEFAULT => {
                Plan::Reply(SessionReply::OutOfMemory)
            }
            Request::Watch(tube) => add_reference(tube, true),
            Request::Ignore(tube) if self.watched == [tube.clone()] => {
                Plan::Reply(SessionReply::NotIgnored)
            }
            Request::Ignore(tube) => Plan::Ignore(tube.clone()),
            Request::ListTubeUsed => Plan::Reply(SessionReply::Using(self.used.clone())),
            Request::ListTubesWatched => Plan::Reply(SessionReply::Tubes(self.watched.clone())),

            // `DRAINING` says that the put had no effect, which may be false for a repeated one.
            Request::Put { .. }
                if self.draining
                    && !self.may_have_run_elsewhere(index, self.table.owner(&self.used)) =>
            {
                Plan::Reply(SessionReply::Draining)
            }
            Request::Put { .. }
            | Request::PeekReady
            | Request::PeekDelayed
            | Request::PeekBuried
            | Request::Kick { .. } => send_to(self.table.owner(&self.used)),
            // The reply does not depend on the tube, so its owner need not be asked.
            Request::StatsTube(tube)
                if self
                    .rights
                    .as_ref()
                    .is_some_and(|rights| rights.sees_as_empty(tube)) =>
            {
                Plan::Reply(TubeStats::empty_reply(tube))
            }
            Request::StatsTube(tube) | Request::PauseTube { tube, .. } => {
                send_to(self.table.owner(tube))
            }
            Request::Delete(job)
            | Request::Release { job, .. }
            | Request::Bury { job, .. }
            | Request::Touch(job)
            | Request::ReserveJob(job)
            | Request::KickJob(job)
            | Request::Peek(job)
            | Request::StatsJob(job) => send_to(self.group_of_job(*job)),
            Request::Stats | Request::ListTubes => Plan::Gather,

            Request::Reserve | Request::ReserveWithTimeout(_) if self.quiet_since.is_some() => {
                Plan::Reply(SessionReply::TimedOut)
            }
            // The client may not reserve from any watched tube. Pass the request to this node's own
            // group, which refuses it.
            Request::Reserve | Request::ReserveWithTimeout(_)
                if self.consumable().next().is_none() =>
            {
                Plan::Send(self.home, self.with_tubes(request, self.watched.clone()))
            }
            Request::Reserve | Request::ReserveWithTimeout(_) => {
                let groups = self.reserve_groups();
                let mut groups = groups.iter();
                match (groups.next(), groups.next()) {
                    (Some(only), None) => {
                        let request = with_remaining_timeout(slot, now);
                        Plan::Send(*only, self.with_tubes(&request, self.watched.clone()))
                    }
                    _ => Plan::MultiGroupReserve,
                }
            }
        }
    }

    /// Attaches the used tube and `watched` to a command, because a group session does not keep
    /// them.
    pub(super) fn with_tubes(
        &self,
        request: &SessionRequest,
        watched: Vec<TubeName>,
    ) -> SessionRequest {
        match request {
            SessionRequest::Beanstalk(command) => SessionRequest::Routed(Box::new(RoutedRequest {
                request: command.clone(),
                used: self.used.clone(),
                watched,
            })),
            other => other.clone(),
        }
    }
}

/// Returns the slot's request, with the timeout of a reserve reduced by the time already spent.
fn with_remaining_timeout(slot: &Slot, now: Instant) -> SessionRequest {
    match (&slot.request, slot.started_at) {
        (SessionRequest::Beanstalk(Request::ReserveWithTimeout(timeout)), Some(started_at)) => {
            let waited = (now - started_at).as_secs();
            let remaining = u64::from(timeout.0).saturating_sub(waited);
            let remaining = Seconds(u32::try_from(remaining).unwrap_or(u32::MAX));
            SessionRequest::Beanstalk(Request::ReserveWithTimeout(remaining))
        }
        (request, _) => request.clone(),
    }
}

/// Whether the reply may report a tube as empty or missing, which is reliable only if it comes from
/// the tube's current owner.
pub(super) fn reports_empty_tube(request: &SessionRequest, reply: &SessionReply) -> bool {
    request.properties().inspects_tube && reply.properties().may_report_empty
}
