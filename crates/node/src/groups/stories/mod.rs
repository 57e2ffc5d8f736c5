//! Stories of clients in touch with two groups: their routers, the sessions and machines of both, a wound
//! clock, and no task.

mod chance;
mod leaving;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use trellis_queue::{GroupEntry, LeaderCommand, RoutingTable, Rule};
use trellis_types::{ConnectionId, GroupId, JobId, OriginId, SessionId, Timestamp, TubeName};
use trellis_wire::beanstalk::Request;

use super::{
    JobAvailability, LegEnd, LegEvent, LegRequest,
    router::{Action, Router},
};
use crate::{
    Answer, Call, CloseReason, Line, ReplySink,
    origin::{
        Kind, Phase,
        stories::{COMMIT_TIMEOUT, Story, put, text, tube},
    },
};

const HOME: GroupId = GroupId(0);
const AWAY: GroupId = GroupId(1);

/// Everything of `away…` is in the other group.
struct World {
    groups: BTreeMap<GroupId, Story>,
    people: Vec<Person>,
    version: u64,
    /// What the other group says comes later.
    away_is_silent: bool,
}

struct Person {
    router: Router,
    legs: BTreeMap<GroupId, Leg>,
    heard: Vec<String>,
    got: Vec<JobId>,
    is_over: bool,
    /// Its node stands still, and hears later what is said to it.
    is_frozen: bool,
}

struct Leg {
    id: ConnectionId,
    downs: Arc<Mutex<Vec<LegEvent>>>,
    /// Waits for something to come up in these tubes.
    looks: Option<(u64, Vec<TubeName>)>,
}

struct Ear(Arc<Mutex<Vec<LegEvent>>>);

impl ReplySink for Ear {
    fn deliver(&self, answers: &mut Vec<Answer>) {
        self.0
            .lock()
            .push(LegEvent::Answers(std::mem::take(answers), 0));
    }

    fn close(&self, why: CloseReason) {
        self.0.lock().push(LegEvent::Ended(LegEnd::Closed(why)));
    }
}

fn table(version: u64, rules: &[(&str, GroupId)]) -> RoutingTable {
    let groups = [HOME, AWAY].map(|number| GroupEntry {
        number,
        cluster: [0, number.0.into()],
        addresses: vec!["here:1".to_owned()],
    });
    let rules = rules.iter().map(|(pattern, to)| Rule {
        pattern: (*pattern).to_owned(),
        to: vec![*to],
        from: None,
    });
    RoutingTable::new(version, groups.to_vec(), rules)
}

impl World {
    fn begins() -> Self {
        let mut groups = BTreeMap::new();
        for number in [HOME, AWAY] {
            let mut story = Story::begins();
            story.leads(LeaderCommand::JoinGroups(number));
            groups.insert(number, story);
        }
        let mut world = Self {
            groups,
            people: Vec::new(),
            version: 0,
            away_is_silent: false,
        };
        world.places(&[("away*", AWAY)]);
        world
    }

    /// All machines and routers hear of a new table.
    fn places(&mut self, rules: &[(&str, GroupId)]) {
        self.version += 1;
        let table = table(self.version, rules);
        let mut now = None;
        for story in self.groups.values_mut() {
            story.leads(LeaderCommand::SetRouting(Box::new(table.clone())));
            now = Some(story.now);
        }
        let (table, now) = (Arc::new(table), now.expect("there are groups"));
        let awake = self.people.iter_mut().filter(|person| !person.is_frozen);
        for person in awake {
            person.router.update_table(table.clone(), now);
        }
    }

    fn person(&mut self) -> usize {
        let table = self.groups[&HOME].machine.routing().expect("a table");
        let router = Router::new(HOME, Arc::new(table.clone()), COMMIT_TIMEOUT);
        self.people.push(Person {
            router,
            legs: BTreeMap::new(),
            heard: Vec::new(),
            got: Vec::new(),
            is_over: false,
            is_frozen: false,
        });
        self.people.len() - 1
    }

    fn say(&mut self, who: usize, said: impl IntoIterator<Item = Request>) {
        let calls = said.into_iter().map(Call::from).collect();
        let now = self.groups[&HOME].now;
        self.people[who].router.enqueue(calls, now);
        self.settles();
    }

