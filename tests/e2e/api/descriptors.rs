//! A node with more clients than file descriptors.

use std::{
    fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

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
