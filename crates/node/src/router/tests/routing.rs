//! Tests of commands and reserves that span two groups, while tubes move and groups stall or are
//! lost.

use trellis_wire::beanstalk::Request;

use super::{HOME, REMOTE, ShardedFixture, watch_only};
use crate::session::tests::{put, tube};

#[test]
fn a_client_sees_both_groups_as_one_server() {
    let mut fixture = ShardedFixture::new();
    let producer = fixture.connect();
    fixture.send(producer, [Request::Use(tube("away.a")), put("x")]);
    assert_eq!(
        fixture.take_replies(producer),
        ["using away.a", &format!("inserted {}", (1_u64 << 44) + 1)]
    );
    fixture.send(
        producer,
        [Request::Use(tube("here")), put("y"), Request::ListTubes],
    );
    assert_eq!(
        fixture.take_replies(producer),
        ["using here", "inserted 1", "default,here,away.a"]
    );
    let worker = fixture.connect();
    fixture.send(worker, watch_only(&["here", "away.a"]));
    fixture.send(
        worker,
        [Request::Reserve, Request::Reserve, Request::Reserve],
    );
    let replies = fixture.take_replies(worker);
    assert_eq!(
        replies.len(),
        5,
        "expected three watch-list replies and two jobs: {replies:?}"
    );
    assert_eq!(fixture.jobs(), (0, 2));
    let jobs = fixture.clients[worker].reserved_jobs.clone();
    fixture.send(producer, [put("z")]);
    assert_eq!(fixture.take_replies(worker), ["reserved 2"]);
    fixture.send(worker, jobs.into_iter().map(Request::Delete));
    assert_eq!(fixture.take_replies(worker), ["Deleted", "Deleted"]);
}

#[test]
fn a_reserve_visits_one_held_job_per_group() {
    let mut fixture = ShardedFixture::new();
    let worker = fixture.connect();
    for name in ["away", "here"] {
        fixture.send(worker, [Request::Use(tube(name))]);
        fixture.send(worker, (0..10).map(|_| put("a")));
    }
    fixture.send(worker, watch_only(&["away", "here"]));
    fixture.send(worker, (0..20).map(|_| Request::Reserve));
    let client = &fixture.clients[worker];
    assert_eq!(client.reserved_jobs.len(), 20);
    let visited = client.router.first_reserved_job_per_group();
    let groups: Vec<_> = visited.map(|job| job.group()).collect();
    assert_eq!(groups, [HOME, REMOTE]);
}

#[test]
fn a_blocked_reserve_moves_with_its_tube() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    fixture.send(worker, watch_only(&["x"]));
    fixture.send(worker, [Request::Reserve]);
    fixture.take_replies(worker);
    fixture.set_rules(&[("x", REMOTE)]);
    fixture.run_until_idle();
    assert_eq!(
        fixture.take_replies(worker),
        Vec::<String>::new(),
        "the move is invisible to the client"
    );
    fixture.send(producer, [Request::Use(tube("x")), put("a")]);
    let job = (1_u64 << 44) + 1;
    assert_eq!(fixture.take_replies(worker), [format!("reserved {job}")]);
}

#[test]
fn pipelined_reserves_move_with_their_tube() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    fixture.send(worker, watch_only(&["x"]));
    fixture.send(
        worker,
        [Request::Reserve, Request::Reserve, Request::Reserve],
    );
    fixture.take_replies(worker);
    fixture.set_rules(&[("x", REMOTE)]);
    fixture.run_until_idle();
    fixture.send(
        producer,
        [Request::Use(tube("x")), put("a"), put("b"), put("c")],
    );
    assert_eq!(fixture.take_replies(worker).len(), 3);
}

#[test]
fn losing_a_group_disconnects_only_clients_with_jobs_there() {
    let mut fixture = ShardedFixture::new();
    let (waiter, holder) = (fixture.connect(), fixture.connect());
    fixture.send(waiter, [Request::Use(tube("away")), put("a")]);
    fixture.send(holder, watch_only(&["away"]));
    fixture.take_replies(holder);
    // A client without a reservation keeps waiting, through a new session.
    fixture.send(waiter, watch_only(&["away", "here"]));
    fixture.take_replies(waiter);
    fixture.send(holder, [Request::Reserve]);
    assert_eq!(fixture.take_replies(holder).len(), 1);
    fixture.send(waiter, [Request::Reserve]);
    fixture.break_session(waiter, REMOTE);
    assert_eq!(fixture.take_replies(waiter), Vec::<String>::new());
    fixture.break_session(holder, REMOTE);
    assert_eq!(fixture.take_replies(holder), ["closed: OutcomeUnknown"]);
    fixture.advance(1_100);
    assert_eq!(
        fixture.take_replies(waiter).len(),
        1,
        "the waiter gets the job of the disconnected client"
    );
}

