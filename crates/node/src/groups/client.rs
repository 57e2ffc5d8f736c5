//! Runs the router of one client connection and performs its I/O.
//!
//! One task owns the [`Router`], so it needs no lock. The client's requests and the events of its
//! group sessions arrive on one channel. After each batch of inputs, the task drives the router and
//! runs its actions: it opens group sessions, sends them requests, and delivers replies to the
//! client.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::mpsc, time::sleep_until};
use trellis_consensus::time;
use trellis_queue::RoutingTable;
use trellis_types::{ConnectionId, GroupId};

use super::{
    held_lists::HeldLists,
    link::{self, client::RemoteSession, session::GroupSession},
};
use crate::{
    CloseReason, DataPlane, OpenSessionError, PutTarget, ReplySink, Session, SessionReply,
    SessionRequest,
    drain_policy::{CHECK_INTERVAL, ClientDrain},
    refusals,
    reply_queue::ReplyQueue,
    request::RequestStats,
    router::{
        EventCallback, GroupEvent, GroupRequest, Router, RouterAction, RouterHandle, RouterInput,
    },
    session::EndCause,
};

/// How long a router keeps executing the requests of a client that has disconnected.
const DISCONNECT_GRACE: Duration = Duration::from_secs(5);

/// Opens a session for a client of a sharded cluster, and spawns the task of its router.
pub(crate) fn connect(
    data_plane: &DataPlane,
    (home, table): (GroupId, Arc<RoutingTable>),
    sink: Arc<dyn ReplySink>,
) -> Result<Session, OpenSessionError> {
    let reply_queue = ReplyQueue::new(sink);
    let (sender, inputs) = mpsc::unbounded_channel();
    let home_session = GroupSession::open(
        data_plane,
        Some(reply_queue.clone()),
        reply_queue.address(),
        event_callback(&sender, home, 0),
    )?;
    let id = home_session.session().id();
    let group_timeout = data_plane.0.settings.commit_timeout;
    let router = Router::new(home, table, group_timeout);
    let put_target = Arc::new(Mutex::new(router.put_target()));
    let task = RouterTask {
        data_plane: data_plane.clone(),
        reply_queue: reply_queue.clone(),
        home,
        id,
        router,
        put_target: put_target.clone(),
        home_session: Some(home_session),
        remote_sessions: BTreeMap::new(),
        last_session_number: 0,
        inputs: sender.clone(),
        is_multi_group_waiter: false,
        interruption: None,
        lists: HeldLists::new(
            data_plane.0.sharding.list_bytes.clone(),
            data_plane.0.settings.remote_reply_bytes_max,
        ),
    };
    data_plane
        .0
        .sharding
        .routed_clients
        .fetch_add(1, Ordering::Relaxed);
    tokio::spawn(task.run(inputs));
    Ok(Session::routed(
        id,
        reply_queue,
        data_plane.0.clone(),
        RouterHandle(sender),
        put_target,
    ))
}

fn event_callback(
    inputs: &mpsc::UnboundedSender<RouterInput>,
    group: GroupId,
    number: u64,
) -> EventCallback {
    let inputs = inputs.clone();
    Arc::new(move |event| {
        let _ = inputs.send(RouterInput::Group(group, number, Box::new(event)));
    })
}

struct RouterTask {
    data_plane: DataPlane,
    reply_queue: Arc<ReplyQueue>,
    home: GroupId,
    id: ConnectionId,
    router: Router,
    put_target: Arc<Mutex<PutTarget>>,
    /// The session in the home group, which is on this node.
    home_session: Option<GroupSession>,
    /// The sessions in other groups, each with its number.
    remote_sessions: BTreeMap<GroupId, (u64, RemoteSession)>,
    /// The number of the latest session that was opened in another group.
    last_session_number: u64,
    inputs: mpsc::UnboundedSender<RouterInput>,
    /// Whether this client is currently counted in `ShardingState::multi_group_waiters`.
    is_multi_group_waiter: bool,
    /// See [`RouterInput::Interrupted`].
    interruption: Option<EndCause>,
    /// The parts of a reply to `list-tubes` that the router has collected.
    lists: HeldLists,
}

