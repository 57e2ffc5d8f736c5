//! The CLI's failover through a list of addresses, and its behavior with proxies and later
//! releases.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    sync::{Arc, Mutex},
    thread,
};

use rustix::net;
use serde_json::json;

use super::Shell;

/// An HTTP server that chooses each response from the request line, and records those lines.
pub(super) struct Mock {
    pub(super) address: SocketAddr,
    pub(super) requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    pub(super) fn start(mut respond: impl FnMut(&str) -> (u16, String) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (address, requests) = (
            listener.local_addr().expect("an address"),
            Arc::new(Mutex::new(Vec::new())),
        );
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut reader = BufReader::new(&stream);
                let head = reader.by_ref().lines().map_while(Result::ok);
                let head: Vec<_> = head.take_while(|line| !line.is_empty()).collect();
                let length = head
                    .iter()
                    .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let (Some(line), Ok(())) = (
                    head.first(),
                    reader.read_exact(&mut vec![0; length.unwrap_or(0)]),
                ) else {
                    continue;
                };
                let (status, body) = respond(line);
                log.lock().expect("no panic").push(line.clone());
                let length = body.len();
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
                );
            }
        });
        Self { address, requests }
    }
}

/// Returns a socket that is bound but not listening, and its address. Connections are refused for
/// as long as the socket exists.
pub(super) fn closed_port() -> (OwnedFd, SocketAddr) {
    let socket =
        net::socket(net::AddressFamily::INET, net::SocketType::STREAM, None).expect("a socket");
    net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
    let address = net::getsockname(&socket).expect("an address");
    (socket, address.try_into().expect("an IP address"))
}

#[test]
fn commands_skip_nodes_that_are_down() {
    let shell = Shell::new();
    let proxy = Mock::start(|_| (502, "no backend".to_owned()));
    let (_socket, closed) = closed_port();
    let down = format!("{closed},{}", proxy.address);
    let (api, admin) = (shell.cluster.api_address(0), shell.cluster.admin_address(0));
    for line in [
        "queues create q",
        "queues send q 1",
        "queues stats q",
        "schedules list",
    ] {
        shell.ok(&format!("{line} --api {down},{api}"));
    }
    assert_eq!(shell.get("q")["ready"], 1);
    for line in [
        "status",
        "member list",
        "upgrade check --wait 30",
        "backup save backup",
    ] {
        shell.ok(&format!("{line} --addr {down},{admin}"));
    }
    shell
        .run(&format!("queues list --api {down}"), "")
        .expect_exit(1, "502");
    shell
        .run(&format!("tubes list --api {closed}"), "")
        .expect_exit(69, "API port (--api)");
    shell
        .run(&format!("drain --addr {down},{admin}"), "")
        .expect_exit(64, "one specific node");
}

#[test]
fn a_write_that_may_have_been_applied_is_repeated_only_with_a_key() {
    let shell = Shell::new();
    shell.ok("queues create q");
    let proxy = Mock::start(|line| {
        (
            if line.starts_with("GET") { 404 } else { 504 },
            String::new(),
        )
    });
    let send = format!(
        "queues send q 1 --api {},{}",
        proxy.address,
        shell.cluster.api_address(0)
    );
    shell.run(&send, "").expect_exit(1, "504");
    assert_eq!(shell.get("q")["ready"], 0);
    shell.ok(&format!("{send} --idempotency-key k"));
    assert_eq!(shell.get("q")["ready"], 1);
}

#[test]
fn json_lists_keep_the_fields_of_later_releases() {
    let shell = Shell::new();
    let item = json!({ "managed": true, "added_later": 7 });
    let page = json!({ "queues": [item], "schedules": [item] }).to_string();
    let node = Mock::start(move |_| (200, page.clone()));
    for kind in ["queues", "schedules"] {
        let list = shell.ok(&format!("{kind} list --json --api {}", node.address));
        assert_eq!(list.json(), json!({ kind: [item] }));
    }
}
