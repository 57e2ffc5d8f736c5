//! The proxy's flags, TLS, health check, limits and shutdown.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::net::UnixStream,
};

use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use trellis_testkit::{
    admin::get,
    assert_released_metrics,
    certificates::{CertificateAuthority, CertificateKind},
    process::{Nodes, Server, ServerCommand, clean_command, free_port, temporary_dir},
    wait_until,
};
use trellis_wire::beanstalk::Reply;

use super::*;

/// Runs `trellis` with these arguments, and returns its exit code and output.
fn trellis(arguments: &str) -> (Option<i32>, String) {
    let mut command = clean_command(&trellis_binary().expect("a binary"));
    let output = command
        .args(arguments.split(' '))
        .output()
        .expect("it runs");
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

fn health(proxy: &ProxyProcess) -> (Option<i32>, String) {
    trellis(&format!("health --addr {}", proxy.admin_address))
}

#[test]
fn invalid_flags_are_named() {
    for (flags, code, message) in [
        (
            "--to 127.0.0.1:1 --listen 11400",
            64,
            "expected ADDR, ADDR:PORT",
        ),
        ("--to localhost", 64, "the proxy's own address"),
        ("--to 127.0.0.1:x", 64, "the port must be a number"),
        (
            "--to 127.0.0.1:1 --listen tls:127.0.0.1:2",
            64,
            "expected ADDR, ADDR:PORT or unix:PATH",
        ),
        ("--to 127.0.0.1:1 --ca ca.crt", 64, "tls:HOST:PORT"),
        ("--to tls:127.0.0.1:1 --ca missing.crt", 78, "missing.crt"),
    ] {
        let (exit, output) = trellis(&format!("proxy {flags}"));
        assert!(
            exit == Some(code) && output.contains(message),
            "{flags}: {exit:?} {output}"
        );
    }
}

#[test]
fn the_health_check_follows_the_nodes() {
    let mut nodes = Nodes::start(1);
    let proxy = start_proxy([format!("localhost:{}", nodes.address(0).port())], &[]);
    wait_until("a ready proxy", || get(proxy.admin_address, "/readyz"));
    nodes.kill(0);
    let (exit, output) = health(&proxy);
    assert!(
        exit == Some(1) && output.contains("Connection refused"),
        "{output}"
    );
}

#[test]
fn a_plain_client_on_a_unix_socket_reaches_a_node_that_requires_tls() {
    let (authority, directory) = (
        CertificateAuthority::new("ours").expect("a CA"),
        temporary_dir().expect("a directory"),
    );
    let path = |name: &str| directory.path().join(name).display().to_string();
    for (name, kind) in [
        ("node", CertificateKind::Server),
        ("client", CertificateKind::Client),
    ] {
        std::fs::create_dir(path(name)).expect("a directory");
        authority
            .write_tls_dir(path(name).as_ref(), &["queue.test"], kind)
            .expect("certificates");
    }
    let target = format!("tls:127.0.0.1:{}", free_port().expect("a port"));
    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("a binary"));
    let flags = [
        "--listen",
        &target,
        "--set",
        &format!("tls_dir={}", path("node")),
        "--set",
        "tls_clients=certificate",
    ];
    nodes.launch(0).flags.extend(flags.map(Into::into));
    nodes.start_all();

    let (ca, client_dir, socket) = (path("node/ca.crt"), path("client"), path("socket"));
    let wrong_name = start_proxy([&target], &["--ca", &ca, "--tls-dir", &client_dir]);
    wait_until("the reason", || {
        Some(health(&wrong_name).1)
            .filter(|output| output.contains("certificate is not valid"))
            .ok_or(())
    });
    let listen = format!("unix:{socket}");
    let _proxy = start_proxy(
        [&target],
        &[
            "--ca",
            &ca,
            "--tls-dir",
            &client_dir,
            "--tls-name",
            "queue.test",
            "--listen",
            &listen,
        ],
    );
    let (mut client, body) = (
        UnixStream::connect(socket).expect("a connection"),
        "x".repeat(60_000),
    );
    write!(client, "put 0 0 9 60000\r\n{body}\r\npeek 1\r\nquit\r\n").expect("sent");
    let mut replies = String::new();
    client.read_to_string(&mut replies).expect("the replies");
    assert!(replies == format!("INSERTED 1\r\nFOUND 1 60000\r\n{body}\r\n"));
}

#[test]
fn a_server_that_cannot_resume_is_not_used() {
    let server = Server::start(ServerCommand {
        program: "beanstalkd".into(),
        leading_args: Vec::new(),
        flags: Vec::new(),
        always_persistent: false,
        port_args: |_| Vec::new(),
    })
    .expect("beanstalkd");
    let proxy = start_proxy([server.address()], &["--resume-timeout", "1"]);
    let mut client = Client::connect(proxy.address).expect("a connection");
    assert!(client.put("job", 0).is_err());
    wait_until("the reason in the log", || {
        let log = proxy.log();
        log.contains("it cannot resume sessions")
            .then_some(())
            .ok_or(log)
    });
}

