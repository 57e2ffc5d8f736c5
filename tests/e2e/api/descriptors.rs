//! A node with more clients or webhooks than file descriptors.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use serde_json::{Value, json};
use trellis_testkit::{
    admin::http_request,
    process::{Nodes, trellis_binary},
    wait_until,
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn connect(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    (0..count)
        .map(|_| TcpStream::connect(address).expect("the node is listening"))
        .inspect(|stream| stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout"))
        .collect()
}

#[test]
fn silent_clients_leave_descriptors_for_storage_and_the_admin_port() {
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    let mut api = nodes.address(0);
    api.set_port(api.port() + 3);
    let launch = nodes.launch(0);
    launch.wrapper = ["sh", "-c", r#"ulimit -n 256 && exec "$@""#, "sh"]
        .map(String::from)
        .into();
    launch.variables = vec![
        ("TRELLIS_API_LISTEN".into(), api.to_string()),
        // A client that has not sent its PROXY header has a socket, but no session.
        ("TRELLIS_PROXY_PROTOCOL_FROM".into(), "127.0.0.1".into()),
    ];
    nodes.start_all();
    let pid = nodes.nodes[0].pid().expect("a process").as_raw_nonzero();
    let assert_open_at_most = |max: usize| {
        let open = fs::read_dir(format!("/proc/{pid}/fd"))
            .expect("procfs")
            .count();
        assert!(open <= max, "{open} descriptors are open");
    };

    let mut http = connect(api, 96);
    // The node evicts these connections for the later ones. The test keeps its ends open.
    for evicted in &mut http[..32] {
        assert_eq!(evicted.read(&mut [0]).expect("a close"), 0);
        // The port may have 52 sockets, and an idle node needs fewer than 60 descriptors.
        assert_open_at_most(52 + 60);
    }

    // beanstalkd clients get half of the descriptors, even while the HTTP port is full.
    let mut served = Vec::new();
    for _ in 0..128 {
        let mut client = connect(nodes.address(0), 1).remove(0);
        client
            .write_all(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 2\r\nlist-tube-used\r\n")
            .expect("a write");
        let mut reply = [0; 5];
        client.read_exact(&mut reply).expect("a reply");
        assert_eq!(&reply, b"USING");
        served.push(client);
    }

    let mut silent = connect(nodes.address(0), 60);
    assert_eq!(silent[59].read(&mut [0]).expect("a close"), 0);
    assert_open_at_most(244);
    let response = http_request(nodes.admin_address(0), "POST", "/v1/snapshot", "", TIMEOUT);
    assert_eq!(response.expect("a response").status, 200);
}

#[test]
fn a_proxys_spare_connection_is_closed_when_descriptors_run_short() {
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    let launch = nodes.launch(0);
    launch.wrapper = ["sh", "-c", r#"ulimit -n 256 && exec "$@""#, "sh"]
        .map(String::from)
        .into();
    launch.variables = vec![("TRELLIS_PROXY_PROTOCOL_FROM".into(), "127.0.0.1".into())];
    nodes.start_all();
    let mut spare = wait_until("a welcome", || {
        let mut proxy = connect(nodes.address(0), 1).remove(0);
        proxy
            .write_all(b"PROXY UNKNOWN\r\ntrellis-hello 1\r\ntrellis-keep\r\nquit\r\n")
            .expect("a write");
        let mut lines = BufReader::new(proxy).lines();
        let is_spare = lines.any(|line| line.expect("a line") == "SPARE");
        is_spare.then_some(lines).ok_or(())
    });
    let _silent = connect(nodes.address(0), 170);
    assert!(spare.next().is_none());
}

#[test]
fn a_silent_webhook_receiver_leaves_descriptors_for_storage_and_clients() {
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    let mut api = nodes.address(0);
    api.set_port(api.port() + 3);
    let launch = nodes.launch(0);
    launch.wrapper = ["sh", "-c", r#"ulimit -n 128 && exec "$@""#, "sh"]
        .map(String::from)
        .into();
    launch.variables = vec![
        ("TRELLIS_API_LISTEN".into(), api.to_string()),
        ("TRELLIS_PUSH_ALLOW".into(), "127.0.0.1/32".into()),
    ];
    nodes.start_all();
    let call = |method: &str, path: &str, body: &str| {
        let path = format!("/v1/queues/hooks{path}");
        let response = http_request(api, method, &path, body, TIMEOUT).expect("a response");
        assert_eq!(response.status, 200, "{}", response.body);
        response.body
    };

    let receiver = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", receiver.local_addr().expect("an address"));
    let messages = vec![json!({ "body": "x" }); 100];
    let consumer = json!({ "kind": "url", "url": url, "concurrency": 100, "outage_grace_s": 0 });
    // A single counted failure would drop a message.
    call(
        "PUT",
        "",
        r#"{"processing_timeout_s": 600, "max_retries": 0}"#,
    );
    call(
        "POST",
        "/messages",
        &json!({ "messages": messages }).to_string(),
    );
    call("PUT", "/consumer", &consumer.to_string());
    wait_until("a refused webhook", || {
        let queue = call("GET", "", "");
        let counts: Value = serde_json::from_str(&queue).expect("JSON");
        let is_postponed = counts["delayed"].as_u64().expect("a count") > 0;
        (is_postponed && queue.contains("too few file descriptors"))
            .then_some(())
            .ok_or(queue)
    });
    let response = http_request(nodes.admin_address(0), "POST", "/v1/snapshot", "", TIMEOUT);
    assert_eq!(response.expect("a response").status, 200);
}
