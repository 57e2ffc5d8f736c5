//! Tests of the clients that arrive while the proxy starts or stops.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    time::{Duration, Instant},
};

use futures::FutureExt as _;
use trellis_node::cluster::timeouts::LOAD_BALANCER_DELAY;
use trellis_proxy::{Handover, tcp_connector};

use super::*;

/// Starts a proxy whose only client has sent `commands`, and has left.
fn proxy_after(commands: &str) -> (Cluster, Proxy, SocketAddr) {
    let (cluster, nodes) = start(&["a"]);
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes);
    let mut client = TcpStream::connect(address).expect("a connection");
    write!(client, "{commands}quit\r\n").expect("sent");
    client.read_to_end(&mut Vec::new()).expect("a close");
    (cluster, proxy, address)
}

const PUT: &str = "put 0 0 60 1\r\nx\r\n";

#[test]
fn clients_of_a_starting_proxy_wait_for_its_first_node() {
    let (cluster, nodes) = start(&["a"]);
    // First no name resolves, or the only address refuses connections.
    for first_nodes in [Vec::new(), vec![free_address()]] {
        let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &first_nodes);
        let mut open = TcpStream::connect(address).expect("a connection");
        write!(open, "{PUT}quit\r\n").expect("sent");
        let mut half_closed = TcpStream::connect(address).expect("a connection");
        write!(half_closed, "{PUT}").expect("sent");
        half_closed.shutdown(Shutdown::Write).expect("a half-close");

        // In a later outage, the proxy would drop this client after a second.
        let patience = Some(Duration::from_secs(2));
        half_closed.set_read_timeout(patience).expect("a timeout");
        let early = half_closed.read(&mut [0]).map_err(|error| error.kind());
        assert_eq!(early, Err(ErrorKind::WouldBlock), "{first_nodes:?}");

        set_nodes(&proxy, &nodes);
        for mut client in [open, half_closed] {
            let mut reply = String::new();
            let timeout = Some(WAIT_TIMEOUT);
            client.set_read_timeout(timeout).expect("a timeout");
            client.read_to_string(&mut reply).expect("a reply");
            assert!(reply.starts_with("INSERTED"), "{first_nodes:?}: {reply}");
        }
    }
}

/// A producer that connects for each request may be between two of them when the stop begins.
#[test]
fn a_stopping_proxy_serves_new_connections_after_a_producer_has_left() {
    let (cluster, proxy, address) = proxy_after(PUT);
    let began = Instant::now();
    let mut draining = Box::pin(proxy.drain(None, Duration::MAX));
    let ended = cluster.block_on("a", async { draining.as_mut().now_or_never() });
    assert_eq!(ended, None);

    // The drain does not advance meanwhile, so the speed of the machine does not matter.
    let mut producer = Client::connect(address).expect("a connection");
    producer.put("during the stop", 0).expect("a job");
    cluster.block_on("a", draining);
    assert!(began.elapsed() >= LOAD_BALANCER_DELAY);
}

#[test]
fn a_stop_waits_for_producers_only_if_that_helps_them() {
    let handover: Handover = Box::new(|_, _| {});
    for (case, commands, handover) in [
        (
            "a probe and a worker",
            "stats\r\nreserve-with-timeout 0\r\n",
            None,
        ),
        ("a handover", PUT, Some(handover)),
    ] {
        let (cluster, proxy, address) = proxy_after(commands);
        // The listener closes only if one poll takes the drain past all of its waiting.
        cluster.block_on("a", async {
            proxy.drain(handover, Duration::MAX).now_or_never()
        });
        cluster.wait(case, |_| TcpStream::connect(address).err());
    }
}
