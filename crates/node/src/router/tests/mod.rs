//! Tests of routers against two groups, with real session tables and state machines. They use a
//! manual clock and no tasks.

mod drain;
mod model;
mod outage;
mod pipelines;
mod random;
mod resumable;
mod retry;
mod routing;
mod timeouts;

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Instant};

use parking_lot::Mutex;
use trellis_api::permissions::Permissions;
use trellis_queue::{GroupEntry, LeaderCommand, RoutingRule, RoutingTable};
use trellis_types::{ConnectionId, GroupId, JobId, Priority, SessionId, Timestamp, TubeName};
use trellis_wire::beanstalk::Request;

use super::{GroupEvent, GroupRequest, GroupSessionEnd, JobAvailability, Router, RouterAction};
use crate::{
    ClientRights, CloseReason, ReplySink, SessionReply, SessionRequest,
    groups::link::session::availability,
    reply_queue::ReplyQueue,
    session::{
        Phase, SessionKind,
        tests::{COMMIT_TIMEOUT, SessionFixture, format_reply, tube},
    },
};

const HOME: GroupId = GroupId(0);
const REMOTE: GroupId = GroupId(1);

/// Two groups and their clients. Initially, the tubes that match `away*` belong to the remote
/// group.
struct ShardedFixture {
    groups: BTreeMap<GroupId, SessionFixture>,
    clients: Vec<TestClient>,
    version: u64,
    /// While this is set, the events of the remote group are held back.
    remote_is_stalled: bool,
    /// While this is set, no session can be opened in the remote group.
    remote_is_unreachable: bool,
    /// The remote group's node is draining. Another one replaces it once it has no session.
    relay_is_draining: bool,
    /// While this is set, the remote group's polls report a job that does not exist.
    remote_offers_phantom: bool,
    /// The number of requests and polls that the remote group has received.
    remote_messages: usize,
}

struct TestClient {
    router: Router,
    sessions: BTreeMap<GroupId, TestSession>,
    replies: Vec<String>,
    reserved_jobs: Vec<JobId>,
    is_closed: bool,
    /// The client's node is stalled. Its events are queued until it resumes.
    is_frozen: bool,
    /// When the router has asked to run again.
    wakeup: Option<Instant>,
    /// Only time has passed, and `wakeup` is not due, so the router's task would not run.
    is_asleep: bool,
    /// Why the latest session in the remote group was not opened, until the router learns it.
    refusal: Option<GroupSessionEnd>,
}

struct TestSession {
    id: ConnectionId,
    events: Arc<Mutex<Vec<GroupEvent>>>,
    /// The number and tubes of the pending poll, whether it is a long poll, and its job.
    poll: Option<(u64, Vec<TubeName>, bool, Option<JobId>)>,
}

struct EventSink(Arc<Mutex<Vec<GroupEvent>>>);

impl ReplySink for EventSink {
    fn deliver(&self, replies: &mut Vec<SessionReply>) {
        self.0
            .lock()
            .push(GroupEvent::Replies(std::mem::take(replies), 0));
    }

    fn close(&self, reason: CloseReason) {
        self.0
            .lock()
            .push(GroupEvent::Ended(GroupSessionEnd::Closed(reason)));
    }
}

fn table(version: u64, rules: &[(&str, GroupId)]) -> RoutingTable {
    let groups = [HOME, REMOTE].map(|number| GroupEntry {
        number,
        cluster_id: [0, number.0.into()],
        addresses: vec!["here:1".to_owned()],
    });
    let rules = rules.iter().map(|(pattern, to)| RoutingRule {
        pattern: (*pattern).to_owned(),
        to: vec![*to],
        from: None,
    });
    RoutingTable::new(version, groups.to_vec(), rules)
}

impl ShardedFixture {
    fn new() -> Self {
        let mut groups = BTreeMap::new();
        let now = SessionFixture::new().now;
        for number in [HOME, REMOTE] {
            let mut group_fixture = SessionFixture::new();
            group_fixture.now = now;
            group_fixture.apply_leader_command(LeaderCommand::JoinGroups(number));
            groups.insert(number, group_fixture);
        }
        let mut sharded = Self {
            groups,
            clients: Vec::new(),
            version: 0,
            remote_is_stalled: false,
            remote_is_unreachable: false,
            relay_is_draining: false,
            remote_offers_phantom: false,
            remote_messages: 0,
        };
        sharded.set_rules(&[("away*", REMOTE)]);
        sharded
    }

