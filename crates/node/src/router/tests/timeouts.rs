//! Tests that a reserve ends on time, and that only an unavailable group causes an error.

use trellis_types::{Priority, Seconds};
use trellis_wire::beanstalk::Request;

use super::{HOME, REMOTE, ShardedFixture, watch_only};
use crate::{
    SessionReply,
    router::{GroupEvent, JobAvailability},
    session::tests::{put, tube},
};

const ONE_GROUP: &[&str] = &["away"];
const TWO_GROUPS: &[&str] = &["away", "here"];
const NO_REPLY: [&str; 0] = [];

fn reserve_for(seconds: u32) -> Request {
    Request::ReserveWithTimeout(Seconds(seconds))
}

/// Returns a worker that watches `tubes`, after a producer has put `jobs` jobs into `away`.
fn worker_of(tubes: &[&str], jobs: usize) -> (ShardedFixture, usize) {
    let mut fixture = ShardedFixture::new();
    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("away"))]);
    fixture.send(producer, vec![put("x"); jobs]);
    let worker = fixture.connect();
    fixture.send(worker, watch_only(tubes));
    fixture.take_replies(worker);
    (fixture, worker)
}

#[test]
fn a_reserve_that_loses_its_session_times_out_at_its_deadline() {
    for tubes in [ONE_GROUP, TWO_GROUPS] {
        for lost_after_ms in [500, 6_500, 11_500] {
            let (mut fixture, worker) = worker_of(tubes, 0);
            fixture.send(worker, [reserve_for(12)]);
            fixture.pass(lost_after_ms);
            fixture.break_session(worker, REMOTE);
            fixture.pass(11_950 - lost_after_ms);
            assert_eq!(fixture.take_replies(worker), NO_REPLY);
            fixture.pass(50);
            assert_eq!(
                fixture.take_replies(worker),
                ["TimedOut"],
                "{tubes:?} {lost_after_ms}"
            );
        }
    }
}

#[test]
fn a_silent_group_delays_a_reserve_by_the_commit_timeout_and_then_the_next_command_runs() {
    for tubes in [ONE_GROUP, TWO_GROUPS] {
        let (mut fixture, worker) = worker_of(tubes, 0);
        fixture.send(worker, [reserve_for(3), put("x")]);
        fixture.remote_is_stalled = true;
        fixture.pass(7_950);
        assert_eq!(fixture.take_replies(worker), NO_REPLY);
        fixture.pass(50);
        assert_eq!(
            fixture.take_replies(worker),
            ["InternalError", "inserted 1"]
        );
    }
}

#[test]
fn a_job_that_arrives_after_its_reserve_has_failed_is_returned() {
    let (mut fixture, worker) = worker_of(ONE_GROUP, 1);
    fixture.remote_is_stalled = true;
    fixture.send(worker, [reserve_for(0)]);
    fixture.pass(5_000);
    fixture.remote_is_stalled = false;
    fixture.run_until_idle();
    assert_eq!(
        fixture.take_replies(worker),
        ["InternalError", "closed: Fenced"]
    );
    assert_eq!(fixture.jobs(), (1, 0));
}

#[test]
fn sessions_that_keep_breaking_do_not_delay_a_read_forever() {
    let (mut fixture, worker) = worker_of(ONE_GROUP, 0);
    fixture.remote_is_stalled = true;
    fixture.send(worker, [Request::StatsTube(tube("away"))]);
    for _ in 0..26 {
        fixture.break_session(worker, REMOTE);
        fixture.pass(200);
        // Each new session acknowledges the watched tube, and nothing else.
        let acknowledgement = GroupEvent::Replies(vec![SessionReply::Using(tube("away"))], 0);
        let now = fixture.now();
        let router = &mut fixture.clients[worker].router;
        router.on_group_event(REMOTE, acknowledgement, now);
    }
    assert_eq!(fixture.take_replies(worker), ["InternalError"]);
}

#[test]
fn a_group_that_offers_a_job_and_gives_none_causes_no_busy_loop_and_hides_no_other_job() {
    let (mut fixture, worker) = worker_of(TWO_GROUPS, 0);
    fixture.remote_offers_phantom = true;
    fixture.send(worker, [reserve_for(0), reserve_for(10), Request::Reserve]);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
    fixture.pass(10_250);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
    assert!(fixture.remote_messages < 250, "{}", fixture.remote_messages);

    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("here")), put("x")]);
    fixture.pass(300);
    assert_eq!(fixture.take_replies(worker), ["reserved 1"]);
}

