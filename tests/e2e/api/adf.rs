//! Tests the Adf frontend of real nodes, with a client that was written only from the
//! Adf.QueueServer specification.

#[path = "../../../crates/wire/tests/codecs/support/adf_client.rs"]
mod client;

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use client::{FrameFormat, Reply};
use rustix::process::Signal;
use trellis_testkit::{
    assert_latency_below,
    process::{Nodes, Timers, trellis_binary},
    stats, wait_until,
};
use tungstenite::{
    Message, WebSocket, client::IntoClientRequest as _, http::HeaderValue,
    protocol::frame::coding::CloseCode,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a cluster whose nodes have an Adf port.
fn start_nodes(count: u16, timers: Timers) -> Nodes {
    let mut nodes = prepare_nodes(count, timers);
    nodes.start_all();
    nodes
}

/// Prepares nodes at which an HTTP pull waits up to a second for a message. A pulled message stays
/// reserved for the whole test.
fn prepare_nodes(count: u16, timers: Timers) -> Nodes {
    let mut nodes = Nodes::prepare(count, &trellis_binary().expect("the binary was built"));
    nodes.set_timers(timers);
    for node in 0..count.into() {
        let address = adf_address(&nodes, node).to_string();
        let settings = [
            ("TRELLIS_API_LISTEN", "off"),
            ("TRELLIS_ADF_LISTEN", &address),
            ("TRELLIS_ADF_WAIT_S", "1"),
            ("TRELLIS_ADF_TIMEOUT_S", "3600"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        nodes.launch(node).variables = settings.into();
    }
    nodes
}

fn adf_address(nodes: &Nodes, node: usize) -> SocketAddr {
    let clients = nodes.address(node);
    (clients.ip(), clients.port() + 4).into()
}

/// An Adf connection over WebSocket.
struct Socket {
    socket: WebSocket<TcpStream>,
    form: FrameFormat,
}

impl Socket {
    fn open(address: SocketAddr, form: FrameFormat) -> Self {
        let path = match form {
            FrameFormat::Json => "json",
            FrameFormat::Binary => "bin",
        };
        let stream = TcpStream::connect(address).expect("the server is listening");
        stream
            .set_read_timeout(Some(TIMEOUT))
            .expect("a valid timeout");
        let url = format!("ws://{address}/queue/{path}");
        let (socket, _) = tungstenite::client(url, stream).expect("a WebSocket");
        Self { socket, form }
    }

    fn send_request(&mut self, action: &str, id: &str, queue: &str, body: &str) {
        let frame = self.form.request(action, id, queue, body.as_bytes());
        self.send(frame);
    }

    fn send(&mut self, frame: Vec<u8>) {
        let message = match self.form {
            FrameFormat::Json => Message::text(String::from_utf8(frame).expect("text")),
            FrameFormat::Binary => Message::binary(frame),
        };
        self.socket.send(message).expect("the socket is open");
    }

    /// Returns the next reply, or the close code if the server closes the connection.
    fn receive(&mut self) -> Result<Reply, Option<CloseCode>> {
        loop {
            match self.socket.read().expect("a frame in time") {
                Message::Close(frame) => return Err(frame.map(|frame| frame.code)),
                Message::Ping(_) | Message::Pong(_) => {}
                frame => return Ok(self.form.reply(&frame.into_data()).expect("a reply")),
            }
        }
    }

    fn request(&mut self, action: &str, id: &str, queue: &str, body: &str) -> Reply {
        self.send_request(action, id, queue, body);
        let reply = self.receive().expect("a reply");
        assert_eq!(
            (&*reply.action, &*reply.id, &*reply.queue),
            (action, id, queue)
        );
        reply
    }

    /// Pulls a message, and returns its body and its `duplications` count.
    fn pull(&mut self, id: &str, queue: &str) -> (String, u64) {
        body_and_duplications(self.request("pull", id, queue, ""))
    }
}

fn body_and_duplications(reply: Reply) -> (String, u64) {
    assert_eq!(reply.result, "ok", "{reply:?}");
    let body = String::from_utf8(reply.body.expect("a body")).expect("text");
    (body, reply.duplications.expect("a number"))
}

/// Sends one HTTP request on a new connection, and returns the status and the body.
fn http(
    address: SocketAddr,
    method: &str,
    path: &str,
    header: &str,
    body: &[u8],
) -> (u16, Vec<u8>) {
    let mut stream = TcpStream::connect(address).expect("the server is listening");
    stream
        .set_read_timeout(Some(TIMEOUT))
        .expect("a valid timeout");
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{header}content-length: {}\r\n\r\n",
        body.len()
    );
    let request = [head.as_bytes(), body].concat();
    stream.write_all(&request).expect("the server is listening");
    let mut response = Vec::new();
    stream
        .read_to_end(&mut response)
        .expect("a response in time");
    let head = response.windows(4).position(|four| four == b"\r\n\r\n");
    let body = response.split_off(head.expect("a head") + 4);
    let status = String::from_utf8_lossy(&response[9..12]).parse();
    (status.expect("a status"), body)
}

/// An Adf client. It uses either one WebSocket, or HTTP with each request going to the next node.
enum Client<'a> {
    Socket(Box<Socket>),
    Http(&'a Nodes, FrameFormat, usize),
}

impl Client<'_> {
    fn request(&mut self, action: &str, id: &str, queue: &str, body: &str) -> Reply {
        match self {
            Self::Socket(socket) => socket.request(action, id, queue, body),
            Self::Http(nodes, form, node) => {
                *node = (*node + 1) % nodes.nodes.len();
                let (method, extension) = (
                    if body.is_empty() { "GET" } else { "POST" },
                    if *form == FrameFormat::Json {
                        "json"
                    } else {
                        "bin"
                    },
                );
                let path = format!("/queue/{action}.{extension}?queue={queue}&requestid={id}");
                let (status, response) = http(
                    adf_address(nodes, *node),
                    method,
                    &path,
                    "",
                    body.as_bytes(),
                );
                assert_eq!(status, 200, "{action}");
                form.reply(&response).expect("a reply")
            }
        }
    }

    #[track_caller]
    fn expect_ok(&mut self, action: &str, id: &str, queue: &str, body: &str) -> Reply {
        let reply = self.request(action, id, queue, body);
        assert_eq!(reply.result, "ok", "{action} {id}");
        reply
    }

    #[track_caller]
    fn expect_error(&mut self, action: &str, id: &str, queue: &str) {
        let reply = self.request(action, id, queue, "");
        assert_ne!(reply.result, "ok", "{action} {id}");
        assert_eq!((reply.body, reply.message, reply.count), (None, None, None));
    }
}

mod smoke {
    use super::*;

    #[test]
    fn each_action_works_in_both_encodings_and_over_both_transports() {
        let nodes = start_nodes(3, Timers::Tolerant);
        let clients = [
            (
                "/json/socket",
                Client::Socket(Box::new(Socket::open(
                    adf_address(&nodes, 0),
                    FrameFormat::Json,
                ))),
            ),
            (
                "/bin/socket",
                Client::Socket(Box::new(Socket::open(
                    adf_address(&nodes, 1),
                    FrameFormat::Binary,
                ))),
            ),
            ("/json/http", Client::Http(&nodes, FrameFormat::Json, 0)),
            ("/bin/http", Client::Http(&nodes, FrameFormat::Binary, 0)),
        ];
        for (queue, mut adf) in clients {
            adf.expect_error("pull", "0", queue);
            adf.expect_ok("createqueue", "1", queue, "");
            adf.expect_error("createqueue", "1", queue);
            let middle = adf.expect_ok("rpush", "2", queue, "b").message;
            adf.expect_ok("rpush", "3", queue, "c");
            let first = adf.expect_ok("lpush", "4", queue, "a").message;
            assert_ne!(first, middle);
            assert_eq!(adf.expect_ok("count", "5", queue, "").count, Some(3));

            let reply = adf.expect_ok("pull", "p", queue, "");
            assert_eq!(reply.message, first);
            assert_eq!(body_and_duplications(reply), ("a".to_owned(), 0));
            adf.expect_error("pull", "p", queue);
            adf.expect_error("delete", "q", queue);
            adf.expect_ok("rcancel", "p", queue, "");
            adf.expect_error("rcancel", "p", queue);
            // A request ID can be reused once its message has been returned.
            assert_eq!(
                body_and_duplications(adf.expect_ok("pull", "p", queue, "")),
                ("b".to_owned(), 0)
            );
            adf.expect_ok("lcancel", "p", queue, "");
            for (body, returned) in [("b", 1), ("c", 0), ("a", 1)] {
                let message = body_and_duplications(adf.expect_ok("pull", "p", queue, ""));
                assert_eq!(message, (body.to_owned(), returned), "{queue}");
                adf.expect_ok("delete", "p", queue, "");
                adf.expect_error("delete", "p", queue);
            }

            adf.expect_ok("rpush", "6", queue, "x");
            adf.expect_ok("rpush", "7", queue, "y");
            assert_eq!(adf.expect_ok("clear", "8", queue, "").count, Some(2));
            assert_eq!(adf.expect_ok("count", "9", queue, "").count, Some(0));
            adf.expect_ok("rpush", "10", queue, "z");
            adf.expect_ok("deletequeue", "11", queue, "");
            adf.expect_error("count", "12", queue);
            adf.expect_error("count", "13", "no such queue".replace(' ', "-").as_str());
        }
    }
}

/// The leader is killed at the same time as the connection is lost.
#[test]
fn the_messages_of_a_lost_connection_return_to_the_front_in_order() {
    let mut nodes = start_nodes(3, Timers::Production);
    let leader = nodes.leader();
    let [one, other] = [1, 2].map(|next| (leader + next) % 3);
    let queue = "/order/new";
    let mut sender = Socket::open(adf_address(&nodes, one), FrameFormat::Json);
    // Pipeline the requests. The replies must arrive in the same order.
    let numbers: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    for number in &numbers {
        sender.send_request("rpush", number, queue, number);
    }
    for number in &numbers {
        let reply = sender.receive().expect("a reply");
        assert_eq!((&*reply.result, &reply.id), ("ok", number));
    }

    let mut lost_worker = Socket::open(adf_address(&nodes, one), FrameFormat::Binary);
    for number in &numbers[..150] {
        lost_worker.send_request("pull", number, queue, "");
    }
    for number in &numbers[..150] {
        let reply = lost_worker.receive().expect("a reply");
        assert_eq!(
            (&reply.id, body_and_duplications(reply.clone()).0),
            (number, number.clone())
        );
    }
    sender.request("lpush", "l", queue, "late");
    nodes.kill(leader);
    // Drop the socket without a close frame, as a crashed process would.
    drop(lost_worker);
    let mut worker = Socket::open(adf_address(&nodes, other), FrameFormat::Json);
    wait_until("the client's messages to be released", || {
        let count = worker.request("count", "c", queue, "").count;
        (count == Some(301)).then_some(()).ok_or(count)
    });
    let returned = numbers[..150].iter().map(|body| (body.as_str(), 1));
    let rest = numbers[150..].iter().map(|body| (body.as_str(), 0));
    for expected in returned.chain([("late", 0)]).chain(rest) {
        let (body, duplications) = worker.pull("p", queue);
        assert_eq!((body.as_str(), duplications), expected);
        assert_eq!(worker.request("delete", "p", queue, "").result, "ok");
    }

    // This time two pulls are already waiting. They must receive the returned messages in order.
    for number in &numbers[..3] {
        sender.request("rpush", "r", queue, number);
    }
    let mut lost_worker = Socket::open(adf_address(&nodes, one), FrameFormat::Json);
    for number in &numbers[..3] {
        assert_eq!(lost_worker.pull(number, queue).0, *number);
    }
    worker.send_request("pull", "first", queue, "");
    worker.send_request("pull", "second", queue, "");
    // The reply to `count` shows that both pulls are queued.
    worker.send_request("count", "c", queue, "");
    assert_eq!(worker.receive().expect("a reply").count, Some(0));
    drop(lost_worker);
    for (id, body) in [("first", "0"), ("second", "1")] {
        let reply = worker.receive().expect("a reply");
        assert_eq!(
            (&*reply.id, body_and_duplications(reply.clone())),
            (id, (body.to_owned(), 1))
        );
    }
    assert_eq!(worker.pull("third", queue), ("2".to_owned(), 1));

    // A killed node cannot return its clients' messages. The cluster does so when the node lease
    // expires.
    nodes.start_node(leader);
    nodes.wait_until_ready();
    nodes.kill(other);
    wait_until(
        "the messages of the dead node's client to be released",
        || {
            let reply = sender.request("count", "c", queue, "");
            (reply.count == Some(3)).then_some(()).ok_or(reply.count)
        },
    );
    for number in &numbers[..3] {
        assert_eq!(sender.pull(number, queue).0, *number);
    }
}

mod node_failure {
    use super::*;

    #[test]
    fn the_pulls_of_a_frozen_node_hide_no_message() {
        let nodes = start_nodes(3, Timers::Production);
        let (leader, frozen) = (nodes.leader(), (nodes.leader() + 1) % 3);
        let mut healthy = Socket::open(adf_address(&nodes, leader), FrameFormat::Json);
        healthy.request("createqueue", "c", "q", "");
        let address = adf_address(&nodes, frozen);
        let mut over_socket = Socket::open(address, FrameFormat::Json);
        over_socket.send_request("pull", "socket", "q", "");
        let mut over_http = TcpStream::connect(address).expect("the server is listening");
        let path = "/queue/pull.json?queue=q&requestid=http";
        write!(over_http, "GET {path} HTTP/1.1\r\nhost: {address}\r\n\r\n").expect("a request");
        wait_until("both pulls", || {
            let waiting = stats(nodes.address(leader)).expect("stats")["current-waiting"].clone();
            (waiting == "2").then_some(()).ok_or(waiting)
        });

        nodes.signal(frozen, Signal::STOP);
        let frozen_at = Instant::now();
        for body in ["a", "b"] {
            assert_eq!(healthy.request("rpush", "r", "q", body).result, "ok");
        }
        let mut bodies = ["1", "2"].map(|id| healthy.pull(id, "q").0);
        assert_latency_below(frozen_at.elapsed(), Duration::from_secs(15));
        bodies.sort();
        assert_eq!(bodies, ["a", "b"]);
    }
}

#[test]
fn an_http_pull_times_out_and_a_binary_body_survives_json_pulls() {
    // Node 1 has a short timeout, and receives only the pull that must time out.
    let mut nodes = prepare_nodes(2, Timers::Tolerant);
    nodes
        .launch(1)
        .flags
        .push("--set=adf_timeout_s=2".to_owned());
    nodes.start_all();
    let address = adf_address(&nodes, 0);
    let request_at = |address, method: &str, target: &str, form: FrameFormat, body: &[u8]| {
        let path = format!("/queue/{target}");
        let (status, response) = http(address, method, &path, "", body);
        assert_eq!(status, 200);
        form.reply(&response).expect("a reply")
    };
    let request = |method: &str, target: &str, form, body: &[u8]| {
        request_at(address, method, target, form, body)
    };
    let pushed = request(
        "POST",
        "rpush.bin?queue=q&requestid=1",
        FrameFormat::Binary,
        b"\xff\0",
    );
    assert_eq!(pushed.result, "ok", "a push creates the queue");
    let pull = |form: FrameFormat, id: &str| {
        let extension = if form == FrameFormat::Json {
            "json"
        } else {
            "bin"
        };
        let target = format!("pull.{extension}?queue=q&requestid={id}");
        request("GET", &target, form, b"")
    };
    let refused = pull(FrameFormat::Json, "a");
    assert!(
        refused.result.starts_with("the body is not valid UTF-8"),
        "{refused:?}"
    );
    let mut socket = Socket::open(address, FrameFormat::Json);
    let refused = socket.request("pull", "a", "q", "");
    assert!(
        refused.result.starts_with("the body is not valid UTF-8"),
        "{refused:?}"
    );

    let delivered = request_at(
        adf_address(&nodes, 1),
        "GET",
        "pull.bin?queue=q&requestid=b",
        FrameFormat::Binary,
        b"",
    );
    assert_eq!(
        (delivered.body.as_deref(), delivered.duplications),
        (Some(&b"\xff\0"[..]), Some(2))
    );

    let redelivered = wait_until("the message to be redelivered", || {
        let reply = pull(FrameFormat::Binary, "c");
        match reply.result.as_str() {
            "ok" => Ok(reply),
            _ => Err(reply.result),
        }
    });
    assert_eq!(
        (redelivered.message, redelivered.duplications),
        (delivered.message, Some(3))
    );
    let empty = pull(FrameFormat::Binary, "d");
    assert_eq!(empty.result, "the queue q is empty");
    let stale_delete = request(
        "POST",
        "delete.json?queue=q&requestid=b",
        FrameFormat::Json,
        b"",
    );
    assert_ne!(
        stale_delete.result, "ok",
        "another request has pulled the message"
    );
    let deleted = request(
        "GET",
        "delete.json?queue=q&requestid=c",
        FrameFormat::Json,
        b"",
    );
    assert_eq!(deleted.result, "ok");
}

#[test]
fn protocol_violations_and_cross_origin_requests_are_rejected() {
    let nodes = start_nodes(1, Timers::Tolerant);
    let address = adf_address(&nodes, 0);
    let mut socket = Socket::open(address, FrameFormat::Binary);
    let reply = socket.request("pull", "1", "no name", "");
    assert!(reply.result.starts_with("invalid queue name"), "{reply:?}");
    socket.send(vec![42, 0, 1, b'i', 0, 1, b'q']);
    assert_eq!(
        socket.receive().expect("a reply").result,
        "unknown action 42"
    );
    socket.send(vec![4, 0]);
    assert_eq!(socket.receive(), Err(Some(CloseCode::Protocol)));
    let mut socket = Socket::open(address, FrameFormat::Json);
    socket.send(b"hello".to_vec());
    assert_eq!(socket.receive(), Err(Some(CloseCode::Protocol)));

    let foreign = "origin: http://page.example\r\n";
    let (status, _) = http(
        address,
        "GET",
        "/queue/clear.json?queue=q&requestid=1",
        foreign,
        b"",
    );
    assert_eq!(status, 403);
    let url = format!("ws://{address}/queue/json");
    let mut request = url.into_client_request().expect("a request");
    let origin = HeaderValue::from_static("http://page.example");
    request.headers_mut().insert("origin", origin);
    let stream = TcpStream::connect(address).expect("the server is listening");
    assert!(tungstenite::client(request, stream).is_err());
    for (method, path, expected) in [
        ("GET", "/queue/rpush.json?queue=q&requestid=1", 405),
        ("GET", "/queue/pull.xml?queue=q&requestid=1", 404),
        ("GET", "/", 404),
    ] {
        assert_eq!(http(address, method, path, "", b"").0, expected, "{path}");
    }
}

#[test]
fn a_pull_that_is_repeated_while_it_waits_is_refused() {
    let nodes = start_nodes(1, Timers::Tolerant);
    let client = || Client::Http(&nodes, FrameFormat::Json, 0);
    client().expect_ok("createqueue", "1", "q", "");
    let address = adf_address(&nodes, 0);
    let pull = move || {
        http(
            address,
            "GET",
            "/queue/pull.json?queue=q&requestid=same",
            "",
            b"",
        )
        .1
    };
    wait_until("two pulls that overlap", || {
        let first = std::thread::spawn(pull);
        let both = String::from_utf8([pull(), first.join().unwrap()].concat()).unwrap();
        both.contains("still in progress").then_some(()).ok_or(both)
    });
    client().expect_ok("rpush", "2", "q", "hello");
    assert_eq!(
        body_and_duplications(client().request("pull", "same", "q", "")).0,
        "hello"
    );
}

#[test]
fn the_original_adf_client_works_and_head_and_cross_site_requests_change_nothing() {
    let nodes = start_nodes(1, Timers::Tolerant);
    let address = adf_address(&nodes, 0);
    let mut stream = TcpStream::connect(address).expect("the server is listening");
    let handshake = "GET /queue/bin HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    stream.write_all(handshake.as_bytes()).expect("written");
    let lines = std::io::BufRead::lines(std::io::BufReader::new(stream)).map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(
        head.iter()
            .any(|line| line.starts_with("Sec-WebSocket-Accept: ")),
        "{head:?}"
    );

    let request = |method, action: &str, header| {
        http(
            address,
            method,
            &format!("/queue/{action}?queue=q&requestid=1"),
            header,
            b"x",
        )
    };
    assert_eq!(request("POST", "rpush", "").0, 200);
    assert_eq!(request("HEAD", "clear.json", "").0, 405);
    assert_eq!(
        request("GET", "clear.json", "referer: http://other.example/\r\n").0,
        403
    );
    assert_eq!(
        request("GET", "clear.json", "user-agent: Mozilla/5.0\r\n").0,
        403
    );
    let count: serde_json::Value =
        serde_json::from_slice(&request("GET", "count", "").1).expect("JSON");
    assert_eq!(count["count"], 1, "{count}");
}