    /// Installs a new routing table in both state machines and in the routers that are not frozen.
    fn set_rules(&mut self, rules: &[(&str, GroupId)]) {
        self.version += 1;
        let table = table(self.version, rules);
        for group_fixture in self.groups.values_mut() {
            group_fixture.apply_leader_command(LeaderCommand::SetRouting(Box::new(table.clone())));
        }
        let table = Arc::new(table);
        let running = self.clients.iter_mut().filter(|client| !client.is_frozen);
        for client in running {
            client.router.update_table(table.clone());
        }
    }

    fn now(&self) -> Instant {
        self.groups[&HOME].now
    }

    fn connect(&mut self) -> usize {
        let table = self.groups[&HOME].machine.routing().expect("a table");
        let router = Router::new(HOME, Arc::new(table.clone()), COMMIT_TIMEOUT);
        self.clients.push(TestClient {
            router,
            sessions: BTreeMap::new(),
            replies: Vec::new(),
            reserved_jobs: Vec::new(),
            is_closed: false,
            is_frozen: false,
            wakeup: None,
            is_asleep: false,
            refusal: None,
        });
        self.clients.len() - 1
    }

    fn send(&mut self, index: usize, commands: impl IntoIterator<Item = Request>) {
        let requests = commands.into_iter().map(SessionRequest::from).collect();
        let now = self.groups[&HOME].now;
        self.clients[index].router.enqueue(requests, now);
        self.run_until_idle();
    }

    fn set_rights(&mut self, index: usize, permissions: &[&str]) {
        let rights = ClientRights {
            name: "shop".to_owned(),
            origin: "a test".to_owned(),
            permissions: Permissions::parse(permissions).expect("valid permissions"),
        };
        self.clients[index].router.set_rights(Arc::new(rights));
        self.run_until_idle();
    }

    fn take_replies(&mut self, index: usize) -> Vec<String> {
        std::mem::take(&mut self.clients[index].replies)
    }

    fn advance(&mut self, ms: u64) {
        for group_fixture in self.groups.values_mut() {
            group_fixture.advance(ms);
        }
        self.advance_relay_drain();
        let now = self.now();
        for client in &mut self.clients {
            client.is_asleep = client.wakeup.is_none_or(|wakeup| now < wakeup);
        }
        self.run_until_idle();
        for client in &mut self.clients {
            client.is_asleep = false;
        }
    }

