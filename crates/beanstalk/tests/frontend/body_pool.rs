//! Tests that a put is read only with a permit, and gets an error reply without one.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::io::AsyncWriteExt as _;
use trellis_beanstalk::NodeHandle as _;

use crate::fixture::{Fixture, until_true};

const NEVER: Duration = Duration::from_secs(3_600);
const SOON: Duration = Duration::from_millis(50);

fn put(bytes: usize) -> String {
    format!("put 0 0 60 {bytes}\r\n{}\r\n", "x".repeat(bytes))
}

async fn until_a_put_waits(fixture: &Fixture) {
    until_true("a put waits", || {
        fixture.body_pool().ordinary().has_waiters()
    })
    .await;
}

#[tokio::test]
async fn producers_take_turns_and_small_commands_pass_them() {
    let fixture = Fixture::with_small_pool(NEVER);
    let address = fixture.start_with_stall_timeout(NEVER).await;
    let job = put(60_000);
    let mut first = fixture.connect_client(address).await;
    first.send_text(&job[..2_000]).await;
    until_true("it has a permit", || fixture.pool_bytes() == 60_000).await;
    let mut second = fixture.connect_client(address).await;
    second.send_text(&job).await;
    until_a_put_waits(&fixture).await;

    let mut worker = fixture.connect_client(address).await;
    worker
        .send_text(&format!("{}delete 1\r\n", put(4_096)))
        .await;
    worker.expect_text("INSERTED 1\r\nDELETED\r\n").await;
    first.send_text(&job[2_000..]).await;
    first.expect_text("INSERTED 2\r\n").await;
    second.expect_text("INSERTED 3\r\n").await;
    assert_eq!(fixture.pool_bytes(), 0);
}

#[tokio::test]
async fn a_put_without_a_permit_is_refused_and_its_connection_stays_open() {
    for (reason, commit_timeout) in [("timeout", SOON), ("low_memory", NEVER)] {
        let fixture = Fixture::with_small_pool(commit_timeout);
        let is_short = fixture.limit_memory();
        let address = fixture.start().await;
        let whole_pool = fixture.body_pool().try_reserve(&"test", 200_000);
        let mut client = fixture.connect_client(address).await;
        client
            .send_text(&format!("use a\r\n{}use b\r\n", put(60_000)))
            .await;
        if commit_timeout == NEVER {
            until_a_put_waits(&fixture).await;
            is_short.store(true, Ordering::Relaxed);
        }
        client
            .expect_text("USING a\r\nDRAINING\r\nUSING b\r\n")
            .await;
        assert_eq!(fixture.refusals(reason), 1);

        // A put that need not wait is accepted even if memory is still short.
        drop(whole_pool);
        client.send_text(&put(60_000)).await;
        client.expect_text("INSERTED 1\r\n").await;
    }
}

#[tokio::test]
async fn a_stalled_sender_is_closed_only_when_another_waits() {
    let fixture = Fixture::with_small_pool(NEVER);
    let address = fixture.start_with_stall_timeout(SOON).await;
    let mut stalled = fixture.connect_client(address).await;
    stalled.send_text(&put(60_000)[..40_000]).await;
    until_true("it has a permit", || fixture.pool_bytes() == 60_000).await;
    stalled.expect_silence(2 * SOON).await;
    let mut other = fixture.connect_client(address).await;
    other.send_text(&put(60_000)).await;
    stalled.expect_eof().await;
    other.expect_text("INSERTED 1\r\n").await;
}

#[tokio::test]
async fn a_large_body_needs_ten_times_its_size_and_delays_no_ordinary_one() {
    let fixture = Fixture::with_small_pool(NEVER);
    fixture.limit_memory();
    let address = fixture.start_with_stall_timeout(NEVER).await;
    let mut large = fixture.connect_client(address).await;
    large.send_text(&put(9_000_001)).await;
    large.expect_text("OUT_OF_MEMORY\r\n").await;
    assert_eq!(fixture.refusals("too_large"), 1);

    let job = put(9_000_000);
    large.send_text(&job[..2_000]).await;
    until_true("it has a permit", || fixture.pool_bytes() == 9_000_000).await;
    let mut other = fixture.connect_client(address).await;
    other.send_text(&put(60_000)).await;
    other.expect_text("INSERTED 1\r\n").await;
    large.send_text(&job[2_000..]).await;
    large.expect_text("INSERTED 2\r\n").await;
}

#[tokio::test]
async fn a_put_behind_a_reserve_holds_a_permit_only_from_that_reply_until_its_own() {
    let fixture = Fixture::with_small_pool(SOON);
    fixture.defer_replies();
    let address = fixture.start().await;
    let mut worker = fixture.connect_client(address).await;
    worker
        .send_text(&format!("reserve\r\n{}", put(60_000)))
        .await;
    let session = fixture.session(1).await;
    until_true("the reserve is read", || session.unanswered() > 0).await;
    worker.expect_silence(2 * SOON).await;
    assert_eq!((session.unanswered(), fixture.pool_bytes()), (1, 0));

    fixture.reply_while(&session, |_| true);
    until_true("the put is read", || session.unanswered() == 1).await;
    assert_eq!(fixture.pool_bytes(), 60_000);
    fixture.apply_round();
    worker.expect_text("TIMED_OUT\r\nINSERTED 1\r\n").await;
    assert_eq!(fixture.pool_bytes(), 0);
}

#[tokio::test]
async fn a_malformed_or_unfinished_body_returns_its_permit() {
    let fixture = Fixture::with_small_pool(NEVER);
    let address = fixture.start().await;
    let mut client = fixture.connect_client(address).await;
    client.send_text(&put(60_000).replace("x\r\n", "xxx")).await;
    client.expect_text("EXPECTED_CRLF\r\n").await;
    assert_eq!(fixture.pool_bytes(), 0);
    client.send_text(&put(60_000)[..40_000]).await;
    client.0.shutdown().await.expect("it is open");
    client.expect_eof().await;
    assert_eq!(fixture.pool_bytes(), 0);
}
