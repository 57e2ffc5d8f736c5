//! Tests of the commit timeout, which applies when there is no leader or no majority (design 9).

use trellis_types::{JobId, Seconds};

use super::*;

#[test]
fn an_unsent_command_times_out_and_never_takes_effect() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), Request::Delete(JobId(7)), put("y")]);
    fixture.advance(4_999);
    assert_eq!(
        ann.take_replies(),
        [""; 0],
        "the commands wait until the timeout"
    );
    fixture.advance(1);
    assert_eq!(
        ann.take_replies(),
        ["Draining", "InternalError", "Draining"]
    );
    // The connection stays open, and the failed commands are not executed later.
    fixture.send(&ann, [put("z")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    assert_eq!(fixture.machine.server().total_jobs, 1);
    assert_eq!(fixture.table.outbound.batches.memory_bytes(), 0);
}

#[test]
fn only_timed_out_commands_are_withdrawn() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("old")]);
    fixture.send(&bob, [put("bob's old")]);
    fixture.advance(3_000);
    fixture.send(&ann, [put("young")]);
    fixture.send(&bob, [RESERVE, put("young")]);
    fixture.advance(2_000);
    assert_eq!(ann.take_replies(), ["Draining"]);
    assert_eq!(bob.take_replies(), ["Draining"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    assert_eq!(bob.take_replies(), ["reserved 1", "inserted 2"]);
    fixture.advance(60_000);
    assert_eq!(ann.take_replies(), [""; 0]);
}

#[test]
fn a_sent_command_that_times_out_closes_the_connection() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x")]);
    fixture.send_batches();
    fixture.send(&ann, [put("y"), put("z")]);
    fixture.advance(5_000);
    assert_eq!(
        ann.take_replies(),
        ["InternalError", "closed: OutcomeUnknown"]
    );
    // The batch is still resent to the next leader, so the put may take effect.
    assert_eq!(
        fixture
            .table
            .inflight_batches(SessionFixture::incarnation(1))
            .len(),
        1
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies(), [""; 0]);
    assert!(fixture.machine.server().total_jobs >= 1);
}

#[test]
fn the_commit_timeout_does_not_apply_to_a_blocked_reserve() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [RESERVE, put("behind")]);
    fixture.commit_all();
    fixture.advance(3_600_000);
    assert_eq!(ann.take_replies(), [""; 0]);
    // The commit timeout of the put after the reserve starts only when the put can be submitted.
    fixture.send(&bob, [put("x")]);
    fixture.send_batches();
    fixture.commit();
    assert_eq!(ann.take_replies(), ["reserved 1"]);
    fixture.advance(4_999);
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.advance(1);
    assert_eq!(ann.take_replies(), ["Draining"]);
}

#[test]
fn reads_and_polls_time_out_without_closing_the_connection() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [Request::Peek(JobId(1)), Request::Peek(JobId(2))]);
    fixture.send(&bob, [POLL, put("x")]);
    fixture.advance(5_000);
    assert_eq!(ann.take_replies(), ["InternalError"]);
    assert_eq!(bob.take_replies(), ["InternalError"]);
    fixture.serve_reads();
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["NotFound"],
        "the second read's timeout starts when the first has failed"
    );
    assert_eq!(bob.take_replies(), ["inserted 1"]);
}

#[test]
fn a_use_or_watch_that_times_out_changes_nothing() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [Request::Use(tube("mail")), Request::Watch(tube("mail"))],
    );
    fixture.advance(3_000);
    fixture.send(
        &ann,
        [
            put("x"),
            Request::Ignore(tube("default")),
            Request::ListTubesWatched,
        ],
    );
    fixture.advance(2_000);
    assert_eq!(ann.take_replies(), ["InternalError", "InternalError"]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["inserted 1", "NotIgnored", "default"],
        "the failed commands had no effect"
    );
    let view = fixture.machine.tube(&tube("default"), Timestamp(0));
    assert_eq!(view.map(|view| view.ready), Some(1));
    fixture.table.submit_all_cleanup();
    fixture.commit_all();
    assert_eq!(
        fixture.machine.tubes().count(),
        1,
        "the reference was cleared again"
    );
    assert_eq!(fixture.table.tube_ref_counts(&tube("mail")), (0, 0));
}

#[test]
fn a_half_closed_client_gets_every_reply_before_the_close() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), RESERVE]);
    fixture.half_close(&ann);
    fixture.advance(5_000);
    assert_eq!(
        ann.take_replies(),
        ["Draining", "InternalError", "closed: HalfClosed"]
    );
    fixture.commit_all();
    assert_eq!(fixture.machine.server().waiting, 0);
}

#[test]
fn close_session_is_never_withdrawn() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("x"), RESERVE]);
    fixture.commit_all();
    fixture.disconnect(&ann);
    fixture.send(&bob, [put("y")]);
    fixture.advance(60_000);
    assert_eq!(bob.take_replies(), ["Draining"]);
    fixture.commit_all();
    assert_eq!(
        fixture.machine.server().ready,
        1,
        "Ann's reservation was released"
    );
}

#[test]
fn a_sent_reserve_that_times_out_has_an_unknown_outcome() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [Request::ReserveWithTimeout(Seconds(1))]);
    fixture.send_batches();
    fixture.advance(5_000);
    assert_eq!(
        ann.take_replies(),
        ["InternalError", "closed: OutcomeUnknown"]
    );
    fixture.commit_all();
    assert_eq!(
        fixture.machine.server().waiting,
        0,
        "closing the session removes the blocked reserve"
    );
}

#[test]
fn rebuilding_a_batch_keeps_a_reserve_with_the_commands_after_it() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&bob, [put("old")]);
    fixture.advance(1_000);
    fixture.send(&ann, [Request::Watch(tube("t")), RESERVE, put("behind")]);
    fixture.advance(4_000);
    assert_eq!(bob.take_replies(), ["Draining"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["watching 2"]);
    fixture.send(&bob, [put("x")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["reserved 1", "inserted 2"]);
}
