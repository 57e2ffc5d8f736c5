//! Tests of batching, exactly-once submission, and the ways in which sessions end.

use trellis_queue::LeaderCommand;
use trellis_types::{JobId, Priority, Seconds, limits};

use super::*;
use crate::session::{OpenSessionError, Phase, SessionKind};

#[test]
fn a_put_is_answered_only_after_the_local_apply() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("letter")]);
    assert_eq!(ann.take_replies(), [""; 0], "nothing is on any disk yet");
    fixture.send_batches();
    assert_eq!(
        ann.take_replies(),
        [""; 0],
        "the batch is sent but not committed"
    );
    fixture.commit();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
}

#[test]
fn a_delete_is_answered_only_after_the_local_apply() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("letter")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    fixture.send(&ann, [Request::Delete(JobId(1))]);
    assert_eq!(ann.take_replies(), [""; 0], "the batch is not sent yet");
    fixture.send_batches();
    assert_eq!(
        ann.take_replies(),
        [""; 0],
        "the batch is sent but not committed"
    );
    fixture.commit();
    assert_eq!(ann.take_replies(), ["Deleted"]);
}

#[test]
fn a_job_goes_through_its_lifecycle() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&bob, [RESERVE]);
    fixture.commit_all();
    fixture.send(&ann, [put("letter")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    assert_eq!(
        bob.take_replies(),
        ["reserved 1"],
        "the blocked reserve gets the job in the same entry"
    );
    let release = Request::Release {
        job: JobId(1),
        priority: Priority(3),
        delay: Seconds(0),
    };
    fixture.send(
        &bob,
        [
            Request::Touch(JobId(1)),
            release,
            Request::ReserveJob(JobId(1)),
        ],
    );
    fixture.send(
        &bob,
        [
            Request::Bury {
                job: JobId(1),
                priority: Priority(1),
            },
            Request::Kick { bound: 9 },
            Request::KickJob(JobId(1)),
            Request::Delete(JobId(1)),
            Request::Delete(JobId(1)),
        ],
    );
    fixture.commit_all();
    assert_eq!(
        bob.take_replies(),
        [
            "Touched",
            "Released",
            "reserved 1",
            "Buried",
            "Kicked(1)",
            "NotFound",
            "Deleted",
            "NotFound"
        ]
    );
}

#[test]
fn sessions_share_a_batch_while_earlier_ones_are_in_flight() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, (0..20).map(|_| put("x")));
    assert_eq!(
        fixture.send_batches(),
        1,
        "a batch is sent at once if none is in flight"
    );
    for _ in 0..9 {
        fixture.send(&ann, [put("x")]);
        fixture.send(&bob, [put("y")]);
        assert_eq!(
            fixture.send_batches(),
            0,
            "more is in flight: the next batch grows"
        );
    }
    fixture.send(&ann, [put("x"), put("x")]);
    assert_eq!(
        fixture.send_batches(),
        1,
        "the batch has as many commands as are in flight"
    );
    fixture.send(&bob, [put("y")]);
    assert_eq!(fixture.send_batches(), 0);
    fixture.commit();
    assert_eq!(fixture.send_batches(), 1, "one put, and nothing in flight");
}

#[test]
fn a_large_batch_need_not_wait_for_those_in_flight() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    let large_batch = || (0..limits::LARGE_BATCH_COMMANDS_MIN).map(|_| put("x"));
    for _ in 0..limits::BATCHES_IN_FLIGHT_MAX {
        fixture.send(&ann, large_batch());
        assert_eq!(fixture.send_batches(), 1);
    }
    fixture.send(&ann, large_batch());
    assert_eq!(
        fixture.send_batches(),
        0,
        "the limit of batches in flight is reached"
    );
    fixture.commit_all();
    let puts = limits::LARGE_BATCH_COMMANDS_MIN * (limits::BATCHES_IN_FLIGHT_MAX + 1);
    assert_eq!(ann.take_replies().len(), puts);
}

#[test]
fn a_full_batch_is_followed_by_another() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    let puts = limits::BATCH_COMMANDS_MAX + 1;
    fixture.send(&ann, (0..puts).map(|_| put("x")));
    assert_eq!(fixture.send_batches(), 1, "the one left over waits");
    fixture.commit_all();
    let large = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(1),
        body: Bytes::from(vec![0; limits::BATCH_BYTES_MAX + 1]),
    };
    fixture.send(&ann, [put("x"), large, put("x")]);
    assert_eq!(
        fixture.send_batches(),
        2,
        "an oversized put gets its own batch"
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies().len(), puts + 3);
}

