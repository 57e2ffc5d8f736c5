//! Tests the admin port's access control: routes with different tokens, directly and through a
//! proxy.

use std::{
    fs,
    future::{Future, ready},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use tokio::sync::watch;
use trellis_http::{AdminActions, AdminPort, AdminState, BackupChunks, BackupRequest, Backups};
use trellis_node::cluster::AdminError;
use trellis_service::{AccessControl, AccessFile, GeneratedToken, TokenPolicy};
use trellis_testkit::{wait_until, wait_until_within};
use trellis_types::{AllowList, Network};

struct Stub;

impl AdminActions for Stub {
    fn drain(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(ready(()))
    }

    fn rebuild(&self) -> Pin<Box<dyn Future<Output = Result<String, String>> + Send>> {
        Box::pin(ready(Ok("moved aside".to_owned())))
    }
}

impl Backups for Stub {
    fn start(
        &self,
        _: BackupRequest,
    ) -> Pin<Box<dyn Future<Output = Result<BackupChunks, AdminError>> + Send>> {
        Box::pin(ready(Err(AdminError::retryable("the node is starting"))))
    }

    fn record_stored(&self) {}
}

/// Starts the admin port of a process without a node. A request that passes access control gets
/// 200, 404, 415 or 503.
fn start_admin_port(access: AccessControl) -> (tokio::runtime::Runtime, SocketAddr) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let port = AdminPort::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = port.address().expect("bound");
    let state = AdminState {
        name: "trellis-0".to_owned(),
        node: Arc::default(),
        quarantine: watch::channel(None).1,
        actions: Arc::new(Stub),
        backups: Arc::new(Stub),
        registry: Arc::default(),
        metrics: Arc::new(|| None),
        runtime: runtime.handle().clone(),
    };
    port.with_access(access).start(state).expect("a thread");
    (runtime, address)
}

/// Returns the whole response, or an empty string if the server closes the connection without one.
fn send_request(address: SocketAddr, route: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let request = format!(
        "{route} HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n"
    );
    let mut text = String::new();
    if stream.write_all(request.as_bytes()).is_ok() {
        // The server may reset a connection that it refuses.
        let _ = stream.read_to_string(&mut text);
    }
    text
}

fn status(response: &str) -> u16 {
    let field = response.split(' ').nth(1);
    field
        .and_then(|field| field.parse().ok())
        .expect("a status")
}

fn add_token(file: &Path, name: &str, permission: &str) -> String {
    let token = GeneratedToken::new(name, &[permission.to_owned()], None).expect("a token");
    let before = fs::read_to_string(file).unwrap_or_default();
    fs::write(file, before + &token.entry).expect("a file");
    format!("Authorization: Bearer {}\r\n", token.secret)
}

const PUBLIC_ROUTES: [&str; 8] = [
    "GET /livez",
    "GET /readyz",
    "GET /startupz",
    "GET /lb",
    "GET /metrics",
    "GET /v1/status",
    "GET /v1/queues",
    "GET /v1/members",
];

const ADMIN_ROUTES: [&str; 13] = [
    "POST /v1/members",
    "DELETE /v1/members/trellis-1",
    "POST /v1/groups",
    "PUT /v1/groups/1",
    "DELETE /v1/groups/1",
    "POST /v1/routing",
    "POST /v1/transfer-leader",
    "POST /v1/upgrade/finish",
    "POST /v1/drain",
    "POST /v1/snapshot",
    "POST /v1/trust",
    "POST /v1/unbind",
    "POST /v1/rebuild",
];

