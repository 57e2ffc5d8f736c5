//! Runs `trellis-bench run` against a real beanstalkd, and checks the results against beanstalkd's
//! own statistics.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};

use trellis_testkit::process::{Server, ServerCommand};

struct Beanstalkd(Server);

impl Beanstalkd {
    fn start(flags: &[&str]) -> Self {
        let command = ServerCommand {
            program: "beanstalkd".into(),
            leading_args: Vec::new(),
            flags: flags.iter().map(ToString::to_string).collect(),
            always_persistent: false,
            port_args: |_| Vec::new(),
        };
        Self(Server::start(command).expect("beanstalkd is installed (make test installs it)"))
    }

    fn stat(&self, key: &str) -> u64 {
        let mut stream =
            TcpStream::connect(self.0.address()).expect("beanstalkd accepts the connection");
        stream
            .write_all(b"stats\r\n")
            .expect("the request is written");
        let mut reply = BufReader::new(stream);
        let mut header = String::new();
        reply.read_line(&mut header).expect("beanstalkd replies");
        let length = header
            .trim_end()
            .strip_prefix("OK ")
            .and_then(|text| text.parse().ok())
            .expect("OK and a length");
        let mut yaml = vec![0; length];
        reply.read_exact(&mut yaml).expect("the whole document");
        let yaml = String::from_utf8(yaml).expect("text");
        let line = yaml
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{key}: ")));
        line.and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("no {key} in {yaml}"))
    }
}

fn bench(server: &Beanstalkd, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_trellis-bench"))
        .args([
            "run",
            "--target",
            &server.0.address().to_string(),
            "--seconds",
            "0.5",
            "--warm-up",
            "0",
            "--json",
            "-",
        ])
        .args(args)
        .output()
        .expect("the benchmark runs")
}

fn json(output: &Output) -> serde_json::Value {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).expect("the output is only JSON")
}

#[test]
fn every_counted_put_reached_the_server() {
    let server = Beanstalkd::start(&[]);
    let result = json(&bench(
        &server,
        &[
            "--mix",
            "put",
            "-c",
            "8",
            "--depth",
            "4",
            "--threads",
            "2",
            "--tubes",
            "3",
        ],
    ));

    let counted = result["latency"]["put"]["count"].as_u64().expect("a count");
    let inserted = server.stat("total-jobs");
    // Up to 8 × 4 puts are in flight when the measured period ends. They reach the server but are
    // not counted.
    assert!(
        counted > 0 && counted <= inserted && inserted <= counted + 8 * 4,
        "counted {counted}, made {inserted}"
    );
    assert_eq!(result["failed"], 0);
    assert_eq!(
        result["own_cpu_by_thread"].as_array().map(Vec::len),
        Some(2)
    );
}

#[test]
fn cycles_leave_no_jobs() {
    let server = Beanstalkd::start(&[]);
    let result = json(&bench(
        &server,
        &["--mix", "cycle", "-c", "4", "--depth", "3"],
    ));
    assert!(
        result["latency"]["cycle"]["count"].as_u64() > Some(0),
        "{result}"
    );
    assert_eq!(
        server.stat("current-jobs-ready") + server.stat("current-jobs-reserved"),
        0
    );
    assert!(server.stat("cmd-delete") > 0);
}

#[test]
fn deliveries_reach_waiting_workers() {
    let server = Beanstalkd::start(&[]);
    let result = json(&bench(&server, &["--mix", "delivery", "-c", "4"]));
    assert!(
        result["latency"]["delivery"]["count"].as_u64() > Some(0),
        "{result}"
    );
    assert_eq!(result["connections"], 8, "a producer and a worker each");
    assert_eq!(
        server.stat("current-jobs-ready") + server.stat("current-jobs-reserved"),
        0
    );
}

#[test]
fn an_open_loop_sends_at_the_requested_rate() {
    let server = Beanstalkd::start(&[]);
    let result = json(&bench(
        &server,
        &["--mix", "put", "-c", "4", "--rate", "1000"],
    ));
    let counted = result["latency"]["put"]["count"].as_u64().expect("a count");
    assert_eq!(
        counted, 500,
        "0.5 s at 1,000 per second is 500 puts, however late their replies were"
    );
    assert_eq!(server.stat("total-jobs"), 500);
}

#[test]
fn a_failed_operation_fails_the_run() {
    let server = Beanstalkd::start(&["-z", "100"]);
    let output = bench(&server, &["--mix", "put", "-c", "2", "--body-bytes", "101"]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        stderr.contains("FAILED") && stderr.contains("JobTooBig"),
        "{stderr}"
    );
}