    /// Advances the time in steps, so that each timer fires close to its time.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.advance(50);
        }
    }

    fn drain_relay(&mut self) {
        let relay = self.groups.get_mut(&REMOTE).expect("a group");
        relay.table.begin_drain(relay.now);
        self.relay_is_draining = true;
        self.run_until_idle();
    }

    /// Applies the rules of a drain as the relay's node does, and replaces that node at the end.
    fn advance_relay_drain(&mut self) {
        if !self.relay_is_draining {
            return;
        }
        let relay = self.groups.get_mut(&REMOTE).expect("a group");
        for id in relay.table.session_ids() {
            let has_jobs = job_availability(relay, id, &[], None, true).has_reservations;
            relay.table.advance_drain(id, has_jobs, relay.now);
        }
        if relay.table.session_ids().is_empty() {
            relay.forget_drain();
            self.relay_is_draining = false;
        }
    }

    /// Breaks the client's link to a group, which ends its session there.
    fn break_session(&mut self, index: usize, group: GroupId) {
        if let Some(session) = self.clients[index].sessions.remove(&group) {
            let group_fixture = self.groups.get_mut(&group).expect("a group");
            group_fixture.table.disconnect(session.id);
            let now = group_fixture.now;
            let router = &mut self.clients[index].router;
            router.on_group_event(group, GroupEvent::Ended(GroupSessionEnd::Lost), now);
        }
        self.run_until_idle();
    }

    /// Stalls the client's node. With `session_is_lost`, the remote group also ends the client's
    /// session and releases its jobs.
    fn freeze(&mut self, index: usize, session_is_lost: bool) {
        let client = &mut self.clients[index];
        client.is_frozen = true;
        if session_is_lost && let Some(session) = client.sessions.get_mut(&REMOTE) {
            session.poll = None;
            let group_fixture = self.groups.get_mut(&REMOTE).expect("a group");
            group_fixture.table.disconnect(session.id);
            session
                .events
                .lock()
                .push(GroupEvent::Ended(GroupSessionEnd::Lost));
        }
        self.run_until_idle();
    }

    fn unfreeze(&mut self, index: usize) {
        let machine = &self.groups[&HOME].machine;
        let table = Arc::new(machine.routing().expect("a table").clone());
        self.clients[index].is_frozen = false;
        self.deliver_events(index);
        self.clients[index].router.update_table(table);
        self.run_until_idle();
    }

    /// Runs the routers and both groups until no router has actions or events left.
    fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let mut busy = false;
            for index in 0..self.clients.len() {
                busy |= self.run_actions(index);
            }
            for group_fixture in self.groups.values_mut() {
                group_fixture.run_effects();
                group_fixture.commit_all();
                group_fixture.serve_reads();
                group_fixture.commit_all();
            }
            for index in 0..self.clients.len() {
                busy |= self.deliver_events(index);
            }
            if !busy {
                return;
            }
        }
        panic!("the routers do not become idle");
    }

    fn run_actions(&mut self, index: usize) -> bool {
        let now = self.groups[&HOME].now;
        let client = &mut self.clients[index];
        if client.is_closed || client.is_frozen || client.is_asleep {
            return false;
        }
        client.wakeup = client.router.drive(now);
        let actions = client.router.take_actions();
        let busy = !actions.is_empty();
        for action in actions {
            if let RouterAction::Submit(REMOTE, _) | RouterAction::Control(REMOTE, _) = action {
                self.remote_messages += 1;
            }
            match action {
                RouterAction::Open(REMOTE) if self.remote_is_unreachable => {
                    client.refusal = Some(GroupSessionEnd::Unreachable);
                }
                RouterAction::Open(REMOTE) if self.relay_is_draining => {
                    client.refusal = Some(GroupSessionEnd::Closed(CloseReason::Drained));
                }
                RouterAction::Open(group) => {
                    let events = Arc::new(Mutex::new(Vec::new()));
                    let reply_queue = ReplyQueue::new(Arc::new(EventSink(events.clone())));
                    let group_fixture = self.groups.get_mut(&group).expect("a group");
                    let id = group_fixture
                        .table
                        .open_session(SessionKind::Remote, reply_queue);
                    let session = TestSession {
                        id: id.expect("a session"),
                        events,
                        poll: None,
                    };
                    client.sessions.insert(group, session);
                }
                RouterAction::Submit(group, request) => {
                    let group_fixture = self.groups.get_mut(&group).expect("a group");
                    let mut requests = vec![request];
                    if let Some(session) = client.sessions.get(&group) {
                        group_fixture.table.submit(session.id, &mut requests, now);
                    }
                }
                RouterAction::Control(group, control) => {
                    let group_fixture = self.groups.get_mut(&group).expect("a group");
                    let Some(session) = client.sessions.get_mut(&group) else {
                        continue;
                    };
                    match control {
                        GroupRequest::Poll {
                            number,
                            tubes,
                            long_poll,
                            reserved_job,
                        } => session.poll = Some((number, tubes, long_poll, reserved_job)),
                        GroupRequest::CancelPoll => session.poll = None,
                        GroupRequest::EndWait => group_fixture.table.cancel_wait(session.id, now),
                        GroupRequest::HalfClose => group_fixture.table.on_hang_up(session.id, now),
                        GroupRequest::Rights(rights) => {
                            group_fixture.table.set_rights(session.id, rights)
                        }
                        GroupRequest::Requests(_) => {
                            unreachable!("requests are sent with a separate action")
                        }
                    }
                }
                RouterAction::RecordStats(_) | RouterAction::ReportSkipped(..) => {}
                RouterAction::Reply(reply) => {
                    if let SessionReply::Reserved { job, .. } = &reply {
                        client.reserved_jobs.push(*job);
                    }
                    client.replies.push(format_reply(&reply));
                }
                RouterAction::Close(reason) => {
                    client.replies.push(format!("closed: {reason:?}"));
                    client.is_closed = true;
                    for (group, session) in std::mem::take(&mut client.sessions) {
                        let group_fixture = self.groups.get_mut(&group).expect("a group");
                        group_fixture.table.disconnect(session.id);
                    }
                }
            }
        }
        busy
    }

    fn deliver_events(&mut self, index: usize) -> bool {
        let now = self.groups[&HOME].now;
        let client = &mut self.clients[index];
        if client.is_frozen {
            return false;
        }
        let mut events = Vec::new();
        let sessions = client.sessions.iter_mut();
        for (group, session) in
            sessions.filter(|(group, _)| **group != REMOTE || !self.remote_is_stalled)
        {
            let group_fixture = &self.groups[group];
            for mut event in std::mem::take(&mut *session.events.lock()) {
                if let GroupEvent::Replies(_, version) = &mut event {
                    *version = group_fixture.machine.routing_version();
                }
                events.push((*group, event));
            }
            let is_open = group_fixture.table.session_ids().contains(&session.id);
            if is_open && let Some((number, tubes, long_poll, job)) = &session.poll {
                let is_draining = *group == REMOTE && self.relay_is_draining;
                let mut result =
                    job_availability(group_fixture, session.id, tubes, *job, is_draining);
                if *group == REMOTE && self.remote_offers_phantom {
                    result.ready = Some((Priority(0), u64::MAX));
                }
                let has_news =
                    result.ready.is_some() || result.deadline_soon || result.refuses_reserves;
                if has_news || !long_poll {
                    events.push((*group, GroupEvent::PollResult(*number, Some(result))));
                    session.poll = None;
                }
            }
        }
        if let Some(end) = client.refusal.take() {
            events.push((REMOTE, GroupEvent::Ended(end)));
        }
        let busy = !events.is_empty();
        client.is_asleep &= !busy;
        for (group, event) in events {
            if matches!(event, GroupEvent::Ended(_)) {
                client.sessions.remove(&group);
            }
            client.router.on_group_event(group, event, now);
        }
        busy
    }

    /// Returns the numbers of ready and of reserved jobs in both groups together.
    fn jobs(&self) -> (u64, u64) {
        let servers = self
            .groups
            .values()
            .map(|group_fixture| group_fixture.machine.server());
        servers.fold((0, 0), |(ready, reserved), server| {
            (ready + server.ready, reserved + server.reserved)
        })
    }
}

fn job_availability(
    group_fixture: &SessionFixture,
    id: ConnectionId,
    tubes: &[TubeName],
    reserved_job: Option<JobId>,
    is_draining: bool,
) -> JobAvailability {
    let Phase::Open(incarnation) = group_fixture.table.phase() else {
        return JobAvailability::default();
    };
    let session = SessionId {
        incarnation,
        connection: id,
    };
    let now = Timestamp(group_fixture.cluster_time_ms);
    availability(
        &group_fixture.machine,
        session,
        tubes,
        reserved_job,
        now,
        is_draining,
    )
}

/// Returns the seeds up to `last`, or up to the variable `LAST_SEED`, or only the one in `SEED`.
fn seeds(last: u64) -> RangeInclusive<u64> {
    let from_variable = |name| Some(std::env::var(name).ok()?.parse().expect("a number"));
    match from_variable("SEED") {
        Some(seed) => seed..=seed,
        None => 0..=from_variable("LAST_SEED").unwrap_or(last),
    }
}

fn watch_only(tubes: &[&str]) -> Vec<Request> {
    let watch = tubes.iter().map(|name| Request::Watch(tube(name)));
    watch
        .chain([Request::Ignore(TubeName::default_tube())])
        .collect()
}
