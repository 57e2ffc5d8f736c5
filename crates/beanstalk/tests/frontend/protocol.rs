//! Tests of decoding requests, ordering replies and closing connections.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use trellis_node::{CloseReason, Reservation, SessionReply};
use trellis_types::JobId;

use crate::fixture::{self, Fixture, until_true};

#[tokio::test]
async fn pipelined_puts_are_submitted_in_bulk_and_answered_in_order() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;

    ann.send_text(&"put 0 0 60 3\r\nabc\r\n".repeat(1000)).await;
    let expected: String = (1..=1000).map(|id| format!("INSERTED {id}\r\n")).collect();
    ann.expect_text(&expected).await;

    let session = fixture.session(1).await;
    let submissions = session.submission_sizes.lock().clone();
    assert_eq!(submissions.iter().sum::<usize>(), 1000);
    assert!(
        submissions.len() <= 40,
        "all buffered requests are submitted together: {submissions:?}"
    );
}

#[tokio::test]
async fn replies_and_protocol_errors_keep_the_request_order() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;

    ann.send_text(
        "use a\r\nnonsense\r\nput 0 0 1 1\r\nx\r\ndelete x\r\ndelete 1\r\nput 0 0 1 1\r\nxyz",
    )
    .await;
    ann.expect_text(
        "USING a\r\nUNKNOWN_COMMAND\r\nINSERTED 1\r\nBAD_FORMAT\r\nDELETED\r\nEXPECTED_CRLF\r\n",
    )
    .await;
}

/// The body is discarded as it arrives, whatever its size (protocol 1.7 and edge 41).
#[tokio::test]
async fn an_oversized_body_is_discarded_and_rejected() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;

    ann.send_text("put 0 0 1 4000000\r\n").await;
    let block = vec![b'x'; 100_000];
    for _ in 0..40 {
        ann.send_bytes(&block).await;
    }
    ann.send_text("\r\nlist-tubes\r\n").await;
    ann.expect_text("JOB_TOO_BIG\r\nOK 14\r\n---\n- default\n\r\n")
        .await;

    let mut eve = fixture.connect_client(address).await;
    eve.send_text("put 0 0 1 4294967295\r\n").await;
    eve.expect_silence(Duration::from_millis(100)).await;
}

#[tokio::test]
async fn garbage_gets_a_protocol_error_and_the_connection_stays_open() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;

    let mut noise: Vec<u8> = (0..200_000u32)
        .map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    noise.retain(|byte| *byte != b'\n');
    ann.send_bytes(&noise).await;
    ann.expect_silence(Duration::from_millis(50)).await;
    ann.send_text("\r\nuse a\r\n").await;
    ann.expect_text("BAD_FORMAT\r\nUSING a\r\n").await;
}

#[tokio::test]
async fn a_command_may_come_byte_by_byte() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    for byte in b"put 0 0 1 3\r\na\r\n\r\n" {
        ann.send_bytes(&[*byte]).await;
        tokio::task::yield_now().await;
    }
    ann.expect_text("INSERTED 1\r\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_replies_of_one_apply_round_are_sent_in_one_write() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    fixture.defer_replies();
    let ann = fixture.connect_client(address).await;
    let (mut input, mut output) = ann.0.into_split();
    let session = fixture.session(1).await;

    for round in 0..50u64 {
        output
            .write_all(&b"put 0 0 1 1\r\nx\r\n".repeat(5))
            .await
            .expect("the frontend reads");
        until_true("all five are submitted", || session.unanswered() == 5).await;
        // A reader that is already waiting would return after the first of several writes.
        let reading = tokio::spawn(async move {
            let mut received = vec![0; 4096];
            let count = input
                .read(&mut received)
                .await
                .expect("the frontend replies");
            received.truncate(count);
            (input, received)
        });
        tokio::task::yield_now().await;
        fixture.apply_round();
        let received;
        (input, received) = reading.await.expect("the reader task does not panic");
        let expected: String = (1..=5)
            .map(|n| format!("INSERTED {}\r\n", round * 5 + n))
            .collect();
        assert_eq!(String::from_utf8_lossy(&received), expected);
    }
}

