//! Tests of the frontend, with real sockets and a fake node.

mod fixture;

use std::io::{Read as _, Write as _};
use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use fixture::{Client, Fixture, until_true};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
};
use trellis_beanstalk::{Frontend, FrontendSettings, Listen};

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

/// Commands after `quit` are dropped, and the earlier replies arrive intact (protocol 1.2 and edge 17).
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
        session.half_closed.load(Ordering::Relaxed)
    })
    .await;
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
    // Closing with a linger time of zero sends a reset, like a process that is killed with unread input.
    socket2::SockRef::from(&ann.0)
        .set_linger(Some(Duration::ZERO))
        .expect("a socket");
    drop(ann);
    until_true("the session is over", || fixture.connections() == 0).await;
}

/// See edge 141 in the protocol specification.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_never_reads_blocks_only_itself() {
    for on_disk in [false, true] {
        let fixture = Fixture::new();
        fixture.set_peek_body(Bytes::from(vec![b'x'; 65_000]), on_disk);
        let address = fixture.start().await;
        let mut slow = fixture.connect_client(address).await;
        slow.send_text(&"peek 1\r\n".repeat(2000)).await;
        let session = fixture.session(1).await;
        // Wait until backpressure stops the frontend from submitting more requests.
        let submitted = || session.submission_sizes.lock().iter().sum::<usize>();
        let start = std::time::Instant::now();
        let (mut before, mut unchanged_since) = (0, start);
        while before == 0 || unchanged_since.elapsed() < Duration::from_millis(200) {
            let now = submitted();
            if now != before {
                (before, unchanged_since) = (now, std::time::Instant::now());
            }
            assert!(
                start.elapsed() < Duration::from_secs(30),
                "{before} commands are submitted, and the number keeps growing"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(before < 2000, "the frontend stops reading its commands");

        let mut quick = fixture.connect_client(address).await;
        for _ in 0..20 {
            let sent_at = std::time::Instant::now();
            quick.send_text("use a\r\n").await;
            quick.expect_text("USING a\r\n").await;
            assert!(
                sent_at.elapsed() < Duration::from_secs(1),
                "took {:?}",
                sent_at.elapsed()
            );
        }

        // Once the slow client starts reading, it gets every reply intact.
        let mut expected = b"FOUND 1 65000\r\n".to_vec();
        expected.extend(vec![b'x'; 65_000]);
        expected.extend(b"\r\n");
        let mut received = vec![0; expected.len()];
        for round in 0..2000 {
            tokio::time::timeout(fixture::TIMEOUT, slow.0.read_exact(&mut received))
                .await
                .unwrap_or_else(|_| panic!("reply {round} timed out"))
                .expect("the connection is open");
            assert!(received == expected, "reply {round} is corrupt");
        }
    }
}

/// A client that sends and reads continuously must not monopolize the runtime's only thread (protocol 1).
#[tokio::test]
async fn a_client_that_never_stops_sending_blocks_only_itself() {
    let fixture = Fixture::new();
    let address = fixture.start().await;
    drop(fixture.connect_client(address).await);
    let flood = Flood::start(address);
    let quick = tokio::task::spawn_blocking(move || {
        flood.wait_until_running();
        let mut quick = std::net::TcpStream::connect(address).expect("the frontend is listening");
        quick
            .set_read_timeout(Some(fixture::TIMEOUT))
            .expect("a socket");
        for _ in 0..20 {
            let mut received = [0; 9];
            quick.write_all(b"use b\r\n").expect("it is read");
            quick
                .read_exact(&mut received)
                .expect("a reply during the flood");
            assert_eq!(&received, b"USING b\r\n");
        }
    });
    quick.await.expect("the quick one is answered");
}

/// A client that sends commands and reads replies on its own threads until it is dropped.
struct Flood {
    socket: std::net::TcpStream,
    received_bytes: std::sync::Arc<std::sync::atomic::AtomicUsize>,
}

impl Flood {
    fn start(address: std::net::SocketAddr) -> Self {
        let socket = std::net::TcpStream::connect(address).expect("the frontend is listening");
        let received_bytes = std::sync::Arc::<std::sync::atomic::AtomicUsize>::default();
        let mut writer = socket.try_clone().expect("a socket");
        std::thread::spawn(move || {
            let commands = b"use a\r\n".repeat(10_000);
            while writer.write_all(&commands).is_ok() {}
        });
        let mut reader = socket.try_clone().expect("a socket");
        let count = std::sync::Arc::clone(&received_bytes);
        std::thread::spawn(move || {
            let mut received = vec![0; 64 * 1024];
            while let Ok(bytes @ 1..) = reader.read(&mut received) {
                count.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
            }
        });
        Self {
            socket,
            received_bytes,
        }
    }

    /// Waits until the flood has received 1 MB of replies.
    fn wait_until_running(&self) {
        let start = std::time::Instant::now();
        while self
            .received_bytes
            .load(std::sync::atomic::Ordering::Relaxed)
            < 1_000_000
        {
            assert!(
                start.elapsed() < fixture::TIMEOUT,
                "the flood is not answered"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        drop(self.socket.shutdown(std::net::Shutdown::Both));
    }
}

#[tokio::test]
async fn a_body_from_disk_keeps_its_position_among_the_replies() {
    let fixture = Fixture::new();
    fixture.set_peek_body(Bytes::from_static(b"far"), true);
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("use a\r\npeek 1\r\npeek 2\r\nuse b\r\npeek 3\r\nquit\r\n")
        .await;
    ann.expect_text(
        "USING a\r\nFOUND 1 3\r\nfar\r\nFOUND 2 3\r\nfar\r\nUSING b\r\nFOUND 3 3\r\nfar\r\n",
    )
    .await;
    ann.expect_eof().await;
}

/// The memory for unsent replies is limited, and stalled connections are closed when others need it (design 10.6).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_read_are_evicted_for_one_that_does() {
    let fixture = Fixture::new();
    fixture.set_peek_body(Bytes::from(vec![b'x'; 60_000]), true);
    let settings = FrontendSettings {
        unsent_reply_bytes_max: 1_000_000,
        stall_timeout: Duration::from_millis(500),
        ..FrontendSettings::new(vec![Listen::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let Listen::Tcp(address) = fixture.start_with(settings).await else {
        panic!("asked for TCP");
    };
    // The replies for each client exceed the kernel's buffers and the budget together.
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut client = fixture.connect_client(address).await;
        client.send_text(&"peek 1\r\n".repeat(1000)).await;
        stalled.push(client);
    }
    // Fetches are admitted in arrival order, so this client competes with the stalled ones.
    let mut quick = fixture.connect_client(address).await;
    quick.send_text(&"peek 1\r\n".repeat(300)).await;
    for _ in 0..300 {
        quick.expect_text("FOUND 1 60000\r\n").await;
        quick.expect_text(&"x".repeat(60_000)).await;
        quick.expect_text("\r\n").await;
    }
    // How many connections fit depends on how much the kernel has buffered, but not all 21 do.
    until_true("some are closed", || fixture.connections() <= 20).await;
}

/// COMPAT promises that a client that is merely slow stays connected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_stay_connected_although_their_replies_exceed_the_budget() {
    for on_disk in [true, false] {
        run_slow_readers(on_disk).await;
    }
}

async fn run_slow_readers(on_disk: bool) {
    let fixture = Fixture::new();
    fixture.set_peek_body(Bytes::from(vec![b'x'; 60_000]), on_disk);
    let address = fixture.start_with_budgets(1_000_000, usize::MAX).await;
    let mut readers = Vec::new();
    for _ in 0..8 {
        let mut client = fixture.connect_client(address).await;
        readers.push(tokio::spawn(async move {
            // This exceeds the kernel's buffers, so all clients have unsent replies at the same time.
            client.send_text(&"peek 1\r\n".repeat(400)).await;
            let mut expected = b"FOUND 1 60000\r\n".to_vec();
            expected.extend(vec![b'x'; 60_000]);
            expected.extend(b"\r\n");
            let mut received = vec![0; expected.len()];
            for round in 0..400 {
                // Simulates the time that a client spends on each reply.
                tokio::time::sleep(Duration::from_millis(3)).await;
                tokio::time::timeout(fixture::TIMEOUT, client.0.read_exact(&mut received))
                    .await
                    .unwrap_or_else(|_| panic!("reply {round} timed out"))
                    .expect("the connection is open");
                assert!(received == expected, "reply {round} is corrupt");
            }
        }));
    }
    for reader in readers {
        reader.await.expect("it got everything");
    }
}

/// The input budget counts the bytes received, not the announced size of a body (design 11).
#[tokio::test]
async fn the_longest_stalled_sender_of_a_body_is_evicted() {
    let fixture = Fixture::new();
    let address = fixture.start_with_budgets(usize::MAX, 100_000).await;
    let mut first = fixture.connect_client(address).await;
    let partial_put = [b"put 0 0 1 60000\r\n".as_slice(), &[b'x'; 40_000]].concat();
    first.send_bytes(&partial_put).await;
    let mut second = fixture.connect_client(address).await;
    second.send_bytes(&partial_put).await;
    first.expect_silence(Duration::from_millis(50)).await;
    let mut third = fixture.connect_client(address).await;
    third.send_bytes(&partial_put).await;

    first.expect_eof().await;
    for client in [&mut second, &mut third] {
        client
            .send_bytes(&[[b'x'; 20_000].as_slice(), b"\r\n"].concat())
            .await;
    }
    second.expect_text("INSERTED ").await;
    third.expect_text("INSERTED ").await;
}

#[tokio::test]
async fn an_exhausted_pipeline_budget_shortens_pipelines_and_blocks_no_client() {
    let fixture = Fixture::new();
    fixture.defer_replies();
    let settings = FrontendSettings {
        pipelined_commands_max: 20,
        ..FrontendSettings::new(vec![Listen::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let Listen::Tcp(address) = fixture.start_with(settings).await else {
        panic!("asked for TCP");
    };
    let mut clients = Vec::new();
    for (number, depth) in [(1, 28), (2, 8)] {
        let mut client = fixture.connect_client(address).await;
        client.send_text(&"delete 1\r\n".repeat(100)).await;
        let session = fixture.session(number).await;
        until_true("its pipeline is full", || session.unanswered() >= depth).await;
        assert_eq!(session.unanswered(), depth);
        clients.push((client, session));
    }
    for (client, session) in &mut clients {
        until_true("all commands are answered", || {
            fixture.apply_round();
            session.submission_sizes.lock().iter().sum::<usize>() == 100
                && session.unanswered() == 0
        })
        .await;
        client.expect_text(&"DELETED\r\n".repeat(100)).await;
    }
}

#[tokio::test]
async fn long_watch_lists_stop_growing_at_the_limit_and_short_ones_do_not() {
    let fixture = Fixture::new();
    let settings = FrontendSettings {
        watches_max: 50,
        ..FrontendSettings::new(vec![Listen::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let Listen::Tcp(address) = fixture.start_with(settings).await else {
        panic!("asked for TCP");
    };
    for client in &mut [
        fixture.connect_client(address).await,
        fixture.connect_client(address).await,
    ] {
        client.send_text("watch a\r\n").await;
        client.expect_text("WATCHING 100\r\n").await;
        client.send_text("watch b\r\nuse b\r\n").await;
        client.expect_text("OUT_OF_MEMORY\r\nUSING b\r\n").await;
    }
}

/// A large body needs a permit, so it delays only other large bodies.
#[tokio::test]
async fn a_stalled_large_body_does_not_delay_small_ones() {
    let fixture = Fixture::new();
    let settings = FrontendSettings {
        body_bytes_max: 4_000_000,
        large_bodies_bytes_max: 4_000_000,
        ..FrontendSettings::new(vec![Listen::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let Listen::Tcp(address) = fixture.start_with(settings).await else {
        panic!("asked for TCP");
    };
    let mut first = fixture.connect_client(address).await;
    first.send_text("put 0 0 1 4000000\r\n").await;
    first.send_bytes(&vec![b'x'; 1_000_000]).await;
    let mut second = fixture.connect_client(address).await;
    second.send_text("put 0 0 1 3000000\r\n").await;
    let sending = tokio::spawn(async move {
        second
            .send_bytes(&[vec![b'x'; 3_000_000].as_slice(), b"\r\n"].concat())
            .await;
        second
    });
    let mut third = fixture.connect_client(address).await;
    third
        .send_bytes(&[b"put 0 0 1 65000\r\n".as_slice(), &[b'x'; 65_000], b"\r\n"].concat())
        .await;
    third.expect_text("INSERTED 1\r\n").await;

    first
        .send_bytes(&[vec![b'x'; 3_000_000].as_slice(), b"\r\n"].concat())
        .await;
    first.expect_text("INSERTED 2\r\n").await;
    let mut second = sending.await.expect("its body is read at last");
    second.expect_text("INSERTED 3\r\n").await;
}

#[tokio::test]
async fn one_connection_too_many_is_accepted_and_closed() {
    let fixture = Fixture::with_connections_max(2);
    let address = fixture.start().await;
    let mut ann = fixture.connect_client(address).await;
    let _bob = fixture.connect_client(address).await;
    until_true("both are in", || fixture.connections() == 2).await;

    let mut eve: Client = TcpStream::connect(address)
        .await
        .expect("it is accepted")
        .into();
    eve.expect_eof().await;
    ann.send_text("use a\r\n").await;
    ann.expect_text("USING a\r\n").await;

    drop(ann);
    until_true("there is room again", || fixture.connections() == 1).await;
    let mut joe = fixture.connect_client(address).await;
    joe.send_text("use a\r\n").await;
    joe.expect_text("USING a\r\n").await;
}

#[tokio::test]
async fn listeners_follow_the_nodes_serving_state() {
    let fixture = Fixture::new();
    fixture.stop_serving();
    let address = fixture.start().await;
    assert!(
        TcpStream::connect(address).await.is_err(),
        "the frontend is not listening yet"
    );

    fixture.wait_for_listening(false).await;
    fixture.start_serving();
    fixture.wait_for_listening(true).await;
    assert!(TcpStream::connect(address).await.is_ok());
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("use a\r\n").await;
    ann.expect_text("USING a\r\n").await;

    fixture.stop_serving();
    fixture.wait_for_listening(false).await;
    ann.expect_eof().await;
    until_true("the session is over", || fixture.connections() == 0).await;
    fixture::until("the listener is closed", || async {
        TcpStream::connect(address).await.err()
    })
    .await;

    fixture.start_serving();
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("use a\r\n").await;
    ann.expect_text("USING a\r\n").await;
}

/// The process may have tightened its umask meanwhile, which must not lock out existing clients.
#[tokio::test]
async fn a_reopened_unix_socket_keeps_its_file_mode() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("b.sock");
    let frontend =
        Frontend::bind(FrontendSettings::new(vec![Listen::Unix(path.clone())])).expect("bound");
    let mode = || Some(std::fs::metadata(&path).ok()?.permissions().mode() & 0o777);
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o762)).expect("ours");
    let fixture = Fixture::new();
    tokio::spawn(frontend.run(fixture.clone()));
    let connected = || async { UnixStream::connect(&path).await };
    fixture::until("the door is open", || async { connected().await.ok() }).await;
    fixture.stop_serving();
    fixture::until("the door is closed", || async { connected().await.err() }).await;
    std::fs::remove_file(&path).expect("ours");
    fixture.start_serving();
    fixture::until("the socket is there again", || async { mode() }).await;
    fixture::until("as it was", || async {
        mode().filter(|mode| *mode == 0o762)
    })
    .await;
}

/// See protocol 8.1 and edge 134.
#[tokio::test]
async fn a_stale_unix_socket_is_replaced_and_another_file_is_not() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("b.sock");
    drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket that nobody serves"));
    let fixture = Fixture::new();
    fixture.start_on(Listen::Unix(path.clone())).await;
    let mut ann = fixture::until("the door is open", || async {
        UnixStream::connect(&path).await.ok()
    })
    .await;
    ann.write_all(b"use a\r\n")
        .await
        .expect("the frontend reads");
    let mut received = [0; 9];
    ann.read_exact(&mut received).await.expect("and answers");
    assert_eq!(&received, b"USING a\r\n");
    ann.shutdown().await.expect("half-close");
    assert_eq!(ann.read(&mut received).await.expect("an end"), 0);

    let refused = |path: std::path::PathBuf| {
        let settings = FrontendSettings::new(vec![Listen::Unix(path)]);
        Frontend::bind(settings)
            .err()
            .map(|error| error.to_string())
            .expect("it is refused")
    };
    assert!(refused(path).ends_with("another process is using the address"));
    let file = dir.path().join("notes.txt");
    std::fs::write(&file, "dear diary").expect("a file");
    assert!(refused(file.clone()).ends_with("move or delete the file"));
    assert_eq!(
        std::fs::read_to_string(file).expect("still there"),
        "dear diary"
    );
}
