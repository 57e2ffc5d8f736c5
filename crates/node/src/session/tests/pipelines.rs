//! Tests of pipelined requests: ordering, blocked reserves, half-closes, reads and backpressure.

use trellis_types::{JobId, Seconds, limits};

use super::*;

#[test]
fn pipelined_puts_share_a_batch_and_are_answered_in_order() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, (0..1_000).map(|_| put("x")));
    assert_eq!(fixture.send_batches(), 1);
    fixture.commit();
    let expected: Vec<String> = (1..=1_000).map(|id| format!("inserted {id}")).collect();
    assert_eq!(ann.take_replies(), expected);
}

#[test]
fn deep_pipelines_put_a_bounded_number_of_commands_ahead_of_another_client() {
    let mut fixture = SessionFixture::new();
    let producers: Vec<_> = (0..8).map(|_| fixture.connect()).collect();
    for producer in &producers {
        fixture.send(producer, (0..1_000).map(|_| put("x")));
    }
    let other = fixture.connect();
    fixture.send(&other, [put("x")]);
    fixture.commit_all();
    // 4,120 puts come first: 4,096 until the log is congested, and then eight from each of the
    // three remaining producers, because a pipeline's first eight small requests are never held
    // back.
    assert_eq!(other.take_replies(), ["inserted 4121"]);
    for producer in &producers {
        assert_eq!(producer.take_replies().len(), 1_000);
    }
}

fn put_of_size(bytes: usize) -> Request {
    Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from(vec![0; bytes]),
    }
}

/// Congests the log with one job of another client.
fn congest(fixture: &mut SessionFixture) {
    let producer = fixture.connect();
    fixture.send(&producer, [put_of_size(2 * 1024 * 1024)]);
    assert!(fixture.table.outbound.is_congested());
}

#[test]
fn congestion_holds_only_deep_or_large_requests_of_a_client_that_has_not_hung_up() {
    for (count, bytes, hangs_up, submitted) in [
        (3, 1, false, 3),
        (20, 4_000, false, 8),
        (3, 4_097, false, 1),
        (20, 4_097, true, 20),
    ] {
        let mut fixture = SessionFixture::new();
        congest(&mut fixture);
        let ann = fixture.connect();
        fixture.send(&ann, vec![put_of_size(bytes); count]);
        fixture.send(&ann, [Request::Quit]);
        if hangs_up {
            fixture.table.on_hang_up(ann.id, fixture.now);
        }
        fixture.disconnect(&ann);
        fixture.commit_all();
        assert_eq!(fixture.machine.server().total_jobs, 1 + submitted);
    }
}

#[test]
fn a_hang_up_does_not_copy_a_long_watch_list_for_every_pipelined_reserve() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    let watches = (0..100).map(|number| Request::Watch(tube(&format!("{number:0200}"))));
    fixture.send(&ann, watches);
    fixture.commit_all();
    assert_eq!(ann.take_replies().len(), 100);
    congest(&mut fixture);
    fixture.send(&ann, [Request::Delete(JobId(1))]);
    let bytes = fixture.table.outbound.batches.memory_bytes();
    fixture.send(&ann, vec![Request::ReserveWithTimeout(Seconds(0)); 20]);
    fixture.table.on_hang_up(ann.id, fixture.now);
    assert_eq!(fixture.table.outbound.batches.memory_bytes(), bytes);
    fixture.commit_all();
    for _ in 0..20 {
        fixture.serve_reads();
    }
    assert_eq!(ann.take_replies().len(), 21);
}

#[test]
fn held_requests_fail_with_an_earlier_one_that_times_out() {
    let mut fixture = SessionFixture::new();
    congest(&mut fixture);
    fixture.send_batches();
    let ann = fixture.connect();
    fixture.send(&ann, vec![put("x"); 100]);
    fixture.advance(5_000);
    assert_eq!(ann.take_replies(), ["Draining"; 100]);
    fixture.send(&ann, [put("x")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 2"]);
}

#[test]
fn held_requests_do_not_time_out_while_the_log_makes_progress() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, vec![put_of_size(2 * 1024 * 1024); 4]);
    for job in 1..=4 {
        fixture.advance(4_000);
        fixture.send_batches();
        fixture.commit();
        assert_eq!(ann.take_replies(), [format!("inserted {job}")]);
    }
}

