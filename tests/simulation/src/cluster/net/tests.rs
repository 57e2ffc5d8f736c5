//! Tests of the simulated network's delivery, partitions and crashes.

use std::task::{Context, Waker};

use bytes::BytesMut;

use super::*;

const A: HostId = 1;
const B: HostId = 2;

/// Returns a network with hosts A and B, and both sockets of a connection from A to B. The
/// connection's ID is 1.
fn connected() -> (Net, Socket, Socket) {
    let net = Net::new(1);
    net.power_on(A, "a");
    net.power_on(B, "b");
    let mut listener = net.listen(B, Port::Peers);
    let mut connecting = net.connect(A, "b", Port::Peers);
    advance(&net, 10);
    let client = connecting.try_recv().expect("the handshake has completed");
    let client = client.expect("the connection is accepted");
    let server = listener
        .try_recv()
        .expect("the listener has received the connection");
    (net, client, server)
}

fn advance(net: &Net, ms: u64) {
    for _ in 0..ms {
        net.advance(net.now() + 1);
    }
}

fn read_text(net: &Net, side: usize) -> Result<String, io::ErrorKind> {
    let mut bytes = BytesMut::new();
    let read = net.read(1, side, 1_000, &mut bytes);
    read.map_err(|error| error.kind())?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[test]
fn a_bottleneck_limits_the_rate_and_a_large_packet_blocks_its_connection() {
    let (net, _client, _server) = connected();
    let capacity = Capacity {
        bytes_per_ms: 1,
        packet_bytes_max: 20,
    };
    net.set_bottleneck(B, Direction::In, Some(capacity));
    let (small, large) = ("s".repeat(20), "l".repeat(21));
    for text in [&small, &large, &small] {
        assert!(net.write(1, 0, text.as_bytes()).is_ok());
    }
    advance(&net, 19);
    assert_eq!(read_text(&net, 1), Err(io::ErrorKind::WouldBlock));
    advance(&net, 1_000);
    assert_eq!(read_text(&net, 1), Ok(small.clone()));
    net.set_bottleneck(B, Direction::In, None);
    assert_eq!(read_text(&net, 1), Ok(large + &small));
}

#[test]
fn bytes_arrive_delayed_and_in_order() {
    let (net, _client, _server) = connected();
    net.set_quality(
        A,
        B,
        LinkQuality {
            base_ms: 5,
            jitter_ms: 50,
            lost_permille: 200,
        },
    );
    for letter in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(net.write(1, 0, letter.as_bytes()).ok(), Some(1));
    }
    assert_eq!(read_text(&net, 1), Err(io::ErrorKind::WouldBlock));
    advance(&net, 3_000);
    assert_eq!(read_text(&net, 1), Ok("abcdef".to_owned()));
}

#[test]
fn a_cut_link_holds_data_until_it_is_healed() {
    let (net, _client, _server) = connected();
    net.cut(A, B);
    assert_eq!(net.write(1, 0, b"late").ok(), Some(4));
    assert_eq!(net.write(1, 1, b"other way").ok(), Some(9));
    advance(&net, 5_000);
    assert_eq!(read_text(&net, 1), Err(io::ErrorKind::WouldBlock));
    assert_eq!(read_text(&net, 0), Ok("other way".to_owned()));
    assert_eq!(net.blocked_packets(), 1);
    net.heal(A, B);
    advance(&net, 500);
    assert_eq!(read_text(&net, 1), Ok("late".to_owned()));
}

#[test]
fn a_killed_process_resets_connections_and_a_powered_off_host_is_silent() {
    let (net, _client, _server) = connected();
    net.on_process_exit(B, true);
    advance(&net, 10);
    assert_eq!(read_text(&net, 0), Err(io::ErrorKind::ConnectionReset));
    let mut refused = net.connect(A, "b", Port::Peers);
    advance(&net, 10);
    let refused = refused
        .try_recv()
        .expect("the handshake has completed")
        .err();
    assert_eq!(
        refused.map(|error| error.kind()),
        Some(io::ErrorKind::ConnectionRefused)
    );

    let (net, _client, _server) = connected();
    net.on_process_exit(B, false);
    assert_eq!(net.write(1, 0, b"into the void").ok(), Some(13));
    let mut unanswered = net.connect(A, "b", Port::Peers);
    advance(&net, 5_000);
    assert_eq!(read_text(&net, 0), Err(io::ErrorKind::WouldBlock));
    assert!(
        unanswered.try_recv().is_err(),
        "a powered-off host does not respond"
    );
    // After the reboot, the kernel does not know the connection and resets it.
    net.power_on(B, "b");
    assert_eq!(net.write(1, 0, b"again").ok(), Some(5));
    advance(&net, 10);
    assert_eq!(read_text(&net, 0), Err(io::ErrorKind::ConnectionReset));
}

#[test]
fn writes_of_a_muted_process_are_dropped() {
    let (net, _client, _server) = connected();
    net.mute(A);
    assert_eq!(net.write(1, 0, b"unheard").ok(), Some(7));
    advance(&net, 100);
    assert_eq!(read_text(&net, 1), Err(io::ErrorKind::WouldBlock));
}

#[test]
fn a_full_window_blocks_writes_and_arriving_data_makes_a_socket_readable() {
    let (net, _client, _server) = connected();
    let context = Context::from_waker(Waker::noop());
    assert!(net.poll_readable(1, 1, &context).is_pending());
    let oversized = vec![0; 2 * WINDOW_BYTES];
    assert_eq!(net.write(1, 0, &oversized).ok(), Some(WINDOW_BYTES));
    let full = net.write(1, 0, b"more").map_err(|error| error.kind());
    assert_eq!(full, Err(io::ErrorKind::WouldBlock));
    advance(&net, 10);
    assert!(net.poll_readable(1, 1, &context).is_ready());
}