#[test]
fn a_worker_with_a_job_on_a_draining_relay_gets_the_same_replies_with_one_group_and_two() {
    for tubes in [ONE_GROUP, TWO_GROUPS] {
        for (reserve, reply) in [
            (reserve_for(0), "TimedOut"),
            (reserve_for(60), "TimedOut"),
            (Request::Reserve, "DeadlineSoon"),
        ] {
            let (mut fixture, worker) = worker_of(tubes, 2);
            fixture.send(worker, [Request::Reserve]);
            fixture.take_replies(worker);
            let job = fixture.clients[worker].reserved_jobs[0];
            fixture.drain_relay();
            fixture.send(worker, [reserve, Request::Delete(job)]);
            fixture.pass(1_300);
            assert_eq!(
                fixture.take_replies(worker),
                [reply, "Deleted"],
                "{tubes:?}"
            );

            // The next job comes from another node.
            fixture.send(worker, [reserve_for(0)]);
            fixture.pass(500);
            assert_eq!(fixture.clients[worker].reserved_jobs.len(), 2, "{tubes:?}");
        }
    }
}

#[test]
fn a_reserve_that_a_draining_relay_refuses_is_answered_after_exactly_one_second() {
    let (mut fixture, worker) = worker_of(TWO_GROUPS, 1);
    fixture.send(worker, [Request::Reserve]);
    fixture.take_replies(worker);
    fixture.drain_relay();
    fixture.send(worker, [reserve_for(60)]);
    fixture.pass(950);
    assert_eq!(fixture.take_replies(worker), [""; 0]);
    fixture.pass(50);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
}

#[test]
fn list_tubes_asks_another_node_if_the_relay_drains() {
    let (mut fixture, _) = worker_of(ONE_GROUP, 1);
    let client = fixture.connect();
    fixture.drain_relay();
    fixture.send(client, [Request::ListTubes]);
    fixture.pass(500);
    assert_eq!(fixture.take_replies(client), ["default,away"]);
}

#[test]
fn a_notification_that_crosses_the_next_poll_does_not_end_the_polls_of_its_group() {
    let (mut fixture, worker) = worker_of(TWO_GROUPS, 0);
    fixture.send(worker, [reserve_for(7)]);
    let long_poll = fixture.clients[worker].router.last_poll_number;
    fixture.remote_is_stalled = true;
    fixture.pass(6_200);

    let offer = JobAvailability {
        ready: Some((Priority(0), 0)),
        ..JobAvailability::default()
    };
    let now = fixture.now();
    let router = &mut fixture.clients[worker].router;
    router.on_group_event(REMOTE, GroupEvent::PollResult(long_poll, Some(offer)), now);
    fixture.run_until_idle();
    fixture.remote_is_stalled = false;
    fixture.pass(800);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
}

#[test]
fn an_earlier_error_of_a_group_does_not_fail_a_later_reserve() {
    let (mut fixture, worker) = worker_of(ONE_GROUP, 0);
    fixture.remote_is_stalled = true;
    fixture.send(worker, [reserve_for(0)]);
    // The group had no majority, and replies with an error.
    let error = GroupEvent::Replies(vec![SessionReply::InternalError], 0);
    *fixture.clients[worker].sessions[&REMOTE].events.lock() = vec![error];
    fixture.remote_is_stalled = false;
    fixture.pass(100);
    assert_eq!(fixture.take_replies(worker), ["InternalError"]);

    fixture.send(worker, [reserve_for(6)]);
    fixture.pass(6_000);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
}

#[test]
fn a_reserve_waits_for_the_poll_of_a_group_whose_session_ended_long_ago() {
    let mut fixture = ShardedFixture::new();
    fixture.set_rules(&[("default", REMOTE)]);
    let client = fixture.connect();
    fixture.send(client, [put("older"), Request::Watch(tube("here"))]);
    fixture.break_session(client, REMOTE);
    fixture.pass(2_000);
    fixture.send(client, [Request::Use(tube("here")), put("newer")]);

    fixture.remote_is_stalled = true;
    fixture.send(client, [reserve_for(0), reserve_for(0)]);
    fixture.remote_is_stalled = false;
    fixture.run_until_idle();
    let groups = fixture.clients[client]
        .reserved_jobs
        .iter()
        .map(|job| job.group());
    assert_eq!(groups.collect::<Vec<_>>(), [REMOTE, HOME]);
}
