//! Nodes that leave in good order: for a while, or for good.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::process::{Cluster, Killed, free_base_port, temporary_folder};

const TRELLIS: &str = env!("CARGO_BIN_EXE_trellis");

const PATIENCE: Duration = Duration::from_secs(60);

fn asked(admin: SocketAddr, command: &[&str]) -> Output {
    let mut asking = Command::new(TRELLIS);
    asking.args(command).args(["--addr", &admin.to_string()]);
    asking.output().expect("it can be run")
}

fn says(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn client(address: SocketAddr, text: &str) -> TcpStream {
    let mut client = TcpStream::connect(address).expect("it listens");
    client.set_read_timeout(Some(PATIENCE)).expect("a socket");
    client.write_all(text.as_bytes()).expect("it reads");
    client
}

fn hears(client: &mut TcpStream, text: &str) {
    let mut heard = vec![0; text.len()];
    client.read_exact(&mut heard).expect("it answers");
    assert_eq!(String::from_utf8_lossy(&heard), text);
}

fn hears_the_end(client: &mut TcpStream) {
    let mut rest = Vec::new();
    client.read_to_end(&mut rest).expect("an orderly end");
    assert_eq!(String::from_utf8_lossy(&rest), "", "nothing is left to say");
}

fn within(what: &str, mut look: impl FnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !look() {
        assert!(Instant::now() < until, "waited {PATIENCE:?} until {what}");
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_drain_that_has_time_lets_a_worker_finish_its_job() {
    let cluster = Cluster::start(Path::new(TRELLIS), 3).expect("a cluster");
    let (node, admin) = (cluster.address(1), cluster.admin_address(1));
    let mut worker = client(node, "put 0 0 60 1\r\na\r\nreserve\r\n");
    hears(&mut worker, "INSERTED 1\r\nRESERVED 1 1\r\na\r\n");
    let mut waits = client(node, "watch other\r\nignore default\r\nreserve\r\n");
    hears(&mut waits, "WATCHING 2\r\nWATCHING 1\r\n");

    let draining = Command::new(TRELLIS)
        .args(["drain", "--wait", "60", "--addr", &admin.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it can be run");
    hears_the_end(&mut waits);
    let ready = asked(admin, &["health"]);
    assert_eq!(ready.status.code(), Some(1), "{}", says(&ready));
    worker
        .write_all(b"touch 1\r\ndelete 1\r\n")
        .expect("it reads");
    hears(&mut worker, "TOUCHED\r\nDELETED\r\n");
    worker.write_all(b"reserve\r\n").expect("it reads");
    hears_the_end(&mut worker);

    let drained = draining.wait_with_output().expect("it ends");
    assert!(drained.status.success(), "{drained:?}");
    assert!(says(&drained).ends_with("drained\n"), "{drained:?}");
}

/// As Kubernetes does it: nodes have numbers, and one that was removed finds its old folder when it comes again.
#[test]
fn a_cluster_grows_and_shrinks_by_number_and_grows_again_into_the_same_folders() {
    let cluster = Cluster::start(Path::new(TRELLIS), 1).expect("a cluster of one");
    let admin = cluster.admin_address(0);
    let (folder, port) = (
        temporary_folder().expect("a folder"),
        free_base_port().expect("a port"),
    );
    let starts = |number: u16| {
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
            .arg(folder.path().join(number.to_string()))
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
        Killed(child.expect("it can be run"))
    };
    let scale = |to: &str| {
        let scaled = asked(admin, &["scale", "--to", to]);
        assert!(scaled.status.success(), "{scaled:?}");
        says(&scaled)
    };

    let mut nodes = [starts(1), starts(2)];
    assert!(scale("3").ends_with("3 voters, all reachable\n"));
    let said = scale("1");
    assert!(
        said.starts_with("removed trellis-2\nremoved trellis-1\n"),
        "{said}"
    );

    // Whoever removed them has not stopped them yet: they know, and stay.
    for (number, node) in (1..).zip(&mut nodes) {
        let admin = ([127, 0, 0, 1], port + 10 * number + 2).into();
        let knows = || says(&asked(admin, &["status"])).contains("stage: stopped");
        within("it learns that it was removed", knows);
        assert!(node.0.try_wait().expect("ours").is_none(), "it stays");
    }
    let removed = ([127, 0, 0, 1], port + 12).into();
    let drained = says(&asked(removed, &["drain", "--wait", "60"]));
    assert!(drained.ends_with("drained\n"), "{drained}");
    assert!(!drained.contains("majority"), "nobody needs it: {drained}");
    drop(nodes);
    let mut again = [starts(1), starts(2)];
    for (number, node) in (1..).zip(&mut again) {
        let has_ended = || node.0.try_wait().expect("ours").is_some();
        within("it learns that it was removed", has_ended);
        let ended = node.0.wait().expect("ours");
        assert_eq!(ended.code(), Some(75), "a supervisor starts it again");
        *node = starts(number);
    }
    assert!(scale("3").ends_with("3 voters, all reachable\n"));
}