    fn hears(&mut self, who: usize) -> Vec<String> {
        std::mem::take(&mut self.people[who].heard)
    }

    fn waits(&mut self, ms: u64) {
        for story in self.groups.values_mut() {
            story.wait(ms);
        }
        self.settles();
    }

    /// The connection to a group breaks; the session there ends.
    fn loses(&mut self, who: usize, group: GroupId) {
        if let Some(leg) = self.people[who].legs.remove(&group) {
            let story = self.groups.get_mut(&group).expect("a group");
            story.origin.disconnect(leg.id);
            let now = story.now;
            let router = &mut self.people[who].router;
            router.on_leg_event(group, LegEvent::Ended(LegEnd::Lost), now);
        }
        self.settles();
    }

    /// A node stands still; the other group gives what its client held there to others.
    fn freezes(&mut self, who: usize, group_gives_up: bool) {
        let person = &mut self.people[who];
        person.is_frozen = true;
        if group_gives_up && let Some(leg) = person.legs.get_mut(&AWAY) {
            leg.looks = None;
            let story = self.groups.get_mut(&AWAY).expect("a group");
            story.origin.disconnect(leg.id);
            leg.downs.lock().push(LegEvent::Ended(LegEnd::Lost));
        }
        self.settles();
    }

    fn thaws(&mut self, who: usize) {
        let machine = &self.groups[&HOME].machine;
        let table = Arc::new(machine.routing().expect("a table").clone());
        let now = self.groups[&HOME].now;
        let person = &mut self.people[who];
        person.is_frozen = false;
        self.hear(who);
        self.people[who].router.update_table(table, now);
        self.settles();
    }

    /// Until nobody has anything to do.
    fn settles(&mut self) {
        for _ in 0..10_000 {
            let mut busy = false;
            for who in 0..self.people.len() {
                busy |= self.acts(who);
            }
            for story in self.groups.values_mut() {
                story.settles();
                story.run();
                story.read();
                story.run();
            }
            for who in 0..self.people.len() {
                busy |= self.hear(who);
            }
            if !busy {
                return;
            }
        }
        panic!("it never ends");
    }

    fn acts(&mut self, who: usize) -> bool {
        let now = self.groups[&HOME].now;
        let person = &mut self.people[who];
        if person.is_over || person.is_frozen {
            return false;
        }
        person.router.pump(now);
        let acts = person.router.take_actions();
        let busy = !acts.is_empty();
        for act in acts {
            match act {
                Action::Open(group) => {
                    let downs = Arc::new(Mutex::new(Vec::new()));
                    let line = Line::new(Arc::new(Ear(downs.clone())));
                    let story = self.groups.get_mut(&group).expect("a group");
                    let id = story.origin.enter_as(Kind::Remote, line);
                    let leg = Leg {
                        id: id.expect("a session"),
                        downs,
                        looks: None,
                    };
                    person.legs.insert(group, leg);
                }
                Action::Call(group, call) => {
                    let story = self.groups.get_mut(&group).expect("a group");
                    let mut calls = vec![call];
                    if let Some(leg) = person.legs.get(&group) {
                        story.origin.submit(leg.id, &mut calls, now);
                    }
                }
                Action::Control(group, up) => {
                    let story = self.groups.get_mut(&group).expect("a group");
                    let Some(leg) = person.legs.get_mut(&group) else {
                        continue;
                    };
                    match up {
                        LegRequest::Poll {
                            number,
                            tubes,
                            waits: false,
                        } => {
                            let heads = heads(story, leg.id, &tubes);
                            leg.downs.lock().push(LegEvent::Polled(number, Some(heads)));
                        }
                        LegRequest::Poll { number, tubes, .. } => leg.looks = Some((number, tubes)),
                        LegRequest::CancelPoll => leg.looks = None,
                        LegRequest::EndWait => story.origin.cut_wait(leg.id, now),
                        LegRequest::HalfClose => story.origin.hung_up(leg.id, now),
                        LegRequest::Calls(_) => unreachable!("calls have an act of their own"),
                    }
                }
                Action::Note(_) => {}
                Action::Answer(answer) => {
                    if let Answer::Reserved { job, .. } = &answer {
                        person.got.push(*job);
                    }
                    person.heard.push(text(&answer));
                }
                Action::Close(why) => {
                    person.heard.push(format!("closed: {why:?}"));
                    person.is_over = true;
                    for (group, leg) in std::mem::take(&mut person.legs) {
                        let story = self.groups.get_mut(&group).expect("a group");
                        story.origin.disconnect(leg.id);
                    }
                }
            }
        }
        busy
    }

