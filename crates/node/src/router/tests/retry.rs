//! Tests of which requests run together, and of requests that are retried in a pipeline.

use trellis_types::{JobId, Priority, Seconds};
use trellis_wire::beanstalk::Request;

use super::{REMOTE, ShardedFixture, watch_only};
use crate::session::tests::{COMMIT_TIMEOUT, put, tube};

const POLL: Request = Request::ReserveWithTimeout(Seconds(0));
const RESERVE_FOR_5_S: Request = Request::ReserveWithTimeout(Seconds(5));

fn remote_job(sequence: u64) -> JobId {
    JobId((1 << 44) + sequence)
}

fn reserved(sequence: u64) -> String {
    format!("reserved {}", remote_job(sequence))
}

/// Returns a producer that has put `jobs` jobs into a remote tube, and a worker that watches this
/// tube but may consume only from another.
fn worker_without_access_to_jobs(jobs: usize) -> (ShardedFixture, usize, usize) {
    let mut fixture = ShardedFixture::new();
    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("away.b"))]);
    fixture.send(producer, vec![put("x"); jobs]);
    let worker = fixture.connect();
    fixture.set_rights(worker, &["consume:away.a"]);
    fixture.send(worker, watch_only(&["away.a", "away.b"]));
    fixture.take_replies(worker);
    (fixture, producer, worker)
}

/// Returns a client that has sent a put to `requests`, and then `reserve` for `responses`. The
/// first tube has just moved to the remote group, which the router learns only afterwards.
fn client_with_put_to_moved_tube(fixture: &mut ShardedFixture, reserve: Request) -> usize {
    let client = fixture.connect();
    fixture.send(client, watch_only(&["responses"]));
    fixture.send(client, [Request::Use(tube("requests"))]);
    fixture.take_replies(client);

    fixture.freeze(client, false);
    fixture.set_rules(&[("requests", REMOTE)]);
    fixture.clients[client].is_frozen = false;
    fixture.send(client, [put("request"), reserve]);
    fixture.unfreeze(client);
    client
}

#[test]
fn a_put_to_a_moved_tube_does_not_wait_for_a_later_reserve() {
    let mut fixture = ShardedFixture::new();
    let client = client_with_put_to_moved_tube(&mut fixture, Request::Reserve);
    let job = remote_job(1);
    assert_eq!(fixture.take_replies(client), [format!("inserted {job}")]);

    let server = fixture.connect();
    fixture.send(server, [Request::Use(tube("responses")), put("response")]);
    assert_eq!(fixture.take_replies(client), ["reserved 1"]);
}

#[test]
fn a_reserve_does_not_fail_because_an_earlier_retry_is_slow() {
    for (responses, expected) in [(0, "TimedOut"), (1, "reserved 1")] {
        let mut fixture = ShardedFixture::new();
        fixture.remote_is_stalled = true;
        let reserve = Request::ReserveWithTimeout(Seconds(1));
        let client = client_with_put_to_moved_tube(&mut fixture, reserve);
        fixture.advance(COMMIT_TIMEOUT.as_millis() as u64);

        let server = fixture.connect();
        fixture.send(server, [Request::Use(tube("responses"))]);
        fixture.send(server, vec![put("response"); responses]);
        fixture.remote_is_stalled = false;
        fixture.run_until_idle();
        fixture.advance(1_000);
        let inserted = format!("inserted {}", remote_job(1));
        assert_eq!(fixture.take_replies(client), [&inserted, expected]);
    }
}

#[test]
fn a_put_that_waited_behind_a_reserve_is_retried_in_the_new_group() {
    let mut fixture = ShardedFixture::new();
    let client = fixture.connect();
    fixture.send(client, watch_only(&["input"]));
    fixture.send(client, [Request::Use(tube("output"))]);
    fixture.take_replies(client);
    fixture.send(client, [Request::Reserve, put("x")]);
    fixture.advance(60_000);
    fixture.set_rules(&[("output", REMOTE)]);

    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("input")), put("y")]);
    fixture.advance(100);
    let inserted = format!("inserted {}", remote_job(1));
    assert_eq!(fixture.take_replies(client), ["reserved 1", &inserted]);
}

#[test]
fn a_job_does_not_wait_behind_a_repeated_reserve() {
    // The router confirms a job from another group before it delivers it, but only if the reserve
    // is older than `TRUSTED_AGE_MAX` (1 s). The two waits cover both cases.
    for waited_ms in [0, 60_000] {
        let (mut fixture, producer, worker) = worker_without_access_to_jobs(1);
        fixture.send(worker, [Request::Reserve, RESERVE_FOR_5_S]);
        fixture.advance(waited_ms);

        fixture.set_rights(worker, &["consume"]);
        assert_eq!(fixture.take_replies(worker), [reserved(1)]);

        fixture.advance(4_000);
        fixture.send(producer, [put("y")]);
        assert_eq!(fixture.take_replies(worker), [reserved(2)]);
    }
}

