//! Runs `trellis queues` and `trellis tubes` as a shell script would, against a single node.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;
use trellis_testkit::process::{Cluster, free_base_port, temporary_dir};

use crate::process::TRELLIS;

struct Shell(Cluster);

impl Shell {
    fn start() -> Self {
        let cluster = Cluster::builder().binary(Path::new(TRELLIS)).nodes(1);
        let cluster = cluster.settings(&[("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")]);
        Self(cluster.start().expect("a node"))
    }

    /// Runs `trellis` with the space-separated arguments in `line`, and `input` as its standard
    /// input. Returns the exit code, standard output and standard error.
    fn run(&self, line: &str, input: &str) -> (i32, String, String) {
        let mut child = Command::new(TRELLIS)
            .args(line.split(' '))
            .env("TRELLIS_API", self.0.api_address(0).to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        // A command that reads no input may have exited already.
        let _ = child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(input.as_bytes());
        let output = child.wait_with_output().expect("the process exits");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        (
            output.status.code().unwrap_or(-1),
            text(output.stdout),
            text(output.stderr),
        )
    }

    /// Runs `trellis` with the given output streams, and returns its exit code.
    fn run_into(
        &self,
        line: &str,
        stdout: impl Into<Stdio>,
        stderr: impl Into<Stdio>,
    ) -> Option<i32> {
        let status = Command::new(TRELLIS)
            .args(line.split(' '))
            .env("TRELLIS_API", self.0.api_address(0).to_string())
            .env("TRELLIS_ADDR", self.0.admin_address(0).to_string())
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .status();
        status.expect("the binary runs").code()
    }

    /// Asserts that the command succeeds, and returns its standard output.
    fn succeeds(&self, line: &str) -> String {
        let (code, out, err) = self.run(line, "");
        assert_eq!(code, 0, "{line}: {out}{err}");
        out
    }

    fn json(&self, line: &str) -> Value {
        let output = self.succeeds(&format!("{line} --json"));
        serde_json::from_str(&output).unwrap_or_else(|error| panic!("{line}: {error}: {output}"))
    }

    /// Asserts that the command exits with 1 and has no standard output, and returns its standard
    /// error.
    fn fails(&self, line: &str) -> String {
        let (code, out, err) = self.run(line, "");
        assert_eq!((code, &*out), (1, ""), "{line}: {err}");
        err
    }

    /// Sends `lines` and `quit` to the beanstalkd port, and returns the replies.
    fn beanstalk(&self, lines: &str) -> String {
        let mut stream = TcpStream::connect(self.0.address(0)).expect("a connection");
        stream
            .write_all(format!("{lines}quit\r\n").as_bytes())
            .expect("sent");
        let mut received = String::new();
        stream.read_to_string(&mut received).expect("a reply");
        received
    }
}

#[test]
fn queue_commands_describe_what_happens_to_failed_jobs() {
    let shell = Shell::start();
    let refused = shell.fails("queues set emails --dead-letter-queue failed");
    assert!(
        refused.contains("--create-dead-letter-queue to create it"),
        "{refused}"
    );
    assert_eq!(
        shell.succeeds("queues set emails --dead-letter-queue failed --create-dead-letter-queue"),
        "failed: created\nemails: created: dead_letter_queue failed\n\
         emails: a failed attempt is retried after about 5s, 10s and 20s; after 4 failures, it moves to failed\n"
    );
    assert_eq!(
        shell.succeeds("queues set emails --max-retries 0 --no-dead-letter-queue"),
        "emails: changed: dead_letter_queue failed -> none, max_retries 3 -> 0\nemails: when a job fails, it is buried\n"
    );
    let refused = shell.fails("queues create emails");
    assert!(
        refused.contains("change it with `trellis queues set`"),
        "{refused}"
    );
    let refused = shell.fails("queues stats nowhere");
    assert!(refused.contains("queue_not_found"), "{refused}");
    assert!(refused.contains("tubes convert nowhere"), "{refused}");
    for line in [
        "queues stats emials",
        "queues send Email 1",
        "queues workers email",
        "queues move failed --to emals --yes",
    ] {
        let refused = shell.fails(line);
        assert!(refused.contains("did you mean emails?"), "{refused}");
    }
    let names = shell.json("queues list");
    let names: Vec<_> = names["queues"]
        .as_array()
        .expect("queues")
        .iter()
        .map(|queue| &queue["name"])
        .collect();
    assert_eq!(names, ["emails", "failed"]);

    // A pattern matches only existing tubes. A tube with jobs that becomes a queue buries failed
    // jobs, so that none is lost.
    shell.beanstalk("use mail.eu\r\nput 0 0 60 2\r\nhi\r\nuse mail.us\r\nput 0 0 60 2\r\nhi\r\n");
    let refused = shell.fails("queues set mail.* --max-retries 0");
    assert!(
        refused.contains("2 tubes and queues: mail.eu, mail.us"),
        "{refused}"
    );
    assert_eq!(
        shell.succeeds("queues set mail.* --max-retries 0 --yes"),
        "mail.eu: created: max_retries 0\nmail.eu: when a job fails, it is buried\n\
         mail.us: created: max_retries 0\nmail.us: when a job fails, it is buried\n"
    );
    shell.beanstalk("watch mail.eu\r\nreserve\r\nrelease 1 0 0\r\n");
    let stats = shell.succeeds("queues stats mail.eu");
    assert!(
        stats.contains("ready 0, ") && stats.contains("dead 1, "),
        "{stats}"
    );

    let refused = shell.fails("queues delete mail.eu");
    assert!(
        refused.contains("delete the queue mail.eu and its 1 message (0 in flight)"),
        "{refused}"
    );
    assert_eq!(
        shell.succeeds("queues delete mail.eu --yes"),
        "deleted queue mail.eu and 1 message\n"
    );
    assert_eq!(
        shell.succeeds("queues delete emails"),
        "deleted queue emails and 0 messages\n"
    );
}

#[test]
fn a_worker_can_be_a_shell_script() {
    let shell = Shell::start();
    shell.succeeds("queues create work --max-retries 0 --exhausted bury");
    assert_eq!(shell.succeeds("queues pull work"), "");
    let exact = r#"{"n":123456789012345678901234567890}"#;
    let sent = shell.succeeds(&format!(
        "queues send work {exact} --dedup-id a --label kind=sum"
    ));
    assert_eq!(
        shell.succeeds(&format!("queues send work {exact} --dedup-id a")),
        sent.replace('\n', " (duplicate)\n")
    );
    let (code, _, message) = shell.run("queues send work", "hello");
    assert!(code == 64 && message.contains(r#"'"hello"'"#), "{message}");
    let found = shell.succeeds("queues messages work --label kind=sum");
    assert!(found.contains(exact), "{found}");

    let pulled = shell.succeeds("queues pull work --timeout 5m");
    let (lease, body) = pulled.split_once(' ').expect("a lease and a body");
    assert_eq!(body.trim_end(), exact);
    assert_eq!(
        shell.succeeds(&format!("queues fail work {lease} --error smtp")),
        ""
    );
    let refused = shell.fails(&format!("queues fail work {lease}"));
    assert!(refused.contains("has ended"), "{refused}");
    let dead = shell.succeeds("queues dead-letters work");
    assert!(dead.contains("attempts") && dead.contains("smtp"), "{dead}");
    assert_eq!(
        shell.succeeds("queues retry work --yes"),
        "retried: 1 message\n"
    );

    let lines: String = (0..250).map(|n| format!("{n}\n")).collect();
    assert_eq!(
        shell.run("queues send work --lines", &lines).1,
        "sent: 250 messages\n"
    );
    let pulled = shell.succeeds("queues pull work --max 100");
    let leases: Vec<_> = pulled
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(leases.len(), 100);
    assert_eq!(
        shell.succeeds(&format!("queues ack work {}", leases.join(" "))),
        ""
    );

    let refused = shell.fails("queues purge work");
    assert!(
        refused.contains("this would delete 151 messages of work; pass --yes"),
        "{refused}"
    );
    assert!(
        shell
            .succeeds("queues purge work --dry-run")
            .starts_with("would delete 151 messages of work\n")
    );
    assert_eq!(
        shell.succeeds("queues purge work --yes"),
        "deleted: 151 messages\n"
    );
}

#[test]
fn jobs_of_a_plain_tube_are_shown_and_cleared() {
    let shell = Shell::start();
    shell.beanstalk("put 0 0 60 5\r\nhello\r\nput 0 90 60 3\r\nyou\r\n");
    let jobs = shell.succeeds("tubes jobs default");
    assert!(jobs.contains("hello") && !jobs.contains("you"), "{jobs}");
    assert!(
        shell
            .succeeds("tubes jobs default --state delayed")
            .contains("you")
    );
    let none = shell.succeeds("tubes jobs default --state buried");
    assert_eq!(
        none,
        "no matching messages; default has ready 1, delayed 1, in flight 0, dead 0 (see --state)\n"
    );
    assert_eq!(
        shell.succeeds("tubes clear default --state ready --yes"),
        "deleted: 1 message\n"
    );
    assert_eq!(shell.json("tubes clear default --yes")["done"], 1);
    assert!(
        shell
            .succeeds("queues pause default --for 5m")
            .contains("for 5m")
    );
    assert!(
        shell
            .succeeds("queues resume default")
            .contains("is resumed")
    );
}

#[test]
fn a_wrong_api_address_is_explained() {
    let shell = Shell::start();
    let refused = shell.fails(&format!(
        "queues stats default --api {}",
        shell.0.admin_address(0)
    ));
    assert!(
        refused.contains("does not appear to be the Trellis HTTP API"),
        "{refused}"
    );
    let unused_port = free_base_port().expect("a port");
    let (code, _, message) = shell.run(&format!("queues list --api 127.0.0.1:{unused_port}"), "");
    assert!(code == 69 && message.contains("--api"), "{code} {message}");
}

fn full_disk() -> File {
    File::create("/dev/full").expect("the device")
}

fn closed_pipe() -> io::PipeWriter {
    io::pipe().expect("a pipe").1
}

mod exclusive {
    use super::*;

    #[test]
    fn lost_output_is_a_failure_unless_the_reader_closed_the_pipe() {
        let shell = Shell::start();
        for line in [
            "--help",
            "--version",
            "completions bash",
            "config check --name a",
            "config show --name a",
            "status",
            "queues set mail",
            "queues dead-letters mail --json",
        ] {
            assert_eq!(
                shell.run_into(line, full_disk(), full_disk()),
                Some(74),
                "{line}"
            );
            assert_eq!(
                shell.run_into(line, closed_pipe(), full_disk()),
                Some(0),
                "{line}"
            );
        }
        let read_only = File::open("/dev/null").expect("the device");
        assert_eq!(shell.run_into("status", read_only, full_disk()), Some(74));
        assert_eq!(
            shell.run_into("local --ephemeral", full_disk(), full_disk()),
            Some(74)
        );
        assert_eq!(
            shell.run_into("backup save -", Stdio::null(), full_disk()),
            Some(0)
        );
    }
}

#[test]
fn a_lost_secret_is_a_failure_even_if_the_reader_closed_the_pipe() {
    let shell = Shell::start();
    let directory = temporary_dir().expect("a directory");
    let url = format!("http://{}/unused", shell.0.api_address(0));
    let apply = |names: [&str; 2], flags: &str| {
        let file = directory.path().join(format!("{}.toml", names[0]));
        let entry = |name| format!("[[queues.consumers]]\nqueue = '{name}'\nurl = '{url}'\n");
        fs::write(&file, names.map(entry).concat()).expect("a file");
        format!("apply --file {}{flags}", file.display())
    };
    shell.succeeds("queues create hook");
    for line in [
        "token create ann --rights read",
        "token create ann --rights read --file - --json",
        &format!("webhooks set hook --url {url}"),
        "webhooks rotate-secret hook",
        &format!("schedules create once --at 2999-01-01T00:00:00Z --url {url}"),
        &apply(["a", "b"], ""),
        &apply(["c", "d"], " --json"),
    ] {
        assert_eq!(
            shell.run_into(line, closed_pipe(), Stdio::inherit()),
            Some(74),
            "{line}"
        );
    }
    let webhooks = shell.json("webhooks list").to_string();
    assert!(
        webhooks.contains(r#""a""#) && !webhooks.contains(r#""b""#),
        "{webhooks}"
    );
}