#[test]
fn each_route_requires_its_permission() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("access.toml");
    let (admin, backup) = (
        add_token(&file, "ann", "admin"),
        add_token(&file, "bob", "backup"),
    );
    let queues = add_token(&file, "eve", "admin:*");
    let invalid_token = "Authorization: Bearer trl_0_0\r\n".to_owned();
    let proxied = "X-Forwarded-For: 192.0.2.1\r\n".to_owned();
    let with_file = || Some(AccessFile::open(file.clone()).expect("a valid file"));
    let start =
        |policy, file| start_admin_port(AccessControl::new(AllowList::default(), policy, file));
    let (_one, nobody) = start(TokenPolicy::Nobody, None);
    let (_two, remote) = start(TokenPolicy::Remote, with_file());
    let (_three, all) = start(TokenPolicy::All, with_file());
    let listener = [127, 0, 0, 1].into();
    let (_four, default) = start(TokenPolicy::OtherMachines { listener }, with_file());

    // `expected` is the status with which a change is refused, or 0 if it is allowed.
    for (address, headers, expected) in [
        (nobody, String::new(), 0),
        (nobody, proxied.clone(), 0),
        (nobody, invalid_token.clone(), 0),
        (remote, String::new(), 0),
        (remote, proxied.clone(), 401),
        (remote, proxied.clone() + &invalid_token, 401),
        (remote, proxied.clone() + &backup, 403),
        (remote, proxied.clone() + &queues, 403),
        (remote, proxied.clone() + &admin, 0),
        (default, String::new(), 0),
        (default, proxied.clone(), 401),
        (default, proxied.clone() + &admin, 0),
        (all, String::new(), 401),
        (all, invalid_token, 401),
        (all, backup, 403),
        (all, queues, 403),
        (all, admin, 0),
    ] {
        for route in ADMIN_ROUTES {
            let response = send_request(address, route, &headers);
            let refusal = [401, 403]
                .into_iter()
                .find(|code| *code == status(&response));
            assert_eq!(
                refusal.unwrap_or(0),
                expected,
                "{route}\n{headers}\n{response}"
            );
            assert_eq!(
                expected == 401,
                response.contains("www-authenticate: Bearer"),
                "{response}"
            );
            assert_eq!(
                expected != 0,
                response.contains("the permission admin"),
                "{response}"
            );
        }
        for route in PUBLIC_ROUTES {
            let response = send_request(address, route, &headers);
            assert!(
                ![401, 403].contains(&status(&response)),
                "{route}\n{headers}\n{response}"
            );
        }
    }
    assert_eq!(
        status(&send_request(all, "POST /v1/what-is-missing", "")),
        404
    );
}

#[test]
fn removing_a_token_revokes_it_and_an_invalid_file_is_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("access.toml");
    let ann = add_token(&file, "ann", "admin");
    let access = AccessFile::open(file.clone()).expect("a valid file");
    let (_runtime, address) = start_admin_port(AccessControl::new(
        AllowList::default(),
        TokenPolicy::All,
        Some(access),
    ));
    let is_allowed = |token: &str| status(&send_request(address, "POST /v1/rebuild", token)) == 200;
    assert!(is_allowed(&ann));

    let log = dir.path().join("log");
    tracing_subscriber::fmt()
        .with_writer(fs::File::create(&log).expect("a log file"))
        .init();

    // A half-written file is ignored, and the next valid one takes effect.
    fs::write(&file, "[[token]]\nid = ").expect("a file");
    // The failure is logged about 15 s later, after the next poll and a grace period.
    wait_until_within(Duration::from_secs(60), "the reload to fail", || {
        let logged = fs::read_to_string(&log).expect("a log file");
        logged
            .contains("the changed files are invalid")
            .then_some(())
            .ok_or(logged)
    });
    assert!(is_allowed(&ann), "the last valid file stays in effect");
    fs::write(&file, "").expect("a file");
    let bob = add_token(&file, "bob", "admin");
    wait_until("the new file to take effect", || {
        match (is_allowed(&ann), is_allowed(&bob)) {
            (false, true) => Ok(()),
            (ann, bob) => Err(format!("ann is allowed: {ann}, bob is allowed: {bob}")),
        }
    });
}

#[test]
fn a_client_outside_the_allowed_networks_gets_no_response() {
    let start = |network: &str| {
        let networks = [network.parse::<Network>().expect("a network")];
        start_admin_port(AccessControl::new(
            networks.into_iter().collect(),
            TokenPolicy::Nobody,
            None,
        ))
    };
    let (_one, inside) = start("127.0.0.0/8");
    assert_eq!(status(&send_request(inside, "GET /livez", "")), 200);
    let (_two, outside) = start("192.0.2.0/24");
    assert_eq!(send_request(outside, "GET /livez", ""), "");
}