#[test]
fn commands_after_a_blocked_reserve_are_skipped_and_resubmitted() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [RESERVE, Request::Delete(JobId(1)), put("from-ann")]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.send(&ann, [Request::Touch(JobId(1))]);
    assert_eq!(
        fixture.send_batches(),
        0,
        "the session sends nothing while its reserve is blocked"
    );
    fixture.send(&bob, [put("from-bob")]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["reserved 1", "Deleted", "inserted 2", "NotFound"]
    );
}

#[test]
fn later_commands_are_skipped_even_if_the_wait_ends_in_the_same_batch() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [RESERVE, put("from-ann")]);
    // Bob's put ends Ann's wait within the batch, but her second put must not overtake the first,
    // which was skipped.
    fixture.send(&bob, [put("from-bob")]);
    fixture.send(&ann, [put("hers too")]);
    assert_eq!(fixture.send_batches(), 1);
    fixture.commit();
    assert_eq!(ann.take_replies(), ["reserved 1"]);
    assert_eq!(bob.take_replies(), ["inserted 1"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 2", "inserted 3"]);
}

#[test]
fn a_session_uses_no_later_batch_while_its_reserve_may_block() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    // Identify the worker first. With two commands in flight, a single put would wait anyway.
    fixture.send(&ann, [Request::ReserveJob(JobId(1))]);
    fixture.commit_all();
    ann.take_replies();
    fixture.send(&ann, [RESERVE]);
    fixture.send_batches();
    fixture.send(&ann, [put("x")]);
    assert_eq!(fixture.send_batches(), 0, "the reserve may still block");
    fixture.uncommitted.clear();
    // Another client puts a job, and then a new stream resends both batches.
    let bob = fixture.connect();
    fixture.send(&bob, [put("b")]);
    fixture.send_batches();
    fixture.uncommitted = fixture
        .table
        .inflight_batches(SessionFixture::incarnation(1))
        .into_iter()
        .map(|(_, bytes)| bytes)
        .collect();
    fixture.commit();
    assert_eq!(ann.take_replies(), ["reserved 1"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 2"]);
}

#[test]
fn skipped_reserves_on_an_empty_tube_are_resubmitted_only_once() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, (0..100).map(|_| RESERVE));
    fixture.commit_all();
    for _ in 0..100 {
        fixture.send(&bob, [put("x")]);
        fixture.commit_all();
    }
    assert_eq!(ann.take_replies().len(), 100);
    // The log has the worker's identity, 100 puts, the 100 reserves of the first batch, and one
    // more copy of each of the 99 skipped reserves.
    assert_eq!(fixture.logged_commands, 1 + 100 + 100 + 99);
}

#[test]
fn reserve_chunks_double_while_jobs_are_ready() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, (0..100).map(|_| RESERVE));
    fixture.commit_all();
    fixture.send(&bob, (0..200).map(|_| put("x")));
    fixture.send_batches();
    fixture.commit();
    let mut chunk_sizes = Vec::new();
    while fixture.send_batches() > 0 {
        let before = fixture.logged_commands;
        fixture.commit();
        chunk_sizes.push(fixture.logged_commands - before);
    }
    assert_eq!(chunk_sizes, [1, 2, 4, 8, 16, 32, 36]);
    assert_eq!(ann.take_replies().len(), 100);
}

#[test]
fn a_hundred_reserves_on_a_full_tube_take_one_batch() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&bob, (0..100).map(|_| put("x")));
    fixture.commit_all();
    fixture.send(&ann, (0..100).map(|_| RESERVE));
    assert_eq!(fixture.send_batches(), 1);
    fixture.commit();
    assert_eq!(ann.take_replies().len(), 100);
    assert_eq!(fixture.send_batches(), 0);
}

#[test]
fn a_half_close_times_out_a_blocked_reserve_and_closes_the_session() {
    // See edge 65 in the protocol specification.
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [RESERVE]);
    fixture.commit_all();
    fixture.half_close(&ann);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["TimedOut", "closed: HalfClosed"]);
    assert_eq!(fixture.machine.server().waiting, 0);
}

