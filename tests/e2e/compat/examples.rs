//! Runs the code blocks of the README and the guides in reading order against one cluster.
//!
//! The examples use the default ports, so the test re-executes itself in a network namespace that has only loopback.

use std::{
    collections::VecDeque,
    env,
    fs::{self, File},
    os::unix::{fs::symlink, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

use http::{HeaderMap, HeaderName};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use standardwebhooks::Webhook;
use trellis_testkit::{
    process::{clean_command, temporary_dir, trellis_binary},
    receiver::{Reaction, Receiver},
    repository_path, wait_until,
};

/// Set for the re-executed test: its working directory, which the parent removes once all processes have exited.
const DIRECTORY: &str = "TRELLIS_EXAMPLES_DIR";

/// The PID namespace ensures that no example outlives the test.
const UNSHARE_FLAGS: [&str; 4] = ["--net", "--pid", "--fork", "--kill-child"];

/// The webhook URL in the guides. Replacing it with a loopback URL is the only change made to an example.
const EXAMPLE_URL: &str = "https://example.com/in";

/// Runs before each script. `cache.sh` locates the client libraries.
const PROFILE: &str = r#". "$TESTS/scripts/cache.sh"
export PATH="$PWD:$PATH" CURL_HOME="$PWD" no_proxy=127.0.0.1
. ./variables"#;

/// Saves only lowercase names, because some of Bash's own variables are read-only.
const SAVE_VARIABLES: &str = "declare -p $(compgen -v | grep '^[[:lower:]]') >variables";

#[test]
fn documented_examples_work_in_order() {
    let Some(directory) = env::var_os(DIRECTORY) else {
        return rerun_in_namespace();
    };
    let receiver = Receiver::start(|_| Reaction::Respond(200, ""));
    let shell = Shell::new(directory.into());
    let _cluster = readme(&shell);
    queue_guide(&shell, &receiver);
    worker_guide(&shell);
    ordering_guide(&shell);
    webhook_guide(&shell, &receiver);
    shell.write("done", "");
}

fn rerun_in_namespace() {
    let unshare = |program: &str| {
        let mut command = Command::new("unshare");
        command.args(UNSHARE_FLAGS).arg(program);
        command
    };
    // Go cannot fetch the client library from inside the namespace. This does nothing if it is cached.
    let download = Command::new("go")
        .args(["mod", "download"])
        .current_dir(repository_path("tests/clients/go"))
        .status();
    assert!(download.expect("Go is installed").success());

    let directory = temporary_dir().expect("a temporary directory");
    let status = unshare("sh")
        .args(["-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .arg(env::current_exe().expect("the test binary"))
        .args([
            "--exact",
            "compat::examples::documented_examples_work_in_order",
        ])
        .arg("--nocapture")
        .env(DIRECTORY, directory.path())
        .status()
        .expect("unshare runs");
    assert!(status.success(), "an example failed; see the output above");
    let done = directory.path().join("done");
    assert!(done.exists(), "the filter did not match this test's name");
}

/// Returns the cluster, which the guides continue to use.
fn readme(shell: &Shell) -> Process {
    let mut page = Page::read("README.md");
    // `make run` builds the binary and then executes `trellis local`.
    page.next("make run");
    let cluster = shell.spawn("cluster", "TRELLIS_PUSH_ALLOW=127.0.0.1/32 trellis local");
    cluster.wait_for_output("cluster ready");

    let replies = shell.run(&page.next("| nc "));
    assert_eq!(replies, "INSERTED 1\r\nRESERVED 1 5\r\nhello\r\n");

    let kill = "kill -9 $(cat trellis-data/node-0/pid)";
    assert!(page.text.contains(kill));
    shell.run(&format!("killed=$(cat trellis-data/node-0/pid); {kill}"));
    let restarted = r#"test "$(cat trellis-data/node-0/pid)" != "$killed"; trellis health"#;
    wait_until("the node to restart", || shell.try_run(restarted));

    shell.run(&page.next("queues set emails"));
    let settings = &shell.queue("emails")["settings"];
    assert_eq!(settings["dead_letter_queue"], "failed");
    page.finish();
    cluster
}

fn queue_guide(shell: &Shell, receiver: &Receiver) {
    let mut page = Page::read("docs/guides/managed-queues.md");
    shell.run(&page.next("queues pull emails"));
    let delayed = shell.run(&page.next("queues fail emails"));
    assert_contains(&delayed, "ann@example.com");

    // The text asks the reader to pull and fail the message twice more.
    for _ in 0..2 {
        shell.run(
            "trellis queues fail emails $(trellis queues pull emails --wait 30 | cut -d' ' -f1)",
        );
    }
    assert_eq!(shell.queue("failed")["ready"], 1);
    let dead_letters = shell.run(&page.next("queues redrive failed"));
    assert_contains(&dead_letters, "ann@example.com");
    assert_eq!(shell.queue("emails")["ready"], 1);

    shell.run(&page.next("/settle"));
    assert_eq!(shell.stats("emails")["totals"]["done"], 2);

    let project = page.next("[[queues.consumers]]");
    shell.write(
        "project.toml",
        &project.replace(EXAMPLE_URL, &receiver.url()),
    );
    shell.run(&page.next("trellis apply"));
    assert_eq!(shell.queue("emails")["settings"]["max_retries"], 5);
    assert_eq!(shell.queue("callbacks")["consumer"]["url"], receiver.url());
    assert_eq!(shell.get("schedules/report")["queue"], "emails");
    page.finish();
}

/// Every block of this guide is a worker that must print and acknowledge a message.
fn worker_guide(shell: &Shell) {
    let page = Page::read("docs/guides/workers.md");
    assert!(!page.blocks.is_empty());
    shell.write("send.sh", "#!/bin/sh\ncat\n");
    shell.run(r#"chmod +x send.sh; cp "$TESTS"/clients/go/go.{mod,sum} ."#);
    for Block { language, code } in &page.blocks {
        println!("worker:\n{code}");
        let command = match language.as_str() {
            "sh" => code.as_str(),
            "python" => {
                shell.write("worker.py", code);
                r#""$BUILD_CACHE/clients/python/bin/python" -u worker.py"#
            }
            "javascript" => {
                shell.write("worker.js", code);
                r#"NODE_PATH="$BUILD_CACHE/clients/javascript/node_modules" node worker.js"#
            }
            "go" => {
                shell.write("worker.go", code);
                shell.run("go build worker.go");
                "./worker"
            }
            other => panic!("cannot run a worker in {other:?}"),
        };
        let completed = || shell.stats("emails")["totals"]["done"].as_u64();
        let before = completed();
        shell.run(r#"trellis queues send emails '{"to": "carol@example.com"}'"#);
        let worker = shell.spawn("worker", command);
        worker.wait_for_output("carol@example.com");
        wait_until("an acknowledgement", || {
            (completed() > before).then_some(()).ok_or(worker.output())
        });
        drop(worker);
        // Otherwise the next message could go to the stopped worker's pending request.
        wait_until("the worker to disconnect", || {
            let queue = shell.queue("emails");
            (queue["waiting"] == 0).then_some(()).ok_or(queue)
        });
    }
}

fn ordering_guide(shell: &Shell) {
    let mut page = Page::read("docs/guides/ordering.md");
    let pulled = shell.run(&page.next("--per-key-ordered"));
    assert_eq!(pulled.matches("\"created\"").count(), 2, "{pulled}");
    assert!(!pulled.contains("\"paid\""), "{pulled}");
    page.finish();

    let mut page = Page::read("docs/guides/deduplication.md");
    let send = page.next("\"dedup\"");
    assert!(!shell.run(&send).contains("\"duplicate\""));
    assert_contains(&shell.run(&send), "\"duplicate\"");
    page.finish();

    let mut page = Page::read("docs/guides/labels-and-tracing.md");
    let listed = shell.run(&page.next("--label"));
    assert_contains(&listed, "refund");
    assert!(!listed.contains("invoice"), "{listed}");
    page.finish();
}

fn webhook_guide(shell: &Shell, receiver: &Receiver) {
    let mut page = Page::read("docs/guides/webhooks.md");
    let setup = page.next("webhooks set hooks");
    let output = shell.run(&setup.replace(EXAMPLE_URL, &receiver.url()));
    let secret = output
        .split_whitespace()
        .find(|word| word.starts_with("whsec_"));
    let secret = secret.unwrap_or_else(|| panic!("no secret in {output}"));
    let delivery = wait_until("a webhook request", || {
        receiver.deliveries().pop().ok_or("no request")
    });
    assert_eq!(delivery.body, br#"{"order": 17}"#);
    let mut headers = HeaderMap::new();
    for (name, value) in &delivery.headers {
        let name: HeaderName = name.parse().expect("a header name");
        headers.insert(name, value.parse().expect("a header value"));
    }
    let verifier = Webhook::new(secret).expect("a valid secret");
    let verified = verifier.verify(&delivery.body, &headers);
    verified.expect("the printed secret verifies the request");
    page.finish();

    let mut page = Page::read("docs/guides/schedules.md");
    shell.run(&page.next("schedules create daily"));
    shell.run("trellis schedules run daily");
    let pulled = shell.run("trellis queues pull reports --wait 30");
    assert_contains(&pulled, "daily");
    page.finish();
}

#[track_caller]
fn assert_contains(output: &str, expected: &str) {
    assert!(output.contains(expected), "no {expected:?} in:\n{output}");
}

#[derive(Debug)]
struct Block {
    language: String,
    code: String,
}

/// A Markdown page and the fenced code blocks that have not run yet.
struct Page {
    path: &'static str,
    text: String,
    blocks: VecDeque<Block>,
}

impl Page {
    fn read(path: &'static str) -> Self {
        let text = fs::read_to_string(repository_path(path)).expect(path);
        let fenced = text.split("```").skip(1).step_by(2);
        let blocks = fenced
            .map(|block| {
                let (language, code) = block.split_once('\n').expect("a fenced block");
                Block {
                    language: language.to_owned(),
                    code: code.to_owned(),
                }
            })
            .collect();
        Self { path, text, blocks }
    }

    /// Takes the next block, which must contain `expected`.
    #[track_caller]
    fn next(&mut self, expected: &str) -> String {
        let path = self.path;
        match self.blocks.pop_front() {
            Some(block) if block.code.contains(expected) => block.code,
            other => panic!("{path}: expected an example with {expected:?}, found {other:?}"),
        }
    }

    #[track_caller]
    fn finish(self) {
        let Self { path, blocks, .. } = self;
        assert!(blocks.is_empty(), "{path}: untested examples: {blocks:?}");
    }
}

/// The reader's terminal: a working directory with `trellis` on the path, and variables that persist between blocks.
struct Shell {
    directory: PathBuf,
}

impl Shell {
    fn new(directory: PathBuf) -> Self {
        let shell = Self { directory };
        let binary = trellis_binary().and_then(fs::canonicalize);
        let link = shell.directory.join("trellis");
        symlink(binary.expect("the binary was built"), link).expect("a symbolic link");
        // By default, curl exits with 0 after an HTTP error.
        shell.write(".curlrc", "fail-with-body\n");
        shell.write("variables", "");
        shell
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.directory.join(name), content).expect(name);
    }

    fn command(&self, script: &str) -> Command {
        let mut command = clean_command(Path::new("bash"));
        command
            .args(["-e", "-o", "pipefail", "-c"])
            .arg(format!("{PROFILE}\n{script}"))
            .env("TESTS", repository_path("tests"))
            .current_dir(&self.directory)
            .stdin(Stdio::null());
        command
    }

    /// Returns the script's standard output, or all of its output if a command fails.
    fn try_run(&self, script: &str) -> Result<String, String> {
        let mut command = self.command(&format!("{script}\n{SAVE_VARIABLES}"));
        let output = command.output().expect("bash runs");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(stdout)
        } else {
            Err(stdout + &String::from_utf8_lossy(&output.stderr))
        }
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        match self.try_run(script) {
            Ok(stdout) => stdout,
            Err(output) => panic!("this script failed:\n{script}\n{output}"),
        }
    }

    fn spawn(&self, name: &str, script: &str) -> Process {
        let log = self.directory.join(format!("{name}.log"));
        let file = File::create(&log).expect("a log file");
        let child = self
            .command(script)
            .stderr(file.try_clone().expect("a log file"))
            .stdout(file)
            .process_group(0)
            .spawn()
            .expect("bash runs");
        Process { child, log }
    }

    fn get(&self, path: &str) -> Value {
        let body = self.run(&format!("curl http://127.0.0.1:11303/v1/{path}"));
        serde_json::from_str(&body).expect("a JSON response")
    }

    fn queue(&self, name: &str) -> Value {
        self.get(&format!("queues/{name}"))
    }

    fn stats(&self, name: &str) -> Value {
        self.get(&format!("queues/{name}/stats"))
    }
}

/// A background script. Dropping it kills its process group.
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn wait_for_output(&self, expected: &str) {
        wait_until(&format!("output {expected:?}"), || {
            let output = self.output();
            output.contains(expected).then_some(()).ok_or(output)
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}:\n{}", self.log.display(), self.output());
        }
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}