/// Commands after `quit` are dropped, and the earlier replies arrive intact (protocol 1.2 and edge
/// 17).
#[tokio::test]
async fn quit_closes_the_connection_after_earlier_replies() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    let rest = "use b\r\n".repeat(10_000);
    ann.send_text(&format!("use a\r\nquit\r\n{rest}")).await;
    ann.expect_text("USING a\r\n").await;
    ann.expect_eof().await;
    until_true("the session is over", || fixture.connections() == 0).await;
}

/// A half-close ends the blocked reserve, and the incomplete put is dropped (protocol 1.10).
#[tokio::test]
async fn a_half_closed_client_gets_all_replies_before_eof() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("put 0 0 1 1\r\nx\r\nreserve\r\ndelete 1\r\nput 0 0 1 5\r\nhal")
        .await;
    ann.expect_text("INSERTED 1\r\n").await;
    ann.expect_silence(Duration::from_millis(50)).await;

    ann.0
        .shutdown()
        .await
        .expect("the sending side can be shut");
    ann.expect_text("TIMED_OUT\r\nDELETED\r\n").await;
    ann.expect_eof().await;
    until_true("the session is over", || fixture.connections() == 0).await;
}

/// All 2,000 puts that were pipelined before the half-close are executed and answered (edge 147).
#[tokio::test]
async fn commands_sent_before_a_half_close_run_despite_backpressure() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    let session = fixture.session(1).await;
    session.pause_reading();
    let puts = "put 0 0 60 1\r\nx\r\n".repeat(2000);
    let (mut input, mut output) = ann.0.split();
    let expected: String = (1..=2000).map(|id| format!("INSERTED {id}\r\n")).collect();
    output
        .write_all(puts.as_bytes())
        .await
        .expect("the kernel takes it");
    output
        .shutdown()
        .await
        .expect("the sending side can be shut");

    until_true("the half-close is noticed though nothing is read", || {
        session.half_closed.load(Ordering::Relaxed) || fixture.connections() == 0
    })
    .await;
    assert_eq!(fixture.connections(), 1, "the half-close ended the session");
    session.resume_reading();
    let mut received = String::new();
    let end = tokio::time::timeout(fixture::TIMEOUT, input.read_to_string(&mut received)).await;
    end.expect("the frontend closes the connection")
        .expect("the connection closes without a reset");
    assert_eq!(received, expected);
}

/// The frontend stops reading after `quit`, but it must still detect the half-close.
#[tokio::test]
async fn a_half_close_after_quit_ends_a_blocked_reserve() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("reserve\r\nquit\r\n").await;
    let session = fixture.session(1).await;
    until_true("both are submitted", || session.unanswered() == 2).await;
    ann.0
        .shutdown()
        .await
        .expect("the sending side can be shut");
    ann.expect_text("TIMED_OUT\r\n").await;
    ann.expect_eof().await;
}

#[tokio::test]
async fn a_reset_is_detected_during_backpressure() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    let session = fixture.session(1).await;
    session.pause_reading();
    ann.send_text("use a\r\n").await;
    // Closing with a linger time of zero sends a reset, like a process that is killed with unread
    // input.
    socket2::SockRef::from(&ann.0)
        .set_linger(Some(Duration::ZERO))
        .expect("a socket");
    drop(ann);
    until_true("the session is over", || fixture.connections() == 0).await;
}