#[test]
fn commands_sent_before_a_half_close_run_without_blocking() {
    // See edge 66 in the protocol specification.
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [
            RESERVE,
            Request::ListTubeUsed,
            RESERVE,
            put("x"),
            RESERVE,
            RESERVE,
        ],
    );
    fixture.half_close(&ann);
    fixture.commit_all();
    while !fixture.reads.is_empty() {
        fixture.serve_reads();
        fixture.commit_all();
    }
    assert_eq!(
        ann.take_replies(),
        [
            "TimedOut",
            "using default",
            "TimedOut",
            "inserted 1",
            "reserved 1",
            "TimedOut",
            "closed: HalfClosed"
        ]
    );
    assert_eq!(
        fixture.machine.server().ready,
        1,
        "its reservation was released"
    );
}

#[test]
fn a_half_close_ends_a_reserve_that_is_still_in_flight() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [RESERVE, RESERVE]);
    fixture.send_batches();
    fixture.half_close(&ann);
    fixture.send_batches();
    fixture.commit();
    // The cancellation may have had to wait until the reserve's batch was applied.
    fixture.send_batches();
    fixture.commit();
    assert_eq!(ann.take_replies(), ["TimedOut"]);
    fixture.commit_all();
    fixture.serve_reads();
    assert_eq!(ann.take_replies(), ["TimedOut", "closed: HalfClosed"]);
}

#[test]
fn reserves_read_after_a_hang_up_do_not_block() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [RESERVE]);
    fixture.commit_all();
    fixture.table.on_hang_up(ann.id, fixture.now);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["TimedOut"]);
    fixture.send(&ann, [RESERVE, put("x"), RESERVE]);
    fixture.half_close(&ann);
    fixture.serve_reads();
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["TimedOut", "inserted 1", "reserved 1", "closed: HalfClosed"]
    );
}

#[test]
fn an_idle_half_closed_session_is_closed_immediately() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.half_close(&ann);
    assert_eq!(ann.take_replies(), ["closed: HalfClosed"]);
}

#[test]
fn a_read_is_a_barrier() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [
            put("1"),
            Request::Peek(JobId(2)),
            put("2"),
            Request::Peek(JobId(2)),
        ],
    );
    assert!(
        fixture.reads.is_empty(),
        "it starts when all earlier commands are applied"
    );
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
    assert_eq!(fixture.reads.len(), 1);
    assert_eq!(
        fixture.send_batches(),
        0,
        "requests after the read are not submitted"
    );
    fixture.serve_reads();
    assert_eq!(ann.take_replies(), ["NotFound"]);
    fixture.commit_all();
    fixture.serve_reads();
    assert_eq!(ann.take_replies(), ["inserted 2", "found 2"]);
}

#[test]
fn a_poll_that_finds_nothing_does_not_enter_the_log() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [POLL, POLL]);
    assert_eq!(fixture.send_batches(), 0);
    fixture.serve_reads();
    assert_eq!(ann.take_replies(), ["TimedOut"]);
    fixture.serve_reads();
    assert_eq!(ann.take_replies(), ["TimedOut"]);
    assert_eq!(fixture.logged_commands, 0);
    let bob = fixture.connect();
    fixture.send(&bob, [put("x")]);
    fixture.commit_all();
    fixture.send(&ann, [POLL]);
    fixture.serve_reads();
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["reserved 1"],
        "a job is ready, so the poll goes through the log"
    );
}

#[test]
fn a_poll_after_a_put_finds_its_job() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x"), POLL]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1", "reserved 1"]);
}

#[test]
fn protocol_errors_are_answered_in_request_order() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    let invalid = |error| SessionRequest::Invalid {
        error,
        counter: None,
    };
    fixture.send(
        &ann,
        [
            invalid(ProtocolError::BadFormat),
            put("x").into(),
            invalid(ProtocolError::JobTooBig),
        ],
    );
    assert_eq!(ann.take_replies(), ["BadFormat"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1", "JobTooBig"]);
}

#[test]
fn drain_mode_rejects_only_puts() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(&ann, [put("x")]);
    fixture.commit_all();
    fixture.table.drain_mode = true;
    fixture.send(&ann, [put("y"), RESERVE, Request::Delete(JobId(1))]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["inserted 1", "Draining", "reserved 1", "Deleted"]
    );
}

