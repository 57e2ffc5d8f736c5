//! A node that is to stop lets its clients go, those too that wait or work in another group.

use std::time::Duration;

use trellis_types::ConnectionId;

use super::{AWAY, HOME, Request, World, put, tube, works_on};
use crate::shedding::Shedding;

impl World {
    /// As a node does with a client that has no job there.
    fn lets_go(&mut self, who: usize) {
        let leg = self.people[who].legs[&HOME].id;
        let story = self.groups.get_mut(&HOME).expect("a group");
        let now = story.now;
        story.origin.let_go(leg, now);
        self.settles();
    }
}

#[test]
fn who_waits_is_let_go_at_once_and_gets_no_job_on_the_way() {
    for tubes in [&["here"] as &[_], &["away"], &["away", "here"]] {
        let mut world = World::begins();
        let (ann, bob) = (world.person(), world.person());
        world.say(bob, works_on(tubes));
        world.say(bob, [Request::Reserve]);
        world.hears(bob);
        world.lets_go(bob);
        assert_eq!(world.hears(bob), ["closed: Drained"], "{tubes:?}");
        world.say(ann, [Request::Use(tube(tubes[0])), put("a")]);
        assert_eq!(world.jobs(), (1, 0), "{tubes:?}");
    }
}

#[test]
fn who_has_put_a_job_into_another_group_hears_of_it_before_he_is_let_go() {
    let mut world = World::begins();
    let ann = world.person();
    world.say(ann, [Request::Use(tube("away"))]);
    world.hears(ann);
    world.away_is_silent = true;
    world.say(ann, [put("a"), put("b")]);
    world.lets_go(ann);
    assert_eq!(world.hears(ann), Vec::<String>::new());
    world.away_is_silent = false;
    world.settles();
    let heard = world.hears(ann);
    assert_eq!(heard.len(), 3, "{heard:?}");
    assert_eq!(heard[2], "closed: Drained");
    assert_eq!(world.jobs(), (2, 0));
}

#[test]
fn a_node_knows_who_has_jobs_of_another_group() {
    let mut world = World::begins();
    let (ann, bob) = (world.person(), world.person());
    for name in ["away", "here"] {
        world.say(ann, [Request::Use(tube(name)), put("a")]);
    }
    world.say(bob, works_on(&["away", "here"]));
    assert!(!world.people[bob].router.holds_elsewhere());
    world.say(bob, [Request::Reserve, Request::Reserve]);
    assert!(world.people[bob].router.holds_elsewhere());
    let got = world.people[bob].got.iter().copied();
    let away: Vec<_> = got.filter(|job| job.group() == AWAY).collect();
    world.say(bob, away.into_iter().map(Request::Delete));
    assert!(!world.people[bob].router.holds_elsewhere());
}

#[test]
fn a_draining_router_ends_its_wait_and_closes_after_two_seconds() {
    for tubes in [&["here"] as &[_], &["away"], &["away", "here"]] {
        let mut world = World::begins();
        let (producer, worker) = (world.person(), world.person());
        world.say(worker, works_on(tubes));
        world.say(worker, [Request::Reserve]);
        world.hears(worker);
        let since = world.groups[&HOME].now;
        let shed = |world: &mut World, seconds| {
            let (shedding, now) = (
                Shedding::new(since, 0),
                since + Duration::from_secs(seconds),
            );
            world.people[worker]
                .router
                .shed(shedding, ConnectionId(1), false, now);
            world.settles();
        };
        shed(&mut world, 0);
        world.say(producer, [Request::Use(tube(tubes[0])), put("a")]);
        shed(&mut world, 1);
        assert_eq!(world.hears(worker), [""; 0], "{tubes:?}");
        shed(&mut world, 2);
        assert_eq!(world.hears(worker), ["closed: Drained"], "{tubes:?}");
        assert_eq!(world.jobs(), (1, 0), "{tubes:?}");
    }
}