#[tokio::test]
async fn a_slow_fetch_delivers_no_job_that_the_session_has_lost() {
    let job = JobId(1);
    let on_disk = || fixture::pinned_body(Bytes::from_static(b"x"), true);
    let reserved = || SessionReply::Reserved {
        job,
        reservation: Reservation::default(),
        body: on_disk(),
    };
    let found = || SessionReply::Found {
        job,
        body: on_disk(),
    };
    let reserved_in_memory = SessionReply::Reserved {
        job,
        reservation: Reservation::default(),
        body: fixture::pinned_body(Bytes::from_static(b"x"), false),
    };
    let delivered = "RESERVED 1 1\r\nx\r\n";
    let cases = [
        (vec![reserved()], CloseReason::Fenced, 5, ""),
        (vec![reserved()], CloseReason::OutcomeUnknown, 5, ""),
        (
            vec![found(), reserved_in_memory],
            CloseReason::Fenced,
            5,
            "",
        ),
        (vec![reserved()], CloseReason::Fenced, 0, delivered),
        (vec![reserved()], CloseReason::Drained, 5, ""),
        (vec![reserved()], CloseReason::Drained, 0, delivered),
        (vec![reserved()], CloseReason::Quit, 5, delivered),
        (
            vec![found(), SessionReply::Inserted(job)],
            CloseReason::Fenced,
            5,
            "FOUND 1 1\r\nx\r\nINSERTED 1\r\n",
        ),
    ];
    for (replies, reason, fetch_seconds, expected) in cases {
        let fixture = Fixture::new();
        let address = fixture.start().await;
        let mut ann = fixture.connect_client(address).await;
        let session = fixture.session(1).await;

        tokio::time::pause();
        session.end_with(replies, reason);
        tokio::time::advance(Duration::from_secs(fetch_seconds)).await;
        // A paused clock does not advance during the fetch, however slow the machine is.
        let mut received = String::new();
        let read = ann.0.read_to_string(&mut received).await;
        tokio::time::resume();
        read.expect("the connection closes");
        assert_eq!(received, expected, "{reason:?} after {fetch_seconds} s");
    }
}

fn reserved_job(bytes: usize, on_disk: bool, reservation: &Reservation) -> SessionReply {
    SessionReply::Reserved {
        job: JobId(1),
        body: fixture::pinned_body(Bytes::from(vec![b'x'; bytes]), on_disk),
        reservation: reservation.clone(),
    }
}

#[tokio::test]
async fn a_job_is_not_sent_once_its_reservation_has_ended() {
    // More than the buffers of both sockets hold.
    const LARGE: usize = 20_000_000;
    let large_peek = || SessionReply::Found {
        job: JobId(2),
        body: fixture::pinned_body(Bytes::from(vec![b'.'; LARGE]), false),
    };
    for (is_behind_peek, bytes, on_disk, received_max) in [
        (false, 1, true, 0),
        (true, 1, false, 0),
        (true, 1, true, 0),
        (false, LARGE, false, LARGE - 1),
    ] {
        let fixture = Fixture::new();
        let address = fixture.start().await;
        let mut ann = fixture.connect_client(address).await;
        let session = fixture.session(1).await;

        let reservation = Reservation::default();
        let mut replies = vec![reserved_job(bytes, on_disk, &reservation)];
        if is_behind_peek {
            replies.insert(0, large_peek());
        }
        session.end_with(replies, CloseReason::Quit);
        reservation.end();
        let mut received = Vec::new();
        let read = ann.0.read_to_end(&mut received).await;
        read.expect("the connection closes");
        let count = |wanted| received.iter().filter(|byte| **byte == wanted).count();
        assert!(count(b'x') <= received_max, "{bytes} bytes, {on_disk}");
        assert_eq!(count(b'.'), if is_behind_peek { LARGE } else { 0 });
    }
}

#[tokio::test]
async fn a_job_is_not_sent_if_its_time_to_run_passes_during_the_fetch() {
    for (ttr_seconds, expected) in [(3, ""), (60, "RESERVED 1 1\r\nx\r\n")] {
        let fixture = Fixture::new();
        let address = fixture.start().await;
        let mut ann = fixture.connect_client(address).await;
        let session = fixture.session(1).await;

        tokio::time::pause();
        let deadline = trellis_node::time::now() + Duration::from_secs(ttr_seconds);
        let reply = reserved_job(1, true, &Reservation::until(deadline));
        session.end_with(vec![reply], CloseReason::Quit);
        tokio::time::advance(Duration::from_secs(5)).await;
        let mut received = String::new();
        let read = ann.0.read_to_string(&mut received).await;
        tokio::time::resume();
        read.expect("the connection closes");
        assert_eq!(received, expected);
    }
}
