//! Tests of kicks that are too large for one log entry.

use trellis_queue::Command;
use trellis_types::{Seconds, limits};

use super::*;

fn put_delayed_jobs(fixture: &mut SessionFixture, count: u32) {
    let bob = fixture.connect();
    fixture.send(
        &bob,
        (0..count).map(|_| Request::Put {
            priority: trellis_types::Priority(0),
            delay: Seconds(900),
            ttr: Seconds(60),
            body: Bytes::new(),
        }),
    );
    fixture.commit_all();
    assert_eq!(bob.take_replies().len(), count as usize);
}

#[test]
fn a_large_kick_runs_in_chunks_and_gets_one_reply() {
    let mut fixture = SessionFixture::new();
    let count = 2 * limits::KICK_CHUNK_JOBS + 7;
    put_delayed_jobs(&mut fixture, count);
    let ann = fixture.connect();
    let (kick, puts) = (Request::Kick { bound: 9_999_999 }, [put("a"), put("b")]);
    fixture.send(&ann, [kick].into_iter().chain(puts));
    // The first chunk finds no buried jobs, and the other three kick the delayed ones.
    for chunk in 0..4 {
        assert_eq!(fixture.send_batches(), 1, "chunk {chunk}");
        assert_eq!(ann.take_replies(), [""; 0], "chunk {chunk}");
        assert_eq!(
            fixture.send_batches(),
            0,
            "chunks are sent one at a time, and later commands wait"
        );
        // Another client's command runs between two chunks.
        let bob = fixture.connect();
        fixture.send(&bob, [put("from-bob")]);
        fixture.send_batches();
        fixture.commit();
        assert_eq!(bob.take_replies().len(), 1, "chunk {chunk}");
    }
    assert_eq!(ann.take_replies(), [format!("Kicked({count})")]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies().len(),
        2,
        "the puts after the kick are answered"
    );
    assert_eq!(fixture.machine.server().delayed, 0);
}

#[test]
fn the_commit_timeout_restarts_for_each_kick_chunk() {
    let mut fixture = SessionFixture::new();
    put_delayed_jobs(&mut fixture, 3 * limits::KICK_CHUNK_JOBS);
    let ann = fixture.connect();
    let bound = 3 * limits::KICK_CHUNK_JOBS - 5;
    fixture.send(&ann, [Request::Kick { bound }]);
    for _ in 0..4 {
        fixture.advance(3_000);
        fixture.send_batches();
        fixture.commit();
    }
    assert_eq!(ann.take_replies(), [format!("Kicked({bound})")]);
}

#[test]
fn a_large_kick_that_times_out_reports_its_progress() {
    let mut fixture = SessionFixture::new();
    put_delayed_jobs(&mut fixture, 3 * limits::KICK_CHUNK_JOBS);
    let ann = fixture.connect();
    fixture.send(&ann, [Request::Kick { bound: 700 }, put("next")]);
    for _ in 0..2 {
        fixture.send_batches();
        fixture.commit();
    }
    fixture.advance(6_000);
    let kicked = limits::KICK_CHUNK_JOBS;
    assert_eq!(ann.take_replies(), [format!("Kicked({kicked})")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies().len(), 1);
}

/// Jobs have already been moved, so the client must get a reply before the connection closes.
#[test]
fn a_large_kick_reports_its_progress_at_shutdown() {
    let mut fixture = SessionFixture::new();
    put_delayed_jobs(&mut fixture, 3 * limits::KICK_CHUNK_JOBS);
    let ann = fixture.connect();
    let bound = 3 * limits::KICK_CHUNK_JOBS - 5;
    fixture.send(&ann, [Request::Kick { bound }]);
    for _ in 0..2 {
        fixture.send_batches();
        fixture.commit();
    }
    assert!(ann.take_replies().is_empty(), "the kick is not finished");
    let now = fixture.now;
    fixture.table.begin_shutdown(now);
    fixture.commit_all();
    let kicked = format!("Kicked({})", 2 * limits::KICK_CHUNK_JOBS);
    assert_eq!(ann.take_replies(), [&kicked, "closed: Drained"]);
}

#[test]
fn a_large_kick_is_throttled_while_other_clients_are_active() {
    let mut fixture = SessionFixture::new();
    put_delayed_jobs(&mut fixture, 3 * limits::KICK_CHUNK_JOBS);
    fixture.advance(10_000);
    let (ann, bob) = (fixture.connect(), fixture.connect());
    let bound = 3 * limits::KICK_CHUNK_JOBS - 5;
    fixture.send(&ann, [Request::Kick { bound }]);
    // Bob's put is applied after the first chunk, which looks for buried jobs.
    fixture.send_batches();
    fixture.send(&bob, [put("from-bob")]);
    fixture.send_batches();
    fixture.commit();
    assert_eq!(fixture.send_batches(), 1);
    // The second chunk takes 4 ms, so the kick then pauses for 12 ms.
    fixture.advance(4);
    fixture.commit();
    assert_eq!(fixture.send_batches(), 0, "the kick is throttled");
    fixture.advance(11);
    assert_eq!(fixture.send_batches(), 0);
    fixture.advance(1);
    assert_eq!(fixture.send_batches(), 1);
    // After 600 ms, Bob's put no longer counts as recent activity.
    fixture.advance(600);
    fixture.commit();
    assert_eq!(
        fixture.send_batches(),
        1,
        "the kick is not throttled on an idle cluster"
    );
    fixture.commit();
    assert_eq!(ann.take_replies(), [format!("Kicked({bound})")]);
}

/// A repeated reserve would run after part of the kick, and could get one of its jobs.
#[test]
fn revoking_a_reserve_between_the_chunks_of_a_later_kick_closes_the_session() {
    let mut fixture = SessionFixture::without_lease();
    put_delayed_jobs(&mut fixture, 2 * limits::KICK_CHUNK_JOBS);
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), POLL, Request::Kick { bound: 9_999 }]);
    fixture.send_batches();
    fixture.commit();
    // The second chunk is the first to move jobs. It takes time, so the kick pauses after it.
    fixture.send_batches();
    fixture.advance(1);
    fixture.commit();
    assert_eq!(
        fixture.machine.server().ready,
        u64::from(limits::KICK_CHUNK_JOBS)
    );
    assert_eq!(fixture.send_batches(), 0, "the kick is paused");
    assert_eq!(ann.take_replies().len(), 1, "only the put is answered");

    fixture.suspend_and_revoke(1_000);
    assert_eq!(ann.take_replies(), ["closed: Fenced"]);
}

#[test]
fn a_kick_that_has_moved_no_job_starts_again_after_a_repeated_reserve() {
    let mut fixture = SessionFixture::without_lease();
    put_delayed_jobs(&mut fixture, 3);
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), RESERVE, Request::Kick { bound: 9_999 }]);
    // The first chunk finds no buried job. It takes time, so the kick pauses after it.
    fixture.send_batches();
    fixture.advance(1);
    fixture.commit();
    assert_eq!(fixture.send_batches(), 0, "the kick is paused");
    assert_eq!(ann.take_replies(), ["inserted 4"]);
    fixture.suspend_and_revoke(1_000);
    fixture.commit_all();

    // Another node's worker buries the job while the repeated reserve waits.
    let job = JobId(4);
    let priority = trellis_types::Priority(0);
    fixture.apply_on_other_node(1, Command::ReserveJob { job });
    fixture.apply_on_other_node(2, Command::Bury { job, priority });
    fixture.resume();
    let bob = fixture.connect();
    fixture.send(&bob, [put("y")]);
    fixture.advance(100);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["reserved 5", "Kicked(1)"]);
}
