//! A node with more clients than file descriptors.

use std::{
    fs,
    io::Read as _,
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use trellis_testkit::{
    admin::http_request,
    process::{Nodes, trellis_binary},
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn connect(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    (0..count)
        .map(|_| TcpStream::connect(address).expect("the node is listening"))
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

    let _beanstalk = connect(nodes.address(0), 120);
    let _admin = connect(nodes.admin_address(0), 40);
    let mut http = connect(api, 160);
    // The node evicts these connections for the later ones. The test keeps its ends open.
    for evicted in &mut http[..60] {
        evicted.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        assert_eq!(evicted.read(&mut [0]).expect("a close"), 0);
        let open = fs::read_dir(format!("/proc/{pid}/fd"))
            .expect("procfs")
            .count();
        // Clients may have half of the descriptors, and an idle node needs less than a quarter.
        assert!(open <= 192, "{open} descriptors are open");
    }
    let response = http_request(nodes.admin_address(0), "POST", "/v1/snapshot", "", TIMEOUT);
    assert_eq!(response.expect("a response").status, 200);
}