#[test]
fn a_thousand_connections_need_30_mib_of_heap_and_the_limit_holds() {
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: hard_limit,
            maximum: hard_limit,
        },
    )
    .expect("more descriptors");
    let nodes = Nodes::start(1);
    let proxy = start_proxy([nodes.address(0)], &["--max-connections", "1000"]);
    let mut workers: Vec<_> = (0..1_000).map(|_| client(proxy.address, "mail")).collect();
    let request = put(&"x".repeat(1_000));
    workers
        .iter_mut()
        .for_each(|worker| worker.send(&request).expect("sent"));
    for worker in &mut workers {
        assert!(matches!(worker.receive(), Ok(Reply::Inserted(_))));
    }
    let memory = proxy.memory().expect("the memory");
    assert!(memory < 30 << 20, "{memory} bytes");

    let mut excess = TcpStream::connect(proxy.address).expect("a connection");
    assert_eq!(excess.read(&mut [0]).expect("a close"), 0);
    assert_eq!(proxy.metric("refused_connections_total"), 1);
}

#[test]
fn sigterm_waits_for_a_running_job() {
    let nodes = Nodes::start(1);
    let mut proxy = start_proxy([nodes.address(0)], &[]);
    let (mut worker, job) = busy_worker(proxy.address, "mail");
    let signal =
        |signal| kill_process(Pid::from_child(&proxy.process.0), signal).expect("a signal");
    // The proxy would exit at once after two signals to stop.
    signal(Signal::HUP);
    let mut idle = client(proxy.address, "mail");
    signal(Signal::TERM);
    wait_until("the stop", || {
        proxy.log().contains("stopping").then_some(()).ok_or(())
    });
    client(proxy.address, "mail")
        .put("during the shutdown", 0)
        .expect("a job");
    assert_eq!(idle.reserve(0).expect("a reply"), None);
    assert_eq!(worker.reserve(0).expect("a reply"), None);
    worker
        .expect_reply(&Request::Delete(job), &Reply::Deleted)
        .expect("deleted");
    assert!(idle.receive().is_err());
    assert!(proxy.process.0.wait().expect("an exit").success());
}

#[test]
fn the_time_for_producers_ends_before_a_short_drain_timeout() {
    let nodes = Nodes::start(1);
    let mut proxy = start_proxy([nodes.address(0)], &["--drain-timeout", "4"]);
    let mut producer = client(proxy.address, "mail");
    producer.put("job", 0).expect("a job");
    quit(producer);
    kill_process(Pid::from_child(&proxy.process.0), Signal::TERM).expect("a signal");
    assert!(proxy.process.0.wait().expect("an exit").success());
    assert!(!proxy.log().contains("--drain-timeout"), "{}", proxy.log());
}

#[test]
fn an_expired_reservation_does_not_delay_a_stop() {
    let nodes = Nodes::start(1);
    let mut proxy = start_proxy([nodes.address(0)], &[]);
    let mut worker = TcpStream::connect(proxy.address).expect("a connection");
    write!(worker, "put 0 0 1 1\r\nx\r\nreserve\r\n").expect("sent");
    let mut replies = [0; "INSERTED 1\r\nRESERVED 1 1\r\nx\r\n".len()];
    worker.read_exact(&mut replies).expect("a job");
    kill_process(Pid::from_child(&proxy.process.0), Signal::TERM).expect("a signal");
    assert!(proxy.process.0.wait().expect("an exit").success());
    assert!(!proxy.log().contains("--drain-timeout"), "{}", proxy.log());
}

#[test]
fn an_outage_closes_new_connections_and_keeps_sessions() {
    let mut nodes = Nodes::start(1);
    let flags = ["--outage-timeout", "1", "--resume-timeout", "600"];
    let proxy = start_proxy([nodes.address(0)], &flags);
    let mut producer = client(proxy.address, "mail");
    nodes.kill(0);
    producer.send(&put("kept")).expect("sent");
    let mut new = Client::connect(proxy.address).expect("a connection");
    assert!(new.request(&put("refused")).is_err());
    assert_eq!(
        proxy.metric(r#"failed_sessions_total{reason="no_node"}"#),
        1
    );
    nodes.start_all();
    assert_eq!(
        producer.receive().expect("a reply"),
        Reply::Inserted(JobId(1))
    );
}

#[test]
fn a_client_that_leaves_while_no_node_is_usable_holds_nothing() {
    let mut nodes = Nodes::start(1);
    let flags = ["--outage-timeout", "600", "--resume-timeout", "600"];
    let proxy = start_proxy([nodes.address(0)], &flags);
    wait_until("a ready proxy", || get(proxy.admin_address, "/readyz"));
    nodes.kill(0);
    let connections = |count| {
        (proxy.metric("connections") == count)
            .then_some(())
            .ok_or(())
    };
    let mut producer = Client::connect(proxy.address).expect("a connection");
    producer.send(&put("job")).expect("sent");
    wait_until("the client", || connections(1));
    drop(producer);
    wait_until("its end", || connections(0));
}

#[test]
fn an_unusable_address_is_reported_without_clients() {
    let nodes = Nodes::start(1);
    let wrong = SocketAddr::from(([127, 0, 0, 1], free_port().expect("a port")));
    let proxy = start_proxy([nodes.address(0), wrong], &[]);
    let usable = |address| proxy.metric(&format!(r#"node_usable{{address="{address}"}}"#));
    wait_until("a warning", || {
        let log = proxy.log();
        let is_reported = log.contains(&wrong.to_string()) && usable(nodes.address(0)) == 1;
        is_reported.then_some(()).ok_or(log)
    });
    assert_eq!(usable(wrong), 0);
    let metrics = get(proxy.admin_address, "/metrics").expect("metrics");
    assert_released_metrics("proxy", &metrics);
}
