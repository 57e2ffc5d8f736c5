//! Who may do what on the admin port: each route with each token, from this machine and through a proxy.

use std::{
    fs,
    future::{Future, ready},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::watch;
use trellis_http::{Actions, AdminPort, BackupChunks, Backups, View};
use trellis_node::membership::Refused;
use trellis_service::{AccessControl, AccessFile, GeneratedToken, TokenPolicy};
use trellis_types::{AllowList, Network};

struct Nothing;

impl Actions for Nothing {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(ready(()))
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        Box::pin(ready(Ok("moved aside".to_owned())))
    }
}

impl Backups for Nothing {
    fn begin(
        &self,
        _: bool,
    ) -> Pin<Box<dyn Future<Output = Result<BackupChunks, Refused>> + Send>> {
        let why = "the node is starting".to_owned();
        Box::pin(ready(Err(Refused { why, again: true })))
    }

    fn kept(&self) {}
}

/// The admin port of a process that has no node: what is let through is answered with 200, 404, 415 or 503.
fn port(access: AccessControl) -> (tokio::runtime::Runtime, SocketAddr) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let port = AdminPort::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = port.address().expect("bound");
    let view = View {
        name: "trellis-0".to_owned(),
        members: Arc::default(),
        quarantined: watch::channel(None).1,
        actions: Arc::new(Nothing),
        backups: Arc::new(Nothing),
        registry: Arc::default(),
        metrics: Arc::new(|| None),
        runtime: runtime.handle().clone(),
    };
    port.guarded(access).start(view).expect("a thread");
    (runtime, address)
}

/// The whole answer; empty if the connection is closed without one.
fn ask(address: SocketAddr, route: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let request = format!(
        "{route} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n"
    );
    let mut text = String::new();
    if stream.write_all(request.as_bytes()).is_ok() {
        // A connection that is refused may be reset.
        let _ = stream.read_to_string(&mut text);
    }
    text
}

fn status(answer: &str) -> u16 {
    let word = answer.split(' ').nth(1);
    word.and_then(|word| word.parse().ok()).expect("a status")
}

fn add(file: &Path, name: &str, right: &str) -> String {
    let token = GeneratedToken::new(name, &[right.to_owned()], None).expect("a token");
    let before = fs::read_to_string(file).unwrap_or_default();
    fs::write(file, before + &token.entry).expect("a file");
    format!("Authorization: Bearer {}\r\n", token.secret)
}

const OPEN: [&str; 8] = [
    "GET /livez",
    "GET /readyz",
    "GET /startupz",
    "GET /lb",
    "GET /metrics",
    "GET /v1/status",
    "GET /v1/queues",
    "GET /v1/members",
];

const CHANGING: [&str; 8] = [
    "POST /v1/members",
    "DELETE /v1/members/trellis-1",
    "POST /v1/transfer-leader",
    "POST /v1/upgrade/finish",
    "POST /v1/drain",
    "POST /v1/snapshot",
    "POST /v1/unbind",
    "POST /v1/rebuild",
];

#[test]
fn each_route_wants_its_right() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("access.toml");
    let (admin, backup) = (add(&file, "ann", "admin"), add(&file, "bob", "backup"));
    let queues = add(&file, "eve", "admin:*");
    let wrong = "Authorization: Bearer trl_0_0\r\n".to_owned();
    let proxied = "X-Forwarded-For: 192.0.2.1\r\n".to_owned();
    let with_file = || Some(AccessFile::open(file.clone()).expect("a sound file"));
    let control = |asks, file| port(AccessControl::new(AllowList::default(), asks, file));
    let (_one, nobody) = control(TokenPolicy::Nobody, None);
    let (_two, remote) = control(TokenPolicy::Remote, with_file());
    let (_three, all) = control(TokenPolicy::All, with_file());

    // What a change is answered with; 0 is that it is let through.
    for (address, headers, expected) in [
        (nobody, String::new(), 0),
        (nobody, proxied.clone(), 0),
        (nobody, wrong.clone(), 0),
        (remote, String::new(), 0),
        (remote, proxied.clone(), 401),
        (remote, proxied.clone() + &wrong, 401),
        (remote, proxied.clone() + &backup, 403),
        (remote, proxied.clone() + &queues, 403),
        (remote, proxied.clone() + &admin, 0),
        (all, String::new(), 401),
        (all, wrong, 401),
        (all, backup, 403),
        (all, queues, 403),
        (all, admin, 0),
    ] {
        for route in CHANGING {
            let answer = ask(address, route, &headers);
            let refusal = [401, 403].into_iter().find(|code| *code == status(&answer));
            assert_eq!(
                refusal.unwrap_or(0),
                expected,
                "{route}\n{headers}\n{answer}"
            );
            assert_eq!(
                expected == 401,
                answer.contains("www-authenticate: Bearer"),
                "{answer}"
            );
            assert_eq!(
                expected != 0,
                answer.contains("the permission admin"),
                "{answer}"
            );
        }
        for route in OPEN {
            let answer = ask(address, route, &headers);
            assert!(
                ![401, 403].contains(&status(&answer)),
                "{route}\n{headers}\n{answer}"
            );
        }
    }
    assert_eq!(status(&ask(all, "POST /v1/what-is-missing", "")), 404);
}

#[test]
fn a_right_ends_with_its_entry_and_a_broken_file_changes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("access.toml");
    let ann = add(&file, "ann", "admin");
    let access = AccessFile::open(file.clone()).expect("a sound file");
    let (_runtime, address) = port(AccessControl::new(
        AllowList::default(),
        TokenPolicy::All,
        Some(access),
    ));
    let may = |token: &str| status(&ask(address, "POST /v1/rebuild", token)) == 200;
    assert!(may(&ann));

    // Half a file, as somebody writes it; the next good one counts.
    fs::write(&file, "[[token]]\nid = ").expect("a file");
    std::thread::sleep(Duration::from_secs(6));
    assert!(may(&ann), "the last good one stays");
    fs::write(&file, "").expect("a file");
    let bob = add(&file, "bob", "admin");
    let until = Instant::now() + Duration::from_secs(30);
    while may(&ann) || !may(&bob) {
        assert!(Instant::now() < until, "the new file is not read");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn who_is_in_no_allowed_network_hears_nothing() {
    let port = |network: &str| {
        let networks = [network.parse::<Network>().expect("a network")];
        port(AccessControl::new(
            networks.into_iter().collect(),
            TokenPolicy::Nobody,
            None,
        ))
    };
    let (_one, inside) = port("127.0.0.0/8");
    assert_eq!(status(&ask(inside, "GET /livez", "")), 200);
    let (_two, outside) = port("192.0.2.0/24");
    assert_eq!(ask(outside, "GET /livez", ""), "");
}
