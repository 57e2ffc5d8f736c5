//! Runs the router of one client: a task of its own, which alone touches it.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use tokio::{sync::mpsc, time::sleep_until};
use trellis_queue::RoutingTable;
use trellis_types::{ConnectionId, GroupId};

use super::{
    LegEvent, LegRequest,
    link::{
        self,
        client::RemoteSession,
        session::{EventCallback, LegSession},
    },
    router::{Action, Router},
};
use crate::{
    Answer, Call, CloseReason, Core, Line, Refused, ReplySink, Session,
    call::Noted,
    origin::{Kind, Phase},
    shedding::{CHECK_INTERVAL, Shedding},
};

/// How long what a client has sent is still carried out when it has gone.
const AFTERWARDS: Duration = Duration::from_secs(5);

/// When a node hears first of other groups, clients that hold no job connect again at once, others within this
/// time: they were let in without a router.
pub(crate) const RECONNECT: Duration = Duration::from_secs(3);

const RECONNECT_LOOK: Duration = Duration::from_millis(100);

/// What happens to a client.
pub(crate) enum Event {
    Calls(Vec<Call>),
    HungUp,
    HalfClosed,
    /// The door has let go of the session.
    Gone,
    /// From the leg of that number.
    Leg(GroupId, u64, LegEvent),
}

/// The way to a client's router.
pub(crate) struct Routing(mpsc::UnboundedSender<Event>);

impl Routing {
    pub(crate) fn tell(&self, event: Event) {
        // The task is over when the client's connection is being closed.
        let _ = self.0.send(event);
    }
}

/// A new client of a node that knows several groups.
pub(crate) fn connect(
    core: &Core,
    (home, table): (GroupId, Arc<RoutingTable>),
    sink: Arc<dyn ReplySink>,
) -> Result<Session, Refused> {
    let line = Line::new(sink);
    let (sender, events) = mpsc::unbounded_channel();
    let home_leg = LegSession::open(
        core,
        Some(line.clone()),
        line.address(),
        teller(&sender, home, 0),
    )?;
    let id = home_leg.session().id();
    let patience = core.0.settings.commit_timeout;
    let client = Client {
        core: core.clone(),
        line: line.clone(),
        home,
        id,
        router: Router::new(home, table, patience),
        home_leg: Some(home_leg),
        legs: BTreeMap::new(),
        opened: 0,
        events: sender.clone(),
        spans: false,
    };
    core.0.groups.clients.fetch_add(1, Ordering::Relaxed);
    tokio::spawn(client.run(events));
    Ok(Session::routed(id, line, core.0.clone(), Routing(sender)))
}

fn teller(events: &mpsc::UnboundedSender<Event>, group: GroupId, number: u64) -> EventCallback {
    let events = events.clone();
    Arc::new(move |down| {
        let _ = events.send(Event::Leg(group, number, down));
    })
}

struct Client {
    core: Core,
    line: Arc<Line>,
    home: GroupId,
    id: ConnectionId,
    router: Router,
    /// The leg at home.
    home_leg: Option<LegSession>,
    legs: BTreeMap<GroupId, (u64, RemoteSession)>,
    /// How many legs to others were opened.
    opened: u64,
    events: mpsc::UnboundedSender<Event>,
    /// Counted among those that wait in several groups.
    spans: bool,
}

impl Client {
    async fn run(mut self, mut events: mpsc::UnboundedReceiver<Event>) {
        let mut table = self.core.0.groups.subscribe();
        let mut shedding = self.core.0.shedding.subscribe();
        let mut gone: Option<Instant> = None;
        loop {
            let drain = *shedding.borrow_and_update();
            let next_check = drain.map(|drain| self.shed(drain));
            self.router.draining = self.core.0.with_origin(|origin| origin.draining);
            let wake = self.router.pump(crate::now());
            self.count();
            if self.perform() || gone.is_some_and(|until| until <= crate::now()) {
                return;
            }
            let wake = wake.into_iter().chain(gone).chain(next_check).min();
            let woken = async {
                match wake {
                    Some(at) => sleep_until(at.into()).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                event = events.recv() => {
                    let now = crate::now();
                    let mut next = event;
                    while let Some(event) = next {
                        if matches!(event, Event::Gone) {
                            gone = Some(now + AFTERWARDS);
                        }
                        self.hear(event, now);
                        next = events.try_recv().ok();
                    }
                }
                changed = table.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let known = table.borrow_and_update().clone();
                    if let Some((_, table)) = known {
                        self.router.update_table(table, crate::now());
                    }
                }
                Ok(()) = shedding.changed() => {}
                () = woken => {}
            }
        }
    }

    /// Takes the next step of a drain, and returns the time of the following one.
    fn shed(&mut self, shedding: Shedding) -> Instant {
        let mut free = vec![self.id];
        self.core.0.keep_free(&mut free);
        let now = crate::now();
        self.router.shed(shedding, self.id, free.is_empty(), now);
        now + CHECK_INTERVAL
    }