    fn hear(&mut self, who: usize) -> bool {
        let now = self.groups[&HOME].now;
        let person = &mut self.people[who];
        if person.is_frozen {
            return false;
        }
        let mut downs = Vec::new();
        let legs = person.legs.iter_mut();
        for (group, leg) in legs.filter(|(group, _)| **group != AWAY || !self.away_is_silent) {
            if let Some((number, tubes)) = &leg.looks {
                let heads = heads(&self.groups[group], leg.id, tubes);
                if heads.ready.is_some() || heads.soon {
                    downs.push((*group, LegEvent::Polled(*number, Some(heads))));
                    leg.looks = None;
                }
            }
            let said = std::mem::take(&mut *leg.downs.lock());
            downs.extend(said.into_iter().map(|down| (*group, down)));
        }
        let busy = !downs.is_empty();
        for (group, down) in downs {
            if matches!(down, LegEvent::Ended(_)) {
                person.legs.remove(&group);
            }
            person.router.on_leg_event(group, down, now);
        }
        busy
    }

    /// Where jobs are: ready and held, over both groups.
    fn jobs(&self) -> (u64, u64) {
        let servers = self.groups.values().map(|story| story.machine.server());
        servers.fold((0, 0), |(ready, held), server| {
            (ready + server.ready, held + server.reserved)
        })
    }
}

fn heads(story: &Story, id: ConnectionId, tubes: &[TubeName]) -> JobAvailability {
    let Phase::Open(origin) = story.origin.phase() else {
        return JobAvailability::default();
    };
    let session = session(origin, id);
    let (machine, now) = (&story.machine, Timestamp(story.at));
    JobAvailability {
        ready: machine
            .best_ready(tubes)
            .map(|(priority, created)| (priority, now.0 - created.0)),
        holds: machine.holds_any(session),
        soon: machine.warned_at(session).is_some_and(|at| at <= now),
        version: machine.routing_version(),
    }
}

fn session(origin: OriginId, connection: ConnectionId) -> SessionId {
    SessionId { origin, connection }
}

fn works_on(tubes: &[&str]) -> Vec<Request> {
    let watch = tubes.iter().map(|name| Request::Watch(tube(name)));
    watch
        .chain([Request::Ignore(TubeName::default_tube())])
        .collect()
}

#[test]
fn a_client_sees_tubes_of_both_groups_as_one_queue() {
    let mut world = World::begins();
    let ann = world.person();
    world.say(ann, [Request::Use(tube("away.a")), put("x")]);
    assert_eq!(
        world.hears(ann),
        ["using away.a", &format!("inserted {}", (1_u64 << 44) + 1)]
    );
    world.say(
        ann,
        [Request::Use(tube("here")), put("y"), Request::ListTubes],
    );
    assert_eq!(
        world.hears(ann),
        ["using here", "inserted 1", "default,here,away.a"]
    );
    let bob = world.person();
    world.say(bob, works_on(&["here", "away.a"]));
    world.say(bob, [Request::Reserve, Request::Reserve, Request::Reserve]);
    let heard = world.hears(bob);
    assert_eq!(heard.len(), 5, "two jobs, and a wait: {heard:?}");
    assert_eq!(world.jobs(), (0, 2));
    let jobs = world.people[bob].got.clone();
    world.say(ann, [put("z")]);
    assert_eq!(world.hears(bob), ["reserved 2"]);
    world.say(bob, jobs.into_iter().map(Request::Delete));
    assert_eq!(world.hears(bob), ["Deleted", "Deleted"]);
}

#[test]
fn a_wait_moves_with_its_tube() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    world.say(bob, works_on(&["x"]));
    world.say(bob, [Request::Reserve]);
    world.hears(bob);
    world.places(&[("x", AWAY)]);
    world.settles();
    assert_eq!(world.hears(bob), Vec::<String>::new(), "nobody tells him");
    world.say(ann, [Request::Use(tube("x")), put("a")]);
    let job = (1_u64 << 44) + 1;
    assert_eq!(world.hears(bob), [format!("reserved {job}")]);
}