impl RouterTask {
    async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<RouterInput>) {
        let mut table = self.data_plane.0.sharding.subscribe();
        let mut drain_guard = Some(self.data_plane.drain_guard());
        let mut slow_since = self.data_plane.0.slow_since.subscribe();
        let mut exit_at: Option<Instant> = None;
        let mut drain = None;
        loop {
            // A proxy may already know of a new table, so no request that has arrived may be routed
            // by an older one.
            let current = table.borrow_and_update().clone();
            if let Some((_, table)) =
                current.filter(|(_, table)| table.version != self.router.table_version())
            {
                self.router.update_table(table);
            }
            let node_drain = *self.data_plane.0.drain.borrow();
            drain = node_drain.or(drain);
            let next_check = drain.map(|drain| self.advance_drain(drain));
            if drain.is_some() && node_drain.is_none() && self.router.try_resume() {
                drain = None;
                drain_guard = Some(self.data_plane.drain_guard());
            }
            let (drain_mode, dismissed_at) = self.data_plane.0.with_sessions(|sessions| {
                (sessions.is_in_drain_mode(), sessions.dismissed_at(self.id))
            });
            self.router.draining = drain_mode;
            self.router.down_groups = self.data_plane.0.sharding.outages.down_groups();
            let next_check = dismissed_at
                .map(|at| self.dismiss(at))
                .into_iter()
                .chain(next_check);
            let wakeup = self.router.drive(time::now());
            if !self.router.is_gathering() {
                self.lists.release();
            }
            self.update_waiter_count();
            let close_reason = self.run_actions();
            if close_reason.is_some() || exit_at.is_some_and(|deadline| deadline <= time::now()) {
                let has_client_left = matches!(close_reason, None | Some(CloseReason::HalfClosed));
                return self.end_sessions(has_client_left);
            }
            // The drain sees the jobs of the home group itself, and waits only for a limited time
            // for a client without jobs.
            if drain.is_some() {
                drain_guard = if self.router.has_remote_jobs() {
                    Some(self.data_plane.drain_guard())
                } else {
                    None
                };
            }
            let drain_starts = async {
                match (&mut drain_guard, drain) {
                    (Some(guard), None) => guard.draining().await,
                    _ => pending().await,
                }
            };
            let wakeup = wakeup.into_iter().chain(exit_at).chain(next_check).min();
            let timer = async {
                match wakeup {
                    Some(at) => sleep_until(at.into()).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                input = inputs.recv() => {
                    let now = time::now();
                    let mut next = input;
                    while let Some(input) = next {
                        if matches!(input, RouterInput::Disconnected) {
                            exit_at = Some(now + DISCONNECT_GRACE);
                        }
                        self.on_input(input, now);
                        next = inputs.try_recv().ok();
                    }
                }
                changed = table.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = drain_starts => {}
                Ok(()) = slow_since.changed() => {}
                () = timer => {}
            }
        }
    }

    /// Takes the next step of a drain, and returns when the following one is due.
    fn advance_drain(&mut self, drain: ClientDrain) -> Instant {
        let mut without_jobs = vec![self.id];
        self.data_plane.0.retain_without_jobs(&mut without_jobs);
        let now = time::now();
        self.router
            .advance_drain(drain, self.id, without_jobs.is_empty(), now);
        now + CHECK_INTERVAL
    }

    /// Tries to close a dismissed client's connection from the time `at`, and returns when the next
    /// attempt is due.
    fn dismiss(&mut self, at: Instant) -> Instant {
        let (context, now) = (&self.data_plane.0, time::now());
        let mut without_jobs = vec![self.id];
        context.retain_without_jobs(&mut without_jobs);
        if at <= now
            && !without_jobs.is_empty()
            && !self.reply_queue.has_unsubmitted_input()
            && self.router.dismiss(now)
        {
            context.with_sessions(|sessions| sessions.close_if_idle(self.id));
        }
        now + CHECK_INTERVAL
    }

    fn on_input(&mut self, input: RouterInput, now: Instant) {
        match input {
            RouterInput::Requests(requests) => self.router.enqueue(requests, now),
            RouterInput::Rights(rights) => self.router.set_rights(rights),
            RouterInput::Interrupted(cause) => self.interruption = Some(cause),
            RouterInput::HungUp => self.router.on_hang_up(),
            RouterInput::CheckRemoteJobs(reply) => {
                let has_jobs = self.router.has_remote_jobs();
                if has_jobs {
                    self.router.poll_reservations(now);
                }
                let _ = reply.send(has_jobs);
            }
            RouterInput::HalfClosed | RouterInput::Disconnected => self.router.on_input_end(),
            RouterInput::Group(group, number, event) => {
                let mut event = *event;
                // Ignore late events from a session that has since been replaced.
                let is_current = if group == self.home {
                    true
                } else {
                    self.remote_sessions
                        .get(&group)
                        .is_some_and(|(current, _)| *current == number)
                };
                if is_current {
                    if matches!(event, GroupEvent::Ended(_)) {
                        self.remote_sessions.remove(&group);
                    }
                    if let GroupEvent::Replies(replies, _) = &mut event {
                        self.lists.admit(replies, group == self.home);
                    }
                    self.router.on_group_event(group, event, now);
                }
            }
        }
    }

    /// Runs the router's actions, batching consecutive requests to the same group. Returns the
    /// reason if the client's connection was closed.
    fn run_actions(&mut self) -> Option<CloseReason> {
        let mut replies: Vec<SessionReply> = Vec::new();
        let mut stats: Vec<RequestStats> = Vec::new();
        let mut batch: (GroupId, Vec<SessionRequest>) = (self.home, Vec::new());
        let mut close_reason = None;
        for action in self.router.take_actions() {
            match action {
                RouterAction::Reply(reply) => {
                    if let SessionReply::Reserved { job, .. } = reply
                        && let Some((_, remote)) = self.remote_sessions.get(&job.group())
                    {
                        remote.confirm_job(job);
                    }
                    replies.push(reply);
                }
                RouterAction::RecordStats(request_stats) => stats.push(request_stats),
                RouterAction::ReportSkipped(rights, tube) => {
                    refusals::report_skipped(&self.data_plane.metrics(), &rights, &tube);
                }
                RouterAction::Submit(group, request) => {
                    if batch.0 != group {
                        self.record_stats(&mut stats);
                        self.send_batch(&mut batch);
                        batch.0 = group;
                    }
                    batch.1.push(request);
                }
                RouterAction::Control(group, control) => {
                    self.record_stats(&mut stats);
                    self.send_batch(&mut batch);
                    self.send(group, control);
                }
                RouterAction::Open(group) => {
                    // Flush first, so that requests for a session that has ended do not reach its
                    // replacement.
                    self.send_batch(&mut batch);
                    self.open(group);
                }
                RouterAction::Close(reason) => close_reason = Some(reason),
            }
        }
        // Record the statistics before sending, so that the reply to `stats` includes that command
        // itself.
        self.record_stats(&mut stats);
        self.send_batch(&mut batch);
        // The client may send a put as soon as it has the reply to `use`.
        *self.put_target.lock() = self.router.put_target();
        let mut must_deliver = !replies.is_empty() && self.reply_queue.push(replies.into_iter());
        self.reply_queue
            .set_full(self.router.is_full() && close_reason.is_none());
        if let Some(reason) = close_reason {
            must_deliver |= self.reply_queue.push_close(reason);
        }
        if must_deliver {
            self.reply_queue.deliver();
        }
        close_reason
    }

    /// Ends the sessions in all groups for the same cause. A node that is stopping or has fenced
    /// itself drops its connections, so that says nothing about their clients.
    fn end_sessions(&mut self, has_client_left: bool) {
        let cause = match self.interruption {
            _ if self.data_plane.refuses_requests() => EndCause::ByCluster,
            Some(cause) => cause,
            None if has_client_left => EndCause::Disconnected,
            None => EndCause::ByCluster,
        };
        if let Some(session) = self.home_session.take() {
            session.end(cause);
        }
        for (_, session) in std::mem::take(&mut self.remote_sessions).into_values() {
            session.end(cause);
        }
    }

    fn record_stats(&self, stats: &mut Vec<RequestStats>) {
        if !stats.is_empty() {
            let stats = stats.drain(..);
            self.data_plane
                .0
                .with_sessions(|sessions| sessions.record_stats(self.id, stats));
        }
    }

    fn send_batch(&mut self, (group, requests): &mut (GroupId, Vec<SessionRequest>)) {
        if !requests.is_empty() {
            self.send(*group, GroupRequest::Requests(std::mem::take(requests)));
        }
    }

    fn send(&mut self, group: GroupId, request: GroupRequest) {
        if group == self.home {
            if let Some(home_session) = &mut self.home_session {
                home_session.handle(request);
            }
        } else if let Some((_, remote)) = self.remote_sessions.get_mut(&group) {
            remote.send(request);
        }
    }

    fn open(&mut self, group: GroupId) {
        if group == self.home {
            return;
        }
        self.last_session_number += 1;
        let on_event = event_callback(&self.inputs, group, self.last_session_number);
        let table = self.data_plane.0.sharding.table();
        let entry = table.as_ref().and_then(|(_, table)| table.group(group));
        let remote = link::client::open(
            &self.data_plane,
            entry,
            self.reply_queue.address(),
            on_event,
        );
        self.remote_sessions
            .insert(group, (self.last_session_number, remote));
    }

    /// Updates the node's count of clients that wait in several groups, which `stats` reports.
    fn update_waiter_count(&mut self) {
        let is_waiting = self.router.is_multi_group_waiter();
        if std::mem::replace(&mut self.is_multi_group_waiter, is_waiting) != is_waiting {
            let waiters = &self.data_plane.0.sharding.multi_group_waiters;
            if is_waiting {
                waiters.fetch_add(1, Ordering::Relaxed)
            } else {
                waiters.fetch_sub(1, Ordering::Relaxed)
            };
        }
    }
}

impl Drop for RouterTask {
    fn drop(&mut self) {
        let sharding = &self.data_plane.0.sharding;
        sharding.routed_clients.fetch_sub(1, Ordering::Relaxed);
        if self.is_multi_group_waiter {
            sharding.multi_group_waiters.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