#[test]
fn a_reserve_times_out_by_cluster_time() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        [Request::ReserveWithTimeout(Seconds(2)), put("behind")],
    );
    fixture.commit_all();
    fixture.advance(1_999);
    fixture.tick();
    assert_eq!(ann.take_replies(), [""; 0]);
    fixture.advance(1);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["TimedOut"]);
    fixture.commit_all();
    assert_eq!(ann.take_replies(), ["inserted 1"]);
}

#[test]
fn reading_pauses_at_the_pipeline_and_read_ahead_limits() {
    let mut fixture = SessionFixture::new();
    let ann = fixture.connect();
    fixture.send(
        &ann,
        (0..limits::CONNECTION_PIPELINE_MAX - 1).map(|_| put("x")),
    );
    assert!(!ann.reply_queue.is_full());
    fixture.send(&ann, [put("x")]);
    assert!(ann.reply_queue.is_full(), "the pipeline limit is reached");
    fixture.commit_all();
    assert!(!ann.reply_queue.is_full());

    let bob = fixture.connect();
    fixture.send(
        &bob,
        [
            Request::Watch(tube("empty")),
            Request::Ignore(tube("default")),
            RESERVE,
        ],
    );
    fixture.commit_all();
    let body = Bytes::from(vec![0; limits::CONNECTION_READ_AHEAD_BYTES]);
    fixture.send(
        &bob,
        [Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(1),
            body,
        }],
    );
    assert!(
        bob.reply_queue.is_full(),
        "64 KiB queued after a blocked reserve reach the read-ahead limit"
    );
    fixture.send(&ann, [Request::Use(tube("empty")), put("x")]);
    fixture.commit_all();
    assert!(!bob.reply_queue.is_full());
}

#[test]
fn a_put_with_an_unknown_outcome_keeps_its_permit_until_it_is_applied() {
    let mut fixture = SessionFixture::new();
    let budget = Budget::new(1);
    let ann = fixture.connect();
    let mut request = put_of_size(5_000);
    if let Request::Put { body, .. } = &mut request {
        *body = budget.charge("ann", 5_000).attach(body.clone());
    }
    fixture.send(&ann, [request]);
    fixture.send_batches();
    fixture.advance(5_000);
    assert_eq!(fixture.table.outstanding().0, 0, "the session is closed");
    assert!(budget.is_overdrawn());
    fixture.commit_all();
    assert!(!budget.is_overdrawn());
}

#[test]
fn the_put_of_a_closed_session_counts_until_it_is_applied() {
    for is_sent in [false, true] {
        let mut fixture = SessionFixture::new();
        let ann = fixture.connect();
        fixture.send(&ann, [put_of_size(4_000)]);
        if is_sent {
            fixture.send_batches();
        }
        fixture.disconnect(&ann);
        fixture.send_batches();
        assert!(fixture.table.outbound.budget.is_overdrawn());
        fixture.commit_all();
        assert!(!fixture.table.outbound.budget.is_overdrawn());
    }
}

#[test]
fn one_batch_can_end_a_wait_and_begin_the_next() {
    let mut fixture = SessionFixture::new();
    let (ann, bob) = (fixture.connect(), fixture.connect());
    fixture.send(&ann, [put("a"), RESERVE, RESERVE]);
    fixture.send(&bob, [put("b")]);
    fixture.send(&ann, [RESERVE]);
    fixture.commit_all();
    assert_eq!(
        ann.take_replies(),
        ["inserted 1", "reserved 1", "reserved 2"]
    );
    assert_eq!(fixture.machine.server().waiting, 1);
    let blocked = |fixture: &SessionFixture| {
        let session = &fixture.table.sessions[&ann.id];
        (session.first_blocked_index(), session.may_be_blocked())
    };
    assert_eq!(blocked(&fixture), (Some(0), true));
}
