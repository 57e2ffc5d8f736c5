//! Runs the scenario in `tests/clients/README.md` with real client libraries in six languages.
//!
//! It runs through the followers of a cluster and through the proxy, and also against beanstalkd,
//! which shows that the programs expect the reference behavior.

use std::{
    io::Read,
    net::SocketAddr,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::{
    Roles,
    process::{Cluster, ProxyProcess, Server, ServerCommand, trellis_binary},
    repository_path,
};

const CLIENTS: &[&str] = &[
    "greenstalk",
    "aiostalk",
    "pystalk",
    "exporter",
    "jackd",
    "node-beanstalk",
    "go-beanstalk",
    "java-beanstalk-client",
    "pheanstalk",
    "beaneater",
];

/// The scenario itself takes a few seconds. The rest is a margin for a busy machine.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(90);

/// The number of client programs that run at the same time.
const CONCURRENCY: usize = 4;

#[test]
fn every_client_library_works_through_followers() {
    let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
    let followers = Roles::discover(&cluster).followers;
    let [worker, producer] = followers[..] else {
        panic!("expected two followers: {followers:?}");
    };
    run_all_clients(cluster.address(worker), cluster.address(producer));
}

#[test]
fn every_client_library_works_through_the_proxy() {
    let binary = trellis_binary().expect("a binary");
    let cluster = Cluster::start(&binary, 3).expect("a cluster");
    let proxy = ProxyProcess::start(&binary, (0..3).map(|node| cluster.address(node)), &[])
        .expect("a proxy");
    run_all_clients(proxy.address, proxy.address);
}

#[test]
fn every_client_library_works_with_beanstalkd() {
    let server = Server::start(ServerCommand {
        program: "beanstalkd".into(),
        leading_args: Vec::new(),
        flags: Vec::new(),
        always_persistent: false,
        port_args: |_| Vec::new(),
    })
    .expect("beanstalkd is installed (make test installs it)");
    run_all_clients(server.address(), server.address());
}

/// Runs all client programs, [`CONCURRENCY`] at a time, and panics with the output of those that
/// failed.
fn run_all_clients(worker: SocketAddr, producer: SocketAddr) {
    let mut waiting = CLIENTS.iter();
    let mut running: Vec<ClientProcess> = Vec::new();
    let mut failures = Vec::new();
    loop {
        while running.len() < CONCURRENCY
            && let Some(client) = waiting.next()
        {
            running.push(ClientProcess::spawn(client, worker, producer));
        }
        if running.is_empty() {
            break;
        }
        for mut process in std::mem::take(&mut running) {
            match process.try_finish() {
                None => running.push(process),
                Some(Ok(output)) => println!("{}:\n{output}", process.client),
                Some(Err(failure)) => failures.push(format!("{}: {failure}", process.client)),
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// A running client program.
struct ClientProcess {
    client: &'static str,
    child: Child,
    started_at: Instant,
}

impl ClientProcess {
    fn spawn(client: &'static str, worker: SocketAddr, producer: SocketAddr) -> Self {
        let child = Command::new("sh")
            .arg(repository_path("tests/clients/run.sh"))
            .arg(client)
            .env("ADDR", worker.to_string())
            .env("PUT_ADDR", producer.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("sh runs");
        Self {
            client,
            child,
            started_at: Instant::now(),
        }
    }

    /// Returns `None` while the program runs, and then its output, which is an error if it failed
    /// or timed out.
    fn try_finish(&mut self) -> Option<Result<String, String>> {
        let status = match self.child.try_wait() {
            Ok(Some(status)) => status,
            Ok(None) if self.started_at.elapsed() < CLIENT_TIMEOUT => return None,
            Ok(None) | Err(_) => {
                let _ = self.child.kill();
                let _ = self.child.wait();
                let output = self.read_output();
                return Some(Err(format!(
                    "timed out after {CLIENT_TIMEOUT:?}; output:\n{output}"
                )));
            }
        };
        let output = self.read_output();
        // A missing library counts as a failure, and the program's output names it.
        if status.success() && output.lines().any(|line| line.starts_with("ok ")) {
            Some(Ok(output))
        } else {
            Some(Err(format!("{status}; output:\n{output}")))
        }
    }

    /// Reads the output after the program has exited. It is only a few lines, so the pipes cannot
    /// fill up before that.
    fn read_output(&mut self) -> String {
        let mut output = String::new();
        if let Some(out) = &mut self.child.stdout {
            let _ = out.read_to_string(&mut output);
        }
        if let Some(err) = &mut self.child.stderr {
            let _ = err.read_to_string(&mut output);
        }
        output
    }
}