/// A stalled node resumes and finds a job for its client, which the group has since given to
/// another worker.
#[test]
fn a_job_that_was_reassigned_during_a_stall_is_not_delivered() {
    for tubes in [&["away"] as &[_], &["away", "here"]] {
        let mut fixture = ShardedFixture::new();
        let (producer, frozen_worker, other_worker) =
            (fixture.connect(), fixture.connect(), fixture.connect());
        fixture.send(producer, [Request::Use(tube("away"))]);
        for worker in [frozen_worker, other_worker] {
            fixture.send(worker, watch_only(tubes));
        }
        fixture.send(frozen_worker, [Request::Reserve]);
        fixture.take_replies(frozen_worker);
        fixture.advance(10_000);
        fixture.freeze(frozen_worker, false);
        fixture.send(producer, [put("a")]);
        fixture.advance(10_000);
        fixture.freeze(frozen_worker, true);
        fixture.send(other_worker, [Request::Reserve]);
        assert_eq!(fixture.clients[other_worker].reserved_jobs.len(), 1);
        // The node reads the job before it notices that its link has broken.
        let events = fixture.clients[frozen_worker].sessions[&REMOTE]
            .events
            .clone();
        let end = events.lock().pop().expect("the end of the session");
        fixture.unfreeze(frozen_worker);
        events.lock().push(end);
        fixture.run_until_idle();
        assert_eq!(fixture.take_replies(frozen_worker), Vec::<String>::new());
        fixture.advance(1_000);
        fixture.send(producer, [put("b")]);
        assert_eq!(
            fixture.clients[frozen_worker].reserved_jobs.len(),
            1,
            "the reserve was still pending"
        );
    }
}

#[test]
fn reserves_do_not_keep_waiting_for_a_stalled_group() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    fixture.send(producer, [Request::Use(tube("away")), put("oldest")]);
    fixture.advance(10);
    fixture.send(producer, [Request::Use(tube("here"))]);
    fixture.send(producer, (0..100).map(|_| put("a")));
    fixture.send(worker, watch_only(&["away", "here"]));
    fixture.remote_is_stalled = true;
    fixture.send(worker, [Request::Reserve]);
    fixture.advance(1_100);
    for count in 1..50 {
        assert_eq!(
            fixture.clients[worker].reserved_jobs.len(),
            count,
            "the job arrives without a delay"
        );
        fixture.advance(50);
        fixture.send(worker, [Request::Reserve]);
    }
    // The remote group responds again and has the oldest job. A worker that keeps reserving soon
    // gets it.
    fixture.remote_is_stalled = false;
    for _ in 0..25 {
        fixture.advance(50);
        fixture.send(worker, [Request::Reserve]);
    }
    let jobs = fixture.clients[worker].reserved_jobs.iter();
    assert_eq!(jobs.filter(|job| job.group() == REMOTE).count(), 1);
}

#[test]
fn a_worker_that_starts_while_a_group_is_stalled_gets_the_jobs_of_the_other() {
    let mut fixture = ShardedFixture::new();
    let (producer, worker) = (fixture.connect(), fixture.connect());
    for name in ["away", "here"] {
        fixture.send(producer, [Request::Use(tube(name)), put("a")]);
    }
    fixture.remote_is_stalled = true;
    fixture.send(worker, watch_only(&["away", "here"]));
    fixture.send(worker, [Request::Reserve, Request::Reserve]);
    for _ in 0..10 {
        fixture.advance(500);
    }
    assert_eq!(
        fixture.take_replies(worker),
        ["watching 2", "watching 3", "watching 2", "reserved 1"]
    );
    fixture.remote_is_stalled = false;
    fixture.advance(1_100);
    assert_eq!(fixture.clients[worker].reserved_jobs.len(), 2);
}
