//! Runs the scenario in `tests/clients/README.md` with real client libraries in six languages.
//!
//! It runs through the followers of a cluster and through the proxy, and also against beanstalkd,
//! which shows that the programs expect the reference behavior.

use std::{
    collections::BTreeMap,
    io::Read,
    net::SocketAddr,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use trellis_testkit::{
    Client, Roles, admin,
    process::{Cluster, Nodes, ProxyProcess, Server, ServerCommand, trellis_binary},
    repository_path,
};
use trellis_wire::beanstalk::Request;

use crate::proxy::{client, teams::restrict_loopback};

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

#[test]
fn every_client_library_reports_a_refusal_directly_and_through_the_proxy() {
    let binary = trellis_binary().expect("a binary");
    let mut nodes = Nodes::start(1);
    let address = nodes.address(0);
    let job = client(address, "foreign").put("secret", 0).expect("a job");
    assert!(nodes.stop(0).success());
    restrict_loopback(&mut nodes, &["produce:own", "consume:own"]);
    nodes.start_all();
    let proxy = ProxyProcess::start(&binary, [address], &[]).expect("a proxy");

    let mut refusals = 0;
    for address in [address, proxy.address] {
        let variables = [
            ("ADDR", address.to_string()),
            ("FOREIGN_JOB", job.to_string()),
        ];
        for (library, output) in run_programs("refused-", CLIENTS, &variables) {
            for expected in expected_refusals(library).lines() {
                assert!(
                    output.lines().any(|line| line.starts_with(expected)),
                    "{library} did not print {expected:?}:\n{output}"
                );
                refusals += 1;
            }
        }
        // Each program except the metrics exporter has also watched the foreign tube.
        refusals += CLIENTS.len() - 1;
        // A library or proxy that repeated a refused command would raise this count.
        let metrics = admin::get(nodes.admin_address(0), "/metrics").expect("metrics");
        let counts = metrics.lines().filter_map(|line| {
            let rest = line.strip_prefix(r#"trellis_refused_commands_total{client="shop","#)?;
            rest.rsplit(' ').next()?.parse::<usize>().ok()
        });
        assert_eq!(counts.sum::<usize>(), refusals);
    }

    // Each client program except the metrics exporter has put two jobs into the permitted tube: one
    // directly and one through the proxy. The test's setup put one more job.
    let stats = client(address, "own")
        .statistics(&Request::Stats)
        .expect("statistics");
    assert_eq!(
        stats["current-jobs-ready"],
        (1 + 2 * (CLIENTS.len() - 1)).to_string()
    );
}

#[test]
fn every_client_library_starts_and_works_as_a_team_without_a_tube() {
    let binary = trellis_binary().expect("a binary");
    let mut nodes = Nodes::start(1);
    let address = nodes.address(0);
    let job = Client::connect(address)
        .expect("a connection")
        .put("secret", 0)
        .expect("a job");
    assert!(nodes.stop(0).success());
    restrict_loopback(
        &mut nodes,
        &[
            "admin:clients-*",
            "produce:backburner.*",
            "consume:backburner.*",
        ],
    );
    nodes.start_all();
    let proxy = ProxyProcess::start(&binary, [address], &[]).expect("a proxy");

    let variables = [
        ("ADDR", proxy.address.to_string()),
        ("FOREIGN_JOB", job.to_string()),
        ("LIST_ONLY", "1".to_owned()),
    ];
    for (library, output) in run_programs("refused-", CLIENTS, &variables) {
        let tubes: Vec<_> = output
            .lines()
            .filter_map(|line| line.strip_prefix("ok "))
            .collect();
        assert_eq!(tubes, ["default 0"], "{library}");
    }
    run_programs("", &["backburner"], &variables);
    run_all_clients(proxy.address, address);

    // A team that keeps to its own tubes gives the operator nothing to investigate.
    let log = nodes.log(0);
    assert!(!log.contains("refusing beanstalkd commands"), "{log}");
}

/// Returns the library's section of `refusals.txt`, which has a line for each refused command.
fn expected_refusals(library: &str) -> &'static str {
    include_str!("../../clients/refusals.txt")
        .split("\n\n")
        .find_map(|section| section.strip_prefix(library)?.strip_prefix(":\n"))
        .unwrap_or_else(|| panic!("refusals.txt lacks {library}"))
}

fn run_all_clients(worker: SocketAddr, producer: SocketAddr) {
    run_programs(
        "",
        CLIENTS,
        &[
            ("ADDR", worker.to_string()),
            ("PUT_ADDR", producer.to_string()),
        ],
    );
}

/// Runs the test program whose name starts with `prefix` for each client library, [`CONCURRENCY`]
/// at a time. Returns the output by library, or panics with the output of the programs that failed.
fn run_programs(
    prefix: &str,
    clients: &[&'static str],
    variables: &[(&str, String)],
) -> BTreeMap<&'static str, String> {
    let mut outputs = BTreeMap::new();
    let mut waiting = clients.iter();
    let mut running: Vec<ClientProcess> = Vec::new();
    let mut failures = Vec::new();
    loop {
        while running.len() < CONCURRENCY
            && let Some(client) = waiting.next()
        {
            running.push(ClientProcess::spawn(prefix, client, variables));
        }
        if running.is_empty() {
            break;
        }
        for mut process in std::mem::take(&mut running) {
            match process.try_finish() {
                None => running.push(process),
                Some(Ok(output)) => {
                    println!("{}:\n{output}", process.client);
                    outputs.insert(process.client, output);
                }
                Some(Err(failure)) => failures.push(format!("{}: {failure}", process.client)),
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    outputs
}

/// A running client program.
struct ClientProcess {
    client: &'static str,
    child: Child,
    started_at: Instant,
}

impl ClientProcess {
    fn spawn(prefix: &str, client: &'static str, variables: &[(&str, String)]) -> Self {
        let child = Command::new("sh")
            .arg(repository_path("tests/clients/run.sh"))
            .arg(format!("{prefix}{client}"))
            .envs(variables.iter().cloned())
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
