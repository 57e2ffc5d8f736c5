//! Tests of nodes that leave a cluster gracefully, through `trellis drain` or `trellis scale`.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::process::{Cluster, KillOnDrop, free_base_port, temporary_dir};

use crate::process::TRELLIS;

const TIMEOUT: Duration = Duration::from_secs(60);

fn run_admin(admin: SocketAddr, command: &[&str]) -> Output {
    let mut process = Command::new(TRELLIS);
    process.args(command).args(["--addr", &admin.to_string()]);
    process.output().expect("the binary runs")
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn client(address: SocketAddr, text: &str) -> TcpStream {
    let mut client = TcpStream::connect(address).expect("a connection");
    client.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    client
        .write_all(text.as_bytes())
        .expect("the write succeeds");
    client
}

fn expect_reply(client: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    client.read_exact(&mut received).expect("a reply");
    assert_eq!(String::from_utf8_lossy(&received), text);
}

fn expect_eof(client: &mut TcpStream) {
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).expect("a clean close");
    assert_eq!(String::from_utf8_lossy(&rest), "", "no further reply");
}

fn wait_until(condition: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met() {
        assert!(
            Instant::now() < deadline,
            "timed out after {TIMEOUT:?} waiting until {condition}"
        );
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_drain_lets_a_worker_finish_its_job_even_after_the_command_has_timed_out() {
    let cluster = Cluster::start(Path::new(TRELLIS), 3).expect("a cluster");
    let (node, admin) = (cluster.address(1), cluster.admin_address(1));
    let mut worker = client(node, "put 0 0 600 1\r\na\r\nreserve\r\n");
    expect_reply(&mut worker, "INSERTED 1\r\nRESERVED 1 1\r\na\r\n");
    let mut waiter = client(node, "watch other\r\nignore default\r\nreserve\r\n");
    expect_reply(&mut waiter, "WATCHING 2\r\nWATCHING 1\r\n");

    let timed_out = run_admin(admin, &["drain", "--wait", "1"]);
    let error = String::from_utf8_lossy(&timed_out.stderr);
    assert_eq!(timed_out.status.code(), Some(1), "{timed_out:?}");
    assert!(error.contains("still draining"), "{error}");

    let draining = Command::new(TRELLIS)
        .args(["drain", "--addr", &admin.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    expect_eof(&mut waiter);
    let ready = run_admin(admin, &["health"]);
    assert_eq!(ready.status.code(), Some(1), "{}", stdout(&ready));
    worker
        .write_all(b"touch 1\r\ndelete 1\r\n")
        .expect("the write succeeds");
    expect_reply(&mut worker, "TOUCHED\r\nDELETED\r\n");
    worker
        .write_all(b"reserve\r\n")
        .expect("the write succeeds");
    expect_eof(&mut worker);

    let drained = draining.wait_with_output().expect("the process exits");
    assert!(drained.status.success(), "{drained:?}");
    assert!(stdout(&drained).ends_with("drained\n"), "{drained:?}");
}

/// This mimics a Kubernetes StatefulSet: nodes are numbered, and a removed node gets its old data
/// directory when it returns.
#[test]
fn a_cluster_scales_up_down_and_up_again_with_the_same_dirs() {
    let cluster = Cluster::start(Path::new(TRELLIS), 1).expect("a cluster of one");
    let admin = cluster.admin_address(0);
    let (dir, port) = (
        temporary_dir().expect("a directory"),
        free_base_port().expect("a port"),
    );
    let start_node = |number: u16| {
        let port = port + 10 * number;
        let child = Command::new(TRELLIS)
            .args([
                "serve",
                "--name",
                &format!("trellis-{number}"),
                "-p",
                &port.to_string(),
                "-b",
            ])
            .arg(dir.path().join(number.to_string()))
            .args(["--peer-listen", &format!("127.0.0.1:{}", port + 1)])
            .args(["--admin-listen", &format!("127.0.0.1:{}", port + 2)])
            .args([
                "--join",
                &format!("127.0.0.1:{}", cluster.address(0).port() + 1),
            ])
            .args(["--set", "rejoin=true"])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        KillOnDrop(child.expect("the binary runs"))
    };
    let scale = |to: &str| {
        let scaled = run_admin(admin, &["scale", "--to", to]);
        assert!(scaled.status.success(), "{scaled:?}");
        stdout(&scaled)
    };

    let mut nodes = [start_node(1), start_node(2)];
    assert!(scale("3").ends_with("3 voters, all reachable\n"));
    let output = scale("1");
    assert!(
        output.starts_with("removed trellis-2\nremoved trellis-1\n"),
        "{output}"
    );

    // The removed nodes learn of their removal, and idle until they are stopped.
    for (number, node) in (1..).zip(&mut nodes) {
        let admin = ([127, 0, 0, 1], port + 10 * number + 2).into();
        let is_stopped = || stdout(&run_admin(admin, &["status"])).contains("stage: stopped");
        wait_until("it learns that it was removed", is_stopped);
        assert!(
            node.0.try_wait().expect("ours").is_none(),
            "the node keeps running"
        );
    }
    let removed = ([127, 0, 0, 1], port + 12).into();
    let drained = stdout(&run_admin(removed, &["drain", "--wait", "60"]));
    assert!(drained.ends_with("drained\n"), "{drained}");
    assert!(
        !drained.contains("majority"),
        "a removed node waits for no majority: {drained}"
    );
    drop(nodes);
    let mut restarted = [start_node(1), start_node(2)];
    for (number, node) in (1..).zip(&mut restarted) {
        let has_exited = || node.0.try_wait().expect("the child's status").is_some();
        wait_until("it learns that it was removed", has_exited);
        let status = node.0.wait().expect("the child's status");
        assert_eq!(status.code(), Some(75), "a supervisor starts it again");
        *node = start_node(number);
    }
    assert!(scale("3").ends_with("3 voters, all reachable\n"));
}
