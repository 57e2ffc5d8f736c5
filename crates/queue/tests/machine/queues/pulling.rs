//! Leases: who names the newest one is heard.

use trellis_queue::managed::Request;

use super::*;

#[test]
fn a_lease_survives_its_connection_and_its_node_and_ends_by_time() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let job = story.sends(ann, "mail", message("hello"));
    let lease = story.leases(ann, "mail").expect("it is there");
    story.is_lost(ann);
    story.leader(trellis_queue::LeaderCommand::ExpireOrigin(
        super::super::story::origin(1, 1),
    ));
    assert_eq!(story.message(job).phase, Phase::InFlight);
    let bob = story.person_at(super::super::story::origin(2, 1));
    assert_eq!(
        story
            .at(30)
            .settles(bob, "mail", lease, End::Extend(Seconds(60))),
        Settled::Done
    );
    story.at(89).tick();
    assert_eq!(story.message(job).phase, Phase::InFlight);
    story.at(91).tick();
    let view = story.message(job);
    // Its node died meanwhile, so the timeout does not count.
    assert_eq!((view.phase, view.failures), (Phase::Ready, 0));
}

#[test]
fn an_older_lease_changes_nothing_and_work_that_was_done_late_is_not_repeated() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let job = story.sends(ann, "mail", message("hello"));
    let first = story.leases(ann, "mail").expect("it is there");
    story.at(31).tick();
    assert_eq!(
        story.fails(ann, "mail", first),
        Settled::Stale(1),
        "counted"
    );
    let second = story.at(60).leases(ann, "mail").expect("it is back");
    assert_eq!(second.attempt, 2);
    assert_eq!(
        story.settles(ann, "mail", first, End::Done),
        Settled::Stale(2)
    );
    assert_eq!(story.state(job), "reserved");
    story.at(91).tick();
    assert_eq!(story.settles(ann, "mail", second, End::Done), Settled::Late);
    assert_eq!(
        story.settles(ann, "mail", second, End::Done),
        Settled::Unknown
    );
    let never = Pulled {
        attempt: 0,
        ..second
    };
    assert_eq!(
        story.settles(ann, "mail", never, End::Done),
        Settled::Unknown
    );
}

#[test]
fn work_that_was_done_is_taken_out_of_the_dead_letter_queue() {
    let (mut story, ann) = cluster();
    story.queue(ann, "dead", Policy::default());
    let policy = Policy {
        max_retries: Some(0),
        dead_letter_queue: Some(name("dead")),
        ..Policy::default()
    };
    story.queue(ann, "mail", policy);
    let job = story.sends(ann, "mail", message("hello"));
    let lease = story.leases(ann, "mail").expect("it is there");
    story.at(31).tick();
    assert_eq!(story.message(job).queue, name("dead"));
    assert_eq!(story.settles(ann, "mail", lease, End::Done), Settled::Late);
    assert_eq!(story.state(job), "gone");
}

#[test]
fn a_release_is_no_failure() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    story.sends(ann, "mail", message("hello"));
    for _ in 0..10 {
        let lease = story.leases(ann, "mail").expect("it is there");
        let end = End::Release {
            delay_ms: 0,
            order: Order::Own,
            priority: None,
        };
        assert_eq!(story.settles(ann, "mail", lease, end), Settled::Done);
    }
    assert_eq!(story.totals("mail").failed, 0);
}

#[test]
fn a_pull_waits_and_gets_what_comes_up_to_its_bounds() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let bob = story.person();
    let waiting = Pull {
        wait: Some(Seconds(20)),
        ..pull("mail", 3)
    };
    assert_eq!(
        story.says(bob, Command::Pull(Box::new(waiting.clone()))),
        Verdict::Parked
    );
    story.pause(ann, "mail", 10);
    for body in ["a", "b", "c", "d"] {
        story.sends(ann, "mail", message(body));
    }
    assert!(story.hears(bob).is_empty());
    story.at(10).tick();
    let heard = story.hears(bob);
    let [Answer::Told(told)] = &heard[..] else {
        panic!("{heard:?}")
    };
    assert!(matches!(&**told, Told::Pulled(pulled) if pulled.len() == 3));

    story.leases(ann, "mail");
    assert_eq!(
        story.says(bob, Command::Pull(Box::new(waiting))),
        Verdict::Parked
    );
    story.at(30).tick();
    let nothing = Answer::Told(Box::new(Told::Pulled(vec![])));
    assert_eq!(story.hears(bob), [nothing]);
}

#[test]
fn a_repeated_pull_gets_the_leases_that_still_run_or_takes_over_the_wait() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let named = Pull {
        wait: Some(Seconds(20)),
        request: Some(Request {
            hash: [1, 2],
            scoped: None,
            fingerprint: 3,
        }),
        ..pull("mail", 10)
    };
    let again = || Command::Pull(Box::new(named.clone()));
    let (bob, cid) = (story.person(), story.person());
    assert_eq!(story.says(bob, again()), Verdict::Parked);
    assert_eq!(story.says(cid, again()), Verdict::Parked);
    let nothing = Answer::Told(Box::new(Told::Pulled(vec![])));
    assert_eq!(story.hears(bob), [nothing], "he has gone anyway");
    let job = story.sends(ann, "mail", message("hello"));
    assert!(story.hears(bob).is_empty());
    assert_eq!(story.hears(cid).len(), 1);

    let other = story.sends(ann, "mail", message("other"));
    let replayed = story.pulls(ann, named.clone());
    assert_eq!(replayed.len(), 1, "not the other one: {replayed:?}");
    assert!(replayed[0].job == job && replayed[0].replayed);
    story.settles(ann, "mail", replayed[0], End::Done);
    assert_eq!(story.pulls(ann, named), []);
    assert_eq!(story.message(other).phase, Phase::Ready);
}

#[test]
fn who_waits_for_a_queue_that_is_dropped_is_told() {
    let (mut story, ann) = cluster();
    story.queue(ann, "mail", twice());
    let bob = story.person();
    let waiting = Pull {
        wait: None,
        ..pull("mail", 1)
    };
    story.says(bob, Command::Pull(Box::new(waiting)));
    story.drops(ann, "mail");
    let gone = Answer::Told(Box::new(Told::Refused(Refusal::NoQueue)));
    assert_eq!(story.hears(bob), [gone]);
}