#[test]
fn the_timeout_of_a_repeated_reserve_excludes_the_wait_for_an_earlier_one() {
    let (mut fixture, producer, worker) = worker_without_access_to_jobs(0);
    fixture.send(worker, [Request::Reserve, RESERVE_FOR_5_S]);
    fixture.advance(60_000);
    fixture.set_rights(worker, &["consume"]);
    fixture.send(producer, [put("x")]);
    fixture.advance(4_000);
    assert_eq!(fixture.take_replies(worker), [reserved(1)]);
    fixture.advance(1_000);
    assert_eq!(fixture.take_replies(worker), ["TimedOut"]);
}

#[test]
fn a_job_that_was_answered_with_buried_stays_buried_after_a_slow_reply() {
    let (mut fixture, producer, _) = worker_without_access_to_jobs(1);
    let job = remote_job(1);
    let bury = Request::Bury {
        job,
        priority: Priority(0),
    };
    fixture.take_replies(producer);
    fixture.remote_is_stalled = true;
    fixture.send(producer, [Request::ReserveJob(job), bury]);
    fixture.advance(2_300);
    fixture.remote_is_stalled = false;
    fixture.run_until_idle();
    assert_eq!(fixture.take_replies(producer), [&reserved(1), "Buried"]);
    assert_eq!(fixture.jobs(), (0, 0));
}

#[test]
fn only_writes_and_polls_have_a_request_started_behind_them() {
    let job = remote_job(1);
    let same_tube = Request::Use(tube("away"));
    for (requests, started) in [
        (vec![put("a"), same_tube, put("b"), Request::Delete(job)], 3),
        (vec![Request::Delete(job), Request::Reserve, put("a")], 2),
        (
            vec![Request::Touch(job), POLL, POLL, POLL, Request::Reserve],
            4,
        ),
        (vec![put("a"), Request::Delete(job), POLL], 2),
        (vec![POLL, put("a")], 1),
        (vec![Request::ReserveJob(job), Request::Delete(job)], 1),
        (vec![Request::Kick { bound: 1 }, Request::KickJob(job)], 1),
    ] {
        let mut fixture = ShardedFixture::new();
        let client = fixture.connect();
        fixture.send(client, [Request::Use(tube("away"))]);
        fixture.send(client, watch_only(&["away"]));
        fixture.remote_is_stalled = true;
        fixture.remote_messages = 0;
        fixture.send(client, requests.clone());
        assert_eq!(fixture.remote_messages, started, "{requests:?}");
    }
}

#[test]
fn the_job_of_a_repeated_poll_does_not_confirm_the_lost_job_of_a_later_one() {
    let (mut fixture, producer, worker) = worker_without_access_to_jobs(2);
    fixture.set_rights(worker, &["consume"]);
    fixture.remote_is_stalled = true;
    fixture.send(worker, [POLL, POLL]);
    fixture.advance(3_000);

    // Both reservations end undelivered, as they would at the end of their time to run.
    let relay = fixture.groups.get_mut(&REMOTE).expect("a group");
    relay.cluster_time_ms += 60_000;
    relay.commit_all();
    fixture.send(producer, [Request::Delete(remote_job(2))]);
    fixture.remote_is_stalled = false;
    fixture.pass(100);
    assert_eq!(fixture.take_replies(worker), [&reserved(1), "TimedOut"]);
}

#[test]
fn another_reservation_does_not_confirm_a_lost_job() {
    let short_put = || Request::Put {
        priority: Priority(0),
        delay: trellis_types::Seconds(0),
        ttr: trellis_types::Seconds(1),
        body: "x".into(),
    };
    for (is_deleted, expected) in [(true, "TimedOut".to_owned()), (false, reserved(2))] {
        let (mut fixture, producer, worker) = worker_without_access_to_jobs(1);
        fixture.set_rights(worker, &["consume"]);
        fixture.send(worker, [POLL]);
        assert_eq!(fixture.take_replies(worker), [reserved(1)]);
        fixture.send(producer, [short_put()]);
        fixture.remote_is_stalled = true;
        fixture.send(worker, [POLL]);
        fixture.freeze(worker, false);
        fixture.remote_is_stalled = false;
        fixture.advance(1_500);
        if is_deleted {
            fixture.send(producer, [Request::Delete(remote_job(2))]);
        }
        fixture.unfreeze(worker);
        fixture.pass(100);
        assert_eq!(fixture.take_replies(worker), [expected]);
        assert_eq!(fixture.jobs(), (0, 2 - u64::from(is_deleted)));
    }
}
