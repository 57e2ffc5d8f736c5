//! The command line against real nodes: interruptions, confirmations, exact bodies, and restoring
//! single queues.

mod aliases;
mod apply;
mod bodies;
mod changes;
mod checkouts;
mod commands;
mod conversion;
mod dead_letters;
mod defaults;
mod failed_jobs;
mod failover;
mod guesses;
mod history;
mod import;
mod laravel;
mod on_call;
mod project;
mod proxy;
mod relocation;
mod requests;
mod running_jobs;
mod shards;
mod slips;
mod text_files;
mod tls;
mod toolchain;
mod worker;
mod worker_lifecycle;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};
use tempfile::TempDir;
use trellis_testkit::{
    process::{Cluster, clean_command, temporary_dir, trellis_binary},
    user::{User, user},
};

/// A cluster, and a directory in which the current binary runs against it.
struct Shell {
    cluster: Cluster,
    directory: TempDir,
}

#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Outcome {
    fn wait_for(child: Child) -> Self {
        let output = child.wait_with_output().expect("the process exits");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            code: output.status.code(),
            out: text(&output.stdout),
            err: text(&output.stderr),
        }
    }

    /// Asserts the exit code, and that standard output or standard error contains `text`.
    #[track_caller]
    fn expect_exit(self, code: i32, text: &str) -> Self {
        assert!(
            self.code == Some(code) && (self.out.contains(text) || self.err.contains(text)),
            "expected {code} and {text:?}: {self:?}"
        );
        self
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.out).expect("JSON")
    }
}

/// A process that is killed when this value is dropped.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn binary() -> PathBuf {
    trellis_binary().expect("the binary was built")
}

impl Shell {
    fn new() -> Self {
        Self::with_server(&binary(), 1)
    }

    /// Starts `groups` single-node groups that run the binary `server`.
    fn with_server(server: &Path, groups: u16) -> Self {
        let settings = [
            ("TRELLIS_PUSH_ALLOW", "127.0.0.0/8"),
            ("TRELLIS_API_AUTH", "remote"),
        ];
        Self {
            cluster: Cluster::builder()
                .binary(server)
                .groups(groups)
                .settings(&settings)
                .start()
                .expect("a cluster"),
            directory: temporary_dir().expect("a directory"),
        }
    }

    fn with_setting(name: &str, value: &str) -> Self {
        let builder = Cluster::builder().settings(&[(name, value)]);
        Self {
            cluster: builder.start().expect("a cluster"),
            directory: temporary_dir().expect("a directory"),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, program: &Path, input: &[u8]) -> Command {
        fs::write(self.path("input"), input).expect("a file");
        let mut command = clean_command(program);
        command
            .env("TRELLIS_API", self.cluster.api_address(0).to_string())
            .env("TRELLIS_ADDR", self.cluster.admin_address(0).to_string())
            .current_dir(&self.directory)
            .stdin(fs::File::open(self.path("input")).expect("the file"))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Starts `trellis` with `line` as its arguments. The line is split at spaces, or as a shell
    /// would if it has an argument in single quotes.
    fn start(&self, line: &str, input: impl AsRef<[u8]>) -> Child {
        self.command(&binary(), input.as_ref())
            .args(if line.contains(" '") {
                shlex::split(line).expect("balanced quotes")
            } else {
                line.split(' ').map(str::to_owned).collect()
            })
            .spawn()
            .expect("it starts")
    }

    fn run(&self, line: &str, input: impl AsRef<[u8]>) -> Outcome {
        Outcome::wait_for(self.start(line, input))
    }

    /// Starts `trellis` in the background, with `line` split as a shell would. Its standard input
    /// is a pipe.
    fn spawn(&self, line: &str) -> ChildGuard {
        let mut command = self.command(&binary(), b"");
        command.args(shlex::split(line).expect("balanced quotes"));
        ChildGuard(command.stdin(Stdio::piped()).spawn().expect("it starts"))
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Outcome {
        self.run(line, "").expect_exit(0, "")
    }

    fn api(&self) -> User<'_> {
        user(&self.cluster, 0)
    }

    /// Pulls up to `max` messages of a queue, and fails them.
    #[track_caller]
    fn fail_messages(&self, queue: &str, max: u32) {
        let path = format!("/queues/{}", queue.replace('/', "%2F"));
        let pulled = (self.api()).expect_ok("POST", &format!("{path}/pull"), json!({ "max": max }));
        let messages = pulled["messages"].as_array().expect("messages");
        assert!(!messages.is_empty(), "{queue} has no ready message");
        let failures: Vec<_> = (messages.iter())
            .map(|message| json!({"lease_id": message["lease_id"], "error": "no mail server"}))
            .collect();
        (self.api()).expect_ok(
            "POST",
            &format!("{path}/settle"),
            json!({ "fail": failures }),
        );
    }

    /// Runs `trellis apply` for a project file with this text.
    fn apply_text(&self, project: &str) -> Outcome {
        self.run("apply --file -", project)
    }

    /// Returns the JSON body of `GET /v1/queues/PATH`, whatever the status.
    fn get(&self, path: &str) -> Value {
        self.api()
            .request("GET", &format!("/queues/{path}"), &Value::Null)
            .1
    }
}

/// Returns the numbers from 1 to `count`, one per line.
fn numbers(count: u32) -> String {
    (1..=count).map(|number| format!("{number}\n")).collect()
}
