//! Tests that a slow or stopping node ends the HTTP and WebSocket connections that were open
//! before, and that an overloaded node keeps them.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, OnceLock},
    time::Instant,
};

use trellis_harness::{WAIT_TIMEOUT, nodes::Cluster};
use trellis_http::{AdfSettings, ApiPort, ApiSettings};
use trellis_node::MemoryProbe;
use trellis_types::Seconds;
use tungstenite::{Message, protocol::frame::coding::CloseCode};

/// Returns a single node, and the addresses of its API and Adf ports.
fn start() -> (Cluster, [SocketAddr; 2]) {
    let mut cluster = Cluster::new(&["a"]);
    cluster.start_all();
    cluster.wait_ready(&["a"]);
    let node = Arc::new(OnceLock::from(cluster.node("a")));
    let settings = ApiSettings {
        capacity: Default::default(),
        access: Default::default(),
        push: Arc::default(),
        hosts: Vec::new(),
        price_per_million: None,
        sqs: Default::default(),
    };
    let ports = [(); 2].map(|()| ApiPort::bind(([127, 0, 0, 1], 0).into()).expect("a port"));
    let addresses = ports.each_ref().map(|port| port.address().expect("bound"));
    let ([api, adf], wait, timeout) = (ports, Seconds(1), Seconds(1));
    cluster.block_on("a", async {
        tokio::spawn(api.run(node.clone(), settings.clone()));
        tokio::spawn(adf.run_adf(node, settings, AdfSettings { wait, timeout }));
    });
    (cluster, addresses)
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).expect("it listens");
    stream
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a timeout");
    stream
}

/// Sends a request, and returns whether its response ends the connection.
fn is_closed_by_response(stream: &mut TcpStream) -> bool {
    let request = b"HEAD /v1/queues HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n";
    response_head(stream, request).contains("connection: close")
}

/// Sends a request, and reads up to the end of the next response's headers.
fn response_head(stream: &mut TcpStream, request: &[u8]) -> String {
    stream.write_all(request).expect("it reads");
    let (mut head, mut byte) = (String::new(), [0]);
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).expect("a response");
        head.push(byte[0].into());
    }
    head
}

#[test]
fn a_keep_alive_connection_is_closed_once() {
    let (cluster, addresses) = start();
    for address in addresses {
        cluster.node("a").data_plane().set_slow(false);
        let mut earlier = connect(address);
        assert!(!is_closed_by_response(&mut earlier));
        cluster.node("a").data_plane().set_slow(true);
        assert!(is_closed_by_response(&mut earlier));
        assert_eq!(earlier.read(&mut [0]).ok(), Some(0));
        assert!(!is_closed_by_response(&mut connect(address)));
    }
}

#[test]
fn an_idle_worker_is_told_to_reconnect() {
    let (cluster, [api, adf]) = start();
    for (address, path) in [(api, "v1/work"), (adf, "queue/json")] {
        cluster.node("a").data_plane().set_slow(false);
        let handshake = tungstenite::client(format!("ws://{address}/{path}"), connect(address));
        let (mut socket, _) = handshake.expect("a WebSocket");
        // The reply, an error, shows that the session has started.
        let request = r#"{"requestid":"1","action":"count","queue":"q"}"#;
        socket.send(request.into()).expect("it reads");
        while !socket.read().expect("a reply").is_text() {}
        cluster.node("a").data_plane().set_slow(true);
        let start = Instant::now();
        let frame = loop {
            // Check the deadline here, because the server's pings keep the read from timing out.
            assert!(start.elapsed() < WAIT_TIMEOUT, "timed out on {path}");
            if let Message::Close(frame) = socket.read().expect("a close frame") {
                break frame;
            }
        };
        assert_eq!(frame.map(|frame| frame.code), Some(CloseCode::Away));
    }
}

#[test]
fn a_stopping_node_closes_an_adf_socket_instead_of_refusing_its_push() {
    let (cluster, [api, adf]) = start();
    let handshake = tungstenite::client(format!("ws://{adf}/queue/json"), connect(adf));
    let (mut socket, _) = handshake.expect("a WebSocket");
    let mut push = || {
        let request = r#"{"requestid":"1","action":"rpush","queue":"q","body":"x"}"#;
        socket.send(request.into()).expect("it reads");
        let mut frames = std::iter::repeat_with(|| socket.read().expect("a frame"));
        frames.find(|frame| !frame.is_ping()).expect("a frame")
    };
    assert!(push().to_string().contains(r#""result":"ok""#));

    // An unfinished request keeps the node in the last stage of its stop.
    let mut unfinished = connect(api);
    let head = "POST /v1/queues/q/put HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n";
    assert!(response_head(&mut unfinished, head.as_bytes()).starts_with("HTTP/1.1 100"));
    let node = cluster.node("a");
    cluster.block_on("a", async {
        let stopping = node.clone();
        tokio::spawn(async move { stopping.data_plane().close_sessions(WAIT_TIMEOUT).await });
        while !node.data_plane().refuses_requests() {
            tokio::task::yield_now().await;
        }
    });
    match push() {
        Message::Close(Some(frame)) => assert_eq!(frame.code, CloseCode::Away),
        other => panic!("not a close frame: {other}"),
    }
}

#[test]
fn a_request_that_gets_no_memory_keeps_its_connection() {
    struct NoMemory;
    impl MemoryProbe for NoMemory {
        fn is_short(&self, _: usize) -> bool {
            true
        }

        fn spare_bytes(&self) -> usize {
            0
        }
    }
    let (cluster, [api, adf]) = start();
    let node = cluster.node("a");
    let pool = node.data_plane().body_pool();
    pool.set_probe(Box::new(NoMemory));
    let _whole_pool = pool
        .ordinary()
        .try_reserve("test", 1 << 30)
        .expect("the pool is unused");
    let body = "x".repeat(100_000);
    for (address, path) in [(api, "/v1/queues/a/messages"), (adf, "/queue/rpush.json")] {
        let mut stream = connect(address);
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-length: 100000\r\n\r\n{body}"
        );
        let head = response_head(&mut stream, request.as_bytes());
        assert!(head.starts_with("HTTP/1.1 503"), "{head}");
        assert!(!is_closed_by_response(&mut stream));
    }
}