#[test]
fn several_waits_of_one_client_move_with_their_tube() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    world.say(bob, works_on(&["x"]));
    world.say(bob, [Request::Reserve, Request::Reserve, Request::Reserve]);
    world.hears(bob);
    world.places(&[("x", AWAY)]);
    world.settles();
    world.say(ann, [Request::Use(tube("x")), put("a"), put("b"), put("c")]);
    assert_eq!(world.hears(bob).len(), 3);
}

#[test]
fn who_held_a_job_in_a_group_that_is_lost_is_told() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    world.say(ann, [Request::Use(tube("away")), put("a")]);
    world.say(bob, works_on(&["away"]));
    world.hears(bob);
    // Who only waits goes on through another node.
    world.say(ann, works_on(&["away", "here"]));
    world.hears(ann);
    world.say(bob, [Request::Reserve]);
    assert_eq!(world.hears(bob).len(), 1);
    world.say(ann, [Request::Reserve]);
    world.loses(ann, AWAY);
    assert_eq!(world.hears(ann), Vec::<String>::new());
    world.loses(bob, AWAY);
    assert_eq!(world.hears(bob), ["closed: OutcomeUnknown"]);
    world.waits(1_100);
    assert_eq!(world.hears(ann).len(), 1, "the job of the lost one");
}

/// A node that was frozen finds a job for its client that the group has long given to somebody else.
#[test]
fn nobody_is_told_of_a_job_that_was_given_to_another_meanwhile() {
    for tubes in [&["away"] as &[_], &["away", "here"]] {
        let mut world = World::begins();
        let (ann, bob, eve) = (world.person(), world.person(), world.person());
        world.say(ann, [Request::Use(tube("away"))]);
        for worker in [bob, eve] {
            world.say(worker, works_on(tubes));
        }
        world.say(bob, [Request::Reserve]);
        world.hears(bob);
        world.waits(10_000);
        world.freezes(bob, false);
        world.say(ann, [put("a")]);
        world.waits(10_000);
        world.freezes(bob, true);
        world.say(eve, [Request::Reserve]);
        assert_eq!(world.people[eve].got.len(), 1);
        world.thaws(bob);
        assert_eq!(world.hears(bob), Vec::<String>::new());
        world.waits(1_000);
        world.say(ann, [put("b")]);
        assert_eq!(world.people[bob].got.len(), 1, "it still waits");
    }
}

#[test]
fn who_has_jobs_in_one_group_does_not_wait_for_another_that_is_silent() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    world.say(ann, [Request::Use(tube("away")), put("oldest")]);
    world.waits(10);
    world.say(ann, [Request::Use(tube("here"))]);
    world.say(ann, (0..100).map(|_| put("a")));
    world.say(bob, works_on(&["away", "here"]));
    world.away_is_silent = true;
    world.say(bob, [Request::Reserve]);
    world.waits(1_100);
    for count in 1..50 {
        assert_eq!(world.people[bob].got.len(), count, "without a wait");
        world.waits(50);
        world.say(bob, [Request::Reserve]);
    }
    // It is back, and has the oldest job. Who asks often hears of that soon.
    world.away_is_silent = false;
    for _ in 0..25 {
        world.waits(50);
        world.say(bob, [Request::Reserve]);
    }
    let away = world.people[bob].got.iter();
    assert_eq!(away.filter(|job| job.group() == AWAY).count(), 1);
}

#[test]
fn whoever_begins_to_work_while_a_group_is_silent_gets_the_jobs_of_the_other() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    for name in ["away", "here"] {
        world.say(ann, [Request::Use(tube(name)), put("a")]);
    }
    world.away_is_silent = true;
    world.say(bob, works_on(&["away", "here"]));
    world.say(bob, [Request::Reserve, Request::Reserve]);
    for _ in 0..10 {
        world.waits(500);
    }
    assert_eq!(
        world.hears(bob),
        ["watching 2", "watching 3", "watching 2", "reserved 1"]
    );
    world.away_is_silent = false;
    world.waits(1_100);
    assert_eq!(world.people[bob].got.len(), 2);
}