#[test]
fn resent_batches_are_identical_and_take_effect_once() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("1")]);
    fixture.send_batches();
    fixture.send(&ann, [put("2")]);
    fixture.send_batches();
    let original = fixture.uncommitted.clone();
    let resent: Vec<Bytes> = fixture
        .table
        .inflight_batches(SessionFixture::incarnation(1))
        .into_iter()
        .map(|(_, bytes)| bytes)
        .collect();
    assert_eq!(resent, original, "seq and bytes never change");
    // Both copies enter the log, followed by a new batch.
    fixture.uncommitted.extend(resent);
    fixture.send(&ann, [put("3")]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["inserted 1", "inserted 2", "inserted 3"]
    );
    assert_eq!(fixture.machine.server().total_jobs, 3);
    assert!(
        fixture
            .table
            .inflight_batches(SessionFixture::incarnation(1))
            .is_empty()
    );
}

#[test]
fn a_gap_resets_the_stream_and_all_batches_are_resent() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("1")]);
    fixture.send_batches();
    fixture.send(&ann, [put("2")]);
    fixture.send_batches();
    let resets = fixture.table.stream_resets();
    // The entry with the first batch was lost with its leader.
    fixture.uncommitted.remove(0);
    fixture.commit();
    assert_eq!(ann.take_replies(), [""; 0]);
    assert_ne!(
        fixture.table.stream_resets(),
        resets,
        "the stream must be reset"
    );
    fixture.uncommitted = fixture
        .table
        .inflight_batches(SessionFixture::incarnation(1))
        .into_iter()
        .map(|(_, bytes)| bytes)
        .collect();
    fixture.commit();
    assert_eq!(ann.take_replies(), ["inserted 1", "inserted 2"]);
}

#[test]
fn a_disconnect_releases_jobs_and_submitted_commands_still_run() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("1"), RESERVE]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1", "reserved 1"]);
    fixture.send(&ann, [put("2")]);
    fixture.disconnect(&ann);
    fixture.send(&bob, [RESERVE, RESERVE]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), [""; 0]);
    assert_eq!(bob.take_replies(), ["reserved 1", "reserved 2"]);
}

#[test]
fn closing_a_session_that_never_reserved_writes_no_command() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("1")]);
    fixture.commit_all();
    let logged = fixture.logged_commands;
    fixture.disconnect(&ann);
    fixture.commit_all();
    assert_eq!(
        fixture.logged_commands, logged,
        "the state machine has no record of the session"
    );
}

#[test]
fn quit_answers_earlier_commands_and_drops_later_ones() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("1"), Request::Quit, put("2")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1", "closed: Quit"]);
    assert_eq!(fixture.machine.server().total_jobs, 1);
}

#[test]
fn a_fenced_node_closes_its_connections_and_opens_another_incarnation() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("1"), RESERVE, RESERVE]);
    fixture.commit_all();
    ann.take_replies();
    fixture.send(&ann, [put("2")]);
    fixture.send_batches();
    fixture.table.fence(CloseReason::Fenced);
    fixture.run_effects();
    assert_eq!(ann.take_replies(), ["closed: Fenced"]);
    assert_eq!(fixture.table.phase(), Phase::Fenced);
    fixture.open_incarnation(2);
    // The late batch of the previous incarnation is rejected.
    fixture.commit();
    assert_eq!(fixture.machine.server().total_jobs, 1);
    assert_eq!(fixture.machine.server().waiting, 0);
    let bob = fixture.connect();
    fixture.send(&bob, [RESERVE]);
    fixture.send(&ann, [put("3")]);
    fixture.commit_all();
    assert_eq!(
        bob.take_replies(),
        ["reserved 1"],
        "Ann's reservation was released when her incarnation ended"
    );
    assert_eq!(ann.take_replies(), [""; 0], "her session has ended");
}

#[test]
fn a_node_fences_itself_when_its_incarnation_expires() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.apply_leader_command(LeaderCommand::ExpireIncarnation(
        SessionFixture::incarnation(1),
    ));
    assert_eq!(ann.take_replies(), ["closed: Fenced"]);
    assert_eq!(fixture.table.phase(), Phase::Fenced);
}

#[test]
fn a_node_fences_itself_if_its_incarnation_is_not_open() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.machine = Machine::new();
    fixture.send(&ann, [put("1")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["closed: Fenced"]);
}