    fn hear(&mut self, event: Event, now: Instant) {
        match event {
            Event::Calls(calls) => self.router.enqueue(calls, now),
            Event::HungUp => self.router.hung_up(),
            Event::HalfClosed | Event::Gone => self.router.half_closed(),
            Event::Leg(group, number, down) => {
                let is_current = match group == self.home {
                    true => true,
                    false => self.legs.get(&group).is_some_and(|(its, _)| *its == number),
                };
                if is_current {
                    if matches!(down, LegEvent::Ended(_)) {
                        self.legs.remove(&group);
                    }
                    self.router.on_leg_event(group, down, now);
                }
            }
        }
    }

    /// Does what the router wants; whether the client is over.
    fn perform(&mut self) -> bool {
        let mut answers: Vec<Answer> = Vec::new();
        let mut noted: Vec<Noted> = Vec::new();
        let mut calls: (GroupId, Vec<Call>) = (self.home, Vec::new());
        let mut end = None;
        for act in self.router.take_actions() {
            match act {
                Action::Answer(answer) => answers.push(answer),
                Action::Note(what) => noted.push(what),
                Action::Call(group, call) => {
                    if calls.0 != group {
                        self.note(&mut noted);
                        self.send(&mut calls);
                        calls.0 = group;
                    }
                    calls.1.push(call);
                }
                Action::Control(group, up) => {
                    self.note(&mut noted);
                    self.send(&mut calls);
                    self.tell(group, up);
                }
                Action::Open(group) => {
                    // What was meant for a leg that is over must not reach the new one.
                    self.send(&mut calls);
                    self.open(group);
                }
                Action::Close(why) => end = Some(why),
            }
        }
        // Before the commands: statistics count the one that asks for them.
        self.note(&mut noted);
        self.send(&mut calls);
        let mut queue = !answers.is_empty() && self.line.push(answers.into_iter());
        self.line.set_full(self.router.is_full() && end.is_none());
        if let Some(why) = end {
            queue |= self.line.end(why);
        }
        if queue {
            self.line.deliver();
        }
        if end == Some(CloseReason::HalfClosed) && !self.core.0.is_stopping() {
            self.home_leg
                .take()
                .into_iter()
                .for_each(LegSession::disconnect);
            for (_, leg) in std::mem::take(&mut self.legs).into_values() {
                leg.disconnect();
            }
        }
        end.is_some()
    }

    fn note(&self, noted: &mut Vec<Noted>) {
        if !noted.is_empty() {
            let noted = noted.drain(..);
            self.core
                .0
                .with_origin(|origin| origin.note(self.id, noted));
        }
    }

    fn send(&mut self, (group, calls): &mut (GroupId, Vec<Call>)) {
        if !calls.is_empty() {
            self.tell(*group, LegRequest::Calls(std::mem::take(calls)));
        }
    }

    fn tell(&mut self, group: GroupId, up: LegRequest) {
        if group == self.home {
            if let Some(home_leg) = &mut self.home_leg {
                home_leg.handle(up);
            }
        } else if let Some((_, remote)) = self.legs.get_mut(&group) {
            remote.send(up);
        }
    }

    fn open(&mut self, group: GroupId) {
        if group == self.home {
            return;
        }
        self.opened += 1;
        let tell = teller(&self.events, group, self.opened);
        let table = self.core.0.groups.table();
        let entry = table.as_ref().and_then(|(_, table)| table.group(group));
        let remote = link::client::open(&self.core, entry, self.line.address(), tell);
        self.legs.insert(group, (self.opened, remote));
    }

    /// Tells the node what its statistics need to know of this client.
    fn count(&mut self) {
        let spans = self.router.is_spanning();
        if std::mem::replace(&mut self.spans, spans) != spans {
            let spanning = &self.core.0.groups.spanning;
            match spans {
                true => spanning.fetch_add(1, Ordering::Relaxed),
                false => spanning.fetch_sub(1, Ordering::Relaxed),
            };
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let groups = &self.core.0.groups;
        groups.clients.fetch_sub(1, Ordering::Relaxed);
        if self.spans {
            groups.spanning.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Lets clients connect again that know only this group: whoever holds no job at once.
pub(crate) async fn let_go_of_plain_clients(core: Core) {
    let begin = crate::now();
    loop {
        let late = crate::since(begin) >= RECONNECT;
        let mut plain = core.0.with_origin(|origin| origin.of_kind(Kind::Client));
        if plain.is_empty() {
            return;
        }
        if !late {
            core.0.keep_free(&mut plain);
        }
        let now = crate::now();
        core.0.with_origin(|origin| {
            for id in plain {
                match late {
                    true => origin.close(id, Some(CloseReason::Drained)),
                    false => origin.let_go(id, now),
                }
            }
        });
        if !matches!(core.0.with_origin(|origin| origin.phase()), Phase::Open(_)) {
            return;
        }
        tokio::time::sleep(RECONNECT_LOOK).await;
    }
}
