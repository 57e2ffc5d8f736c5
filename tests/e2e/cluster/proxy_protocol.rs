//! The PROXY protocol with a real HAProxy, and other protocols on the client port.

use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    process::Command,
    time::Duration,
};

use trellis_testkit::{
    certificates::{CertificateAuthority, CertificateKind},
    process::{KillOnDrop, Nodes, free_base_port, free_port, temporary_dir, trellis_binary},
    wait_until,
};

const PUT: &str = "put 0 0 60 1\r\nx\r\nquit\r\n";

/// Sends `request` and returns everything that arrives until the connection closes.
fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = wait_until("the listener", || TcpStream::connect(address));
    let timeout = Some(Duration::from_secs(30));
    stream.set_read_timeout(timeout).expect("a socket");
    let mut response = String::new();
    let result = stream
        .write_all(request.as_bytes())
        .and_then(|()| stream.read_to_string(&mut response));
    let error = result.err().map(|error| error.kind());
    assert_ne!(
        error,
        Some(ErrorKind::WouldBlock),
        "the connection stays open"
    );
    response
}

/// Repeats the request until the refusal is logged, because that log is rate-limited.
fn assert_refused(nodes: &Nodes, address: SocketAddr, request: &str, message: &str) {
    let before = nodes.log(0).len();
    wait_until(message, || {
        let response = exchange(address, request);
        assert!(!response.contains("INSERTED"), "{message}: {response}");
        let log = nodes.log(0).split_off(before);
        log.contains(message).then_some(()).ok_or(log)
    });
}

#[test]
fn the_allow_list_and_the_log_use_the_address_that_haproxy_sends() {
    let directory = temporary_dir().expect("a directory");
    let authority = CertificateAuthority::new("test").expect("a CA");
    let written =
        authority.write_tls_dir(directory.path(), &["127.0.0.1"], CertificateKind::Server);
    written.expect("certificates");
    let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    let (plain, tls) = (nodes.address(0), local(free_port().expect("a port")));
    nodes.launch(0).flags = vec![
        format!("--listen=tls:{tls}"),
        format!("--set=tls_dir={}", directory.path().display()),
        "--set=proxy_protocol_from=127.0.0.2".to_owned(),
        "--set=listen_allow=127.0.0.1,192.0.2.1".to_owned(),
    ];
    nodes.start_all();

    let secure = format!("{tls} ssl ca-file {}/ca.crt", directory.path().display());
    let (trusted, denied) = ("source 127.0.0.2", Some("192.0.2.9 is not in listen_allow"));
    let missing = Some("127.0.0.2 is in proxy_protocol_from, but it sent no valid PROXY header");
    let cases = [
        ("192.0.2.1", format!("{plain} {trusted} send-proxy"), None),
        (
            "192.0.2.1",
            format!("{plain} {trusted} send-proxy-v2"),
            None,
        ),
        (
            "192.0.2.1",
            format!("{secure} {trusted} send-proxy-v2"),
            None,
        ),
        (
            "192.0.2.9",
            format!("{plain} {trusted} send-proxy-v2"),
            denied,
        ),
        (
            "192.0.2.9",
            format!("{secure} {trusted} send-proxy"),
            denied,
        ),
        ("192.0.2.1", format!("{plain} {trusted}"), missing),
        (
            "192.0.2.1",
            format!("{plain} send-proxy-v2"),
            Some("127.0.0.1 sent an unexpected PROXY header"),
        ),
        (
            "192.0.2.1",
            format!("{secure} send-proxy-v2"),
            Some("127.0.0.1: unexpected PROXY header"),
        ),
    ];
    let base = free_base_port().expect("ports");
    let mut config = "global\n nbthread 1\n maxconn 50\n\
        defaults\n mode tcp\n retries 0\n timeout connect 30s\n timeout client 1m\n timeout server 1m\n"
        .to_owned();
    for (port, (client, server, _)) in (base..).zip(&cases) {
        config += &format!(
            "listen case{port}\n bind 127.0.0.1:{port}\n tcp-request connection set-src ipv4({client})\n server node {server}\n"
        );
    }
    let file = directory.path().join("haproxy.cfg");
    fs::write(&file, config).expect("a file");
    let haproxy = Command::new("haproxy")
        .args(["-db", "-f"])
        .arg(&file)
        .spawn();
    let _haproxy = KillOnDrop(haproxy.expect("HAProxy is installed"));

    for (port, (_, server, refusal)) in (base..).zip(&cases) {
        match refusal {
            Some(message) => assert_refused(&nodes, local(port), PUT, message),
            None => assert!(
                exchange(local(port), PUT).starts_with("INSERTED"),
                "{server}"
            ),
        }
    }
    assert!(
        exchange(plain, PUT).starts_with("INSERTED"),
        "a direct client"
    );
    assert_eq!(nodes.status(0)["jobs"], 4);
}

#[test]
fn http_requests_and_proxy_headers_run_no_commands_by_default() {
    let nodes = Nodes::start(1);
    for (start, message) in [
        (
            "POST / HTTP/1.1\r\nHost: localhost\r\n\r\n",
            "127.0.0.1 sent an HTTP request",
        ),
        (
            "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n",
            "127.0.0.1 sent an unexpected PROXY header",
        ),
    ] {
        assert_refused(&nodes, nodes.address(0), &format!("{start}{PUT}"), message);
    }
    assert_eq!(exchange(nodes.address(0), PUT), "INSERTED 1\r\n");
}
