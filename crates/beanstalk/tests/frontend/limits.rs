//! Tests that slow, greedy or numerous clients affect only themselves.

use std::{
    io::{Read as _, Write as _},
    time::Duration,
};

use bytes::Bytes;
use tokio::{io::AsyncReadExt as _, net::TcpStream};
use trellis_beanstalk::{FrontendSettings, ListenAddress};
use trellis_testkit::assert_latency_below;

use crate::fixture::{self, Client, Fixture, until_true};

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
            assert_latency_below(sent_at.elapsed(), Duration::from_secs(1));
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

/// A client that sends and reads continuously must not monopolize the runtime's only thread
/// (protocol 1).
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

/// The memory for unsent replies is limited, and stalled connections are closed when others need it
/// (design 10.6).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_never_read_are_evicted_for_one_that_does() {
    let fixture = Fixture::new();
    fixture.set_peek_body(Bytes::from(vec![b'x'; 60_000]), true);
    let settings = FrontendSettings {
        unsent_reply_bytes_max: 1_000_000,
        stall_timeout: Duration::from_millis(500),
        ..FrontendSettings::new(vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let ListenAddress::Tcp(address) = fixture.start_with(settings).await else {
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

/// A client that is slow but keeps reading stays connected (see "A client stops reading" in
/// `docs/reference/compatibility.md`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_stay_connected_although_their_replies_exceed_the_budget() {
    for on_disk in [true, false] {
        run_slow_readers(on_disk).await;
    }
}

async fn run_slow_readers(on_disk: bool) {
    let fixture = Fixture::new();
    fixture.set_peek_body(Bytes::from(vec![b'x'; 60_000]), on_disk);
    let settings = FrontendSettings {
        unsent_reply_bytes_max: 500_000,
        stall_timeout: fixture::TIMEOUT,
        ..FrontendSettings::new(vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let ListenAddress::Tcp(address) = fixture.start_with(settings).await else {
        panic!("asked for TCP");
    };
    let mut readers = Vec::new();
    for _ in 0..8 {
        let mut client = fixture.connect_client(address).await;
        readers.push(tokio::spawn(async move {
            // This exceeds the kernel's buffers, so all clients have unsent replies at the same
            // time.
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

#[tokio::test]
async fn an_exhausted_pipeline_budget_shortens_pipelines_and_blocks_no_client() {
    let fixture = Fixture::new();
    fixture.defer_replies();
    let settings = FrontendSettings {
        pipelined_commands_max: 20,
        ..FrontendSettings::new(vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let ListenAddress::Tcp(address) = fixture.start_with(settings).await else {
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
        ..FrontendSettings::new(vec![ListenAddress::Tcp(([127, 0, 0, 1], 0).into())])
    };
    let ListenAddress::Tcp(address) = fixture.start_with(settings).await else {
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