#[test]
fn new_sessions_are_refused_at_the_limit_and_while_fenced() {
    let mut fixture = SessionFixture::new();
    for _ in 0..100 {
        fixture.connect();
    }
    let reply_queue = fixture.new_reply_queue();
    assert_eq!(
        fixture
            .table
            .open_session(SessionKind::Beanstalk, reply_queue.clone()),
        Err(OpenSessionError::TooManySessions)
    );
    fixture.table.fence(CloseReason::Fenced);
    assert_eq!(
        fixture
            .table
            .open_session(SessionKind::Beanstalk, reply_queue),
        Err(OpenSessionError::NotServing)
    );
}

#[test]
fn commands_are_counted_when_they_leave_the_queue() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    let counters = |fixture: &SessionFixture| {
        let totals = fixture.table.counters;
        let count = |kind: trellis_wire::beanstalk::StatsCounter| totals.commands[kind.index()];
        use trellis_wire::beanstalk::StatsCounter::{Put, Reserve, ReserveWithTimeout};
        (
            count(Put),
            count(Reserve),
            count(ReserveWithTimeout),
            totals.producers,
            totals.workers,
        )
    };
    let timed = Request::ReserveWithTimeout(Seconds(1));
    fixture.send(&ann, [RESERVE]);
    fixture.commit_all();
    fixture.send(&ann, [put("x"), timed]);
    fixture.commit_all();
    assert_eq!(
        counters(&fixture),
        (0, 1, 0, 0, 1),
        "requests after a blocked reserve are not counted yet"
    );
    let bob = fixture.connect();
    fixture.send(
        &bob,
        [
            put("y").into(),
            SessionRequest::Invalid {
                error: ProtocolError::ExpectedCrlf,
                counter: None,
            },
        ],
    );
    fixture.commit_all();
    assert_eq!(counters(&fixture), (2, 1, 1, 2, 1));
    fixture.disconnect(&bob);
    assert_eq!(counters(&fixture), (2, 1, 1, 1, 1));
    assert_eq!(fixture.table.counters.connections_total, 2);
}

#[test]
fn reserve_job_makes_a_worker_only_when_it_succeeds() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), Request::ReserveJob(JobId(7))]);
    fixture.commit_all();
    assert_eq!(fixture.table.counters.workers, 0);
    fixture.send(&ann, [Request::ReserveJob(JobId(1))]);
    fixture.commit_all();
    assert_eq!(fixture.table.counters.workers, 1);
}

#[test]
fn shutdown_answers_submitted_commands_and_ends_waits() {
    let mut fixture = SessionFixture::new();
    let (ann, bob, eve) = (fixture.connect(), fixture.connect(), fixture.connect());
    fixture.send(&bob, [RESERVE]);
    fixture.commit_all();
    fixture.send(&ann, [put("x")]);
    fixture.table.begin_shutdown(fixture.now);
    fixture.run_effects();
    assert_eq!(bob.take_replies(), ["closed: Drained"]);
    assert_eq!(eve.take_replies(), ["closed: Drained"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1", "closed: Drained"]);
    assert_eq!(fixture.table.outstanding(), (0, 0));
    assert_eq!(
        fixture.machine.server().ready,
        1,
        "no session has reserved the job"
    );
}

#[test]
fn closing_a_session_gracefully_leaves_the_others_open() {
    let mut fixture = SessionFixture::new();
    let (ann, bob, eve) = (fixture.connect(), fixture.connect(), fixture.connect());
    fixture.send(&bob, [RESERVE]);
    fixture.commit_all();
    for client in [&ann, &bob] {
        fixture.table.close_gracefully(client.id, fixture.now);
    }
    fixture.send(&eve, [put("x"), RESERVE]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["closed: Drained"]);
    assert_eq!(bob.take_replies(), ["closed: Drained"]);
    assert_eq!(eve.take_replies(), ["inserted 1", "reserved 1"]);
    assert_eq!(fixture.table.session_ids(), [eve.id]);
}

/// The node cancels the reserve before its two seconds have passed, so `TIMED_OUT` would be false.
#[test]
fn a_wait_aborted_by_shutdown_does_not_report_a_timeout() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    let reserve = Request::ReserveWithTimeout(Seconds(2));
    fixture.send(&ann, [reserve]);
    fixture.send(&bob, [put("x"), Request::Reserve, Request::Reserve]);
    fixture.table.begin_shutdown(fixture.now);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["closed: Drained"]);
    assert_eq!(bob.take_replies(), ["inserted 1", "closed: Drained"]);
    assert_eq!(fixture.machine.server().ready, 1, "neither keeps the job");
    assert_eq!(fixture.table.outstanding(), (0, 0));
}

impl SessionFixture {
    fn new_reply_queue(&self) -> Arc<ReplyQueue> {
        ReplyQueue::new(Arc::new(RecordingSink(Arc::default())))
    }
}
