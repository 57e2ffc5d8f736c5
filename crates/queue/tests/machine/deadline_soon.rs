//! Tests of `DEADLINE_SOON`, which a reserve gets in the *safety margin*: the last second of one of
//! its session's reservations.

use trellis_queue::{CommandReply, CommandStatus};

use crate::fixture::{Fixture, reserve, reserve_with_timeout};

/// Edge 68. This also applies to a job that was reserved with `reserve-job`.
#[test]
fn a_blocked_holder_gets_deadline_soon_one_second_before_the_deadline() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.reserve_job(alice, job);
    fixture.reserve_blocking(alice, &["mail"]);
    fixture.at_ms(1_999).tick();
    assert_eq!(fixture.take_replies(alice), []);
    fixture.at_ms(2_000).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
    assert_eq!(
        fixture.state(job),
        "reserved",
        "DEADLINE_SOON does not change the job"
    );
    assert_eq!(fixture.job(job).timeouts, 0);
}

/// Edge 69.
#[test]
fn a_ready_job_takes_precedence_over_deadline_soon() {
    let mut fixture = Fixture::new();
    let (alice, bob) = (fixture.new_session(), fixture.new_session());
    fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    let another = fixture.put(bob, "mail");
    assert_eq!(fixture.at(2).try_reserve(alice, &["mail"]), Some(another));
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::DeadlineSoon);
    let deadline_soon = CommandStatus::Reply(CommandReply::DeadlineSoon);
    assert_eq!(fixture.submit(alice, reserve(&["mail"])), deadline_soon);
    assert_eq!(
        fixture.submit(alice, reserve_with_timeout(&["mail"], 9)),
        deadline_soon
    );
    assert_eq!(fixture.server().waiting, 0);
}

/// Edge 70.
#[test]
fn a_ttr_of_1_is_in_the_safety_margin_from_the_start() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.try_reserve(alice, &["mail"]);
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::DeadlineSoon);
    fixture.touch(alice, job);
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::DeadlineSoon);
}

/// Edge 71.
#[test]
fn on_a_tie_deadline_soon_precedes_the_timeout() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking_for(alice, &["mail"], 2);
    fixture.at(2).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
}

#[test]
fn a_timeout_before_the_safety_margin_replies_timed_out() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 4);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking_for(alice, &["mail"], 2);
    fixture.at(60).tick();
    assert_eq!(
        fixture.take_replies(alice),
        [CommandReply::TimedOut],
        "this holds even if one entry passes both times"
    );
}

/// Edge 72.
#[test]
fn deadline_soon_follows_the_earliest_deadline_and_a_touch_postpones_it() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 100);
    let short_ttr_job = fixture.put_with(alice, "mail", 1, 0, 2);
    fixture.try_reserve(alice, &["mail"]);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(alice, &["mail"]);
    fixture.at(1).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
    assert_eq!(fixture.touch(alice, short_ttr_job), CommandReply::Touched);
    fixture.at_ms(1_999);
    assert_eq!(fixture.poll(alice, &["mail"]), CommandReply::TimedOut);
}

/// Edge 73: it depends on the session's reserved jobs, even if their tubes are not watched.
#[test]
fn deadline_soon_does_not_depend_on_the_watch_list() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 2);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(alice, &["fax"]);
    fixture.at(1).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
}

/// Edge 74.
#[test]
fn a_ready_job_in_a_paused_tube_does_not_prevent_deadline_soon() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.try_reserve(alice, &["mail"]);
    fixture.put(alice, "fax");
    fixture.pause(alice, "fax", 60);
    assert_eq!(
        fixture.poll(alice, &["mail", "fax"]),
        CommandReply::DeadlineSoon
    );
}

/// Edge 75.
#[test]
fn reserve_job_never_replies_deadline_soon() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 1);
    fixture.try_reserve(alice, &["mail"]);
    let another = fixture.put(alice, "mail");
    assert!(matches!(
        fixture.reserve_job(alice, another),
        CommandReply::Reserved { .. }
    ));
}

/// Edge 76.
#[test]
fn deadline_soon_cancels_the_timeout() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking_for(alice, &["fax"], 3);
    fixture.at(2).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
    fixture.at(30).tick();
    assert_eq!(fixture.take_replies(alice), []);
}

/// Unlike in beanstalkd (edge 140), the blocked holder gets `DEADLINE_SOON` first, so the expired
/// job becomes ready instead of being reserved for it again.
#[test]
fn after_a_stall_deadline_soon_precedes_the_ttr_expiry() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put_with(alice, "mail", 0, 0, 3);
    fixture.try_reserve(alice, &["mail"]);
    fixture.reserve_blocking(alice, &["mail"]);
    fixture.at(60).tick();
    assert_eq!(fixture.take_replies(alice), [CommandReply::DeadlineSoon]);
    assert_eq!(fixture.state(job), "ready");
    assert_eq!(
        (fixture.job(job).reserves, fixture.job(job).timeouts),
        (1, 1)
    );
    assert_eq!(
        fixture.try_reserve(alice, &["mail"]),
        Some(job),
        "a new reserve can get the job again"
    );
}
