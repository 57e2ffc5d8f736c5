//! `trellis worker`: a shell script works through a queue while a node dies.

use std::{
    fs, io,
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use trellis_testkit::process::{Cluster, temporary_folder, trellis_binary};
use trellis_tests::{Roles, wait_for};

const MESSAGES: usize = 200;

/// `trellis queues …` at this address. It has to succeed.
fn queues(api: &str, words: &[&str], input: Option<&Path>) -> Value {
    let stdin = match input {
        Some(path) => fs::File::open(path).expect("a file").into(),
        None => Stdio::null(),
    };
    let said = Command::new(trellis_binary().expect("the binary was built"))
        .arg("queues")
        .args(words)
        .env("TRELLIS_API", api)
        .stdin(stdin)
        .output()
        .expect("it can be run");
    assert!(said.status.success(), "{words:?}: {said:?}");
    serde_json::from_slice(&said.stdout).unwrap_or_default()
}

/// What has become of its messages: how many are done, and how often one has failed.
fn totals(api: &str, queue: &str) -> [u64; 2] {
    let stats = queues(api, &["stats", queue, "--json"], None);
    ["done", "failed"].map(|name| stats["totals"][name].as_u64().expect("a number"))
}

#[test]
fn a_script_gets_each_message_though_a_node_dies_and_none_has_failed() {
    each_is_done_once_though(Cluster::kill);
}

/// As when a machine is switched off: what was asked on its connections is never answered.
#[test]
fn a_script_gets_each_message_though_a_node_falls_silent_and_none_has_failed() {
    each_is_done_once_though(Cluster::freeze);
}

fn each_is_done_once_though(happens: impl Fn(&Cluster, u16) -> io::Result<()>) {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start(&binary, 3).expect("a cluster");
    let roles = Roles::of(&cluster);
    let dies = roles.leader;
    // The node that dies is the first one that it asks.
    let api = [dies, roles.followers[0]].map(|node| cluster.api_address(node).to_string());

    let folder = temporary_folder().expect("a folder");
    let (messages, done) = (folder.path().join("messages"), folder.path().join("done"));
    let lines: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
    // As an editor on Windows saves it.
    fs::write(&messages, format!("\u{feff}{}", lines.join("\r\n"))).expect("written");
    queues(&api[1], &["create", "work"], None);
    queues(&api[1], &["send", "work", "--lines"], Some(&messages));

    let script = format!("read n; sleep 0.02; echo $n >> {}", done.display());
    let mut worker = Command::new(&binary);
    worker.args(["worker", "--queue", "work", "--concurrency", "4", "--exec"]);
    worker.arg(script).args(["--api", &api.join(",")]);
    let worker = Worker(worker.spawn().expect("it can be run"));
    let worked = || fs::read_to_string(&done).unwrap_or_default();
    wait_for("work", || match worked().lines().count() {
        count if count > MESSAGES / 10 => Ok(()),
        count => Err(count),
    });
    happens(&cluster, dies).expect("it lived");
    // In steps, because each failover waits for a timeout, and a busy machine is slow in between.
    for expected in [MESSAGES / 2, MESSAGES - 4, MESSAGES] {
        wait_for("more work", || match worked().lines().count() {
            count if count >= expected => Ok(()),
            count => Err(count),
        });
    }
    worker.ends();

    let mut seen: Vec<usize> = worked().lines().filter_map(|n| n.parse().ok()).collect();
    seen.sort_unstable();
    assert_eq!(seen, (0..MESSAGES).collect::<Vec<_>>(), "each once");
    assert_eq!(totals(&api[1], "work"), [MESSAGES as u64, 0]);
}

/// The terminal in which it runs is closed: what runs is finished, and its outcome told. With `nohup` nothing ends.
#[test]
fn a_worker_whose_terminal_is_closed_finishes_its_work_and_one_that_outlives_it_goes_on() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::start(&binary, 1).expect("a cluster");
    let api = cluster.api_address(0).to_string();
    let folder = temporary_folder().expect("a folder");
    let [begun, may_end] = ["begun", "may-end"].map(|name| folder.path().join(name));
    // The first time it fails, so that there is something to say where nobody listens any more.
    let script = format!(
        "touch {}; until [ -e {} ]; do sleep 0.02; done; [ $TRELLIS_ATTEMPT != 1 ]",
        begun.display(),
        may_end.display()
    );
    queues(&api, &["create", "work", "--retry-delay", "0"], None);
    queues(&api, &["send", "work", "1"], None);
    let works_in_terminal = |hang_ups: &str| {
        let mut worker = Command::new("env");
        worker.arg(format!("--{hang_ups}-signal=HUP")).arg(&binary);
        worker.args([
            "worker", "--queue", "work", "--api", &api, "--exec", &script,
        ]);
        let started = worker.stderr(Stdio::piped()).spawn();
        let mut worker = Worker(started.expect("it can be run"));
        wait_for("work", || begun.exists().then_some(()).ok_or("none"));
        drop(worker.0.stderr.take());
        worker.hears(Signal::HUP);
        worker
    };

    let mut worker = works_in_terminal("default");
    fs::write(&may_end, "").expect("written");
    worker.has_ended();
    assert_eq!(totals(&api, "work")[1], 1);

    for path in [&begun, &may_end] {
        fs::remove_file(path).expect("it was there");
    }
    queues(&api, &["send", "work", "2"], None);
    let worker = works_in_terminal("ignore");
    fs::write(&may_end, "").expect("written");
    // It takes more than the delivery that it had when the terminal was closed.
    wait_for("all messages", || match totals(&api, "work") {
        [2, _] => Ok(()),
        totals => Err(totals),
    });
    worker.ends();
}

#[test]
fn a_token_that_may_only_consume_is_enough_for_a_worker() {
    let binary = trellis_binary().expect("the binary was built");
    let folder = temporary_folder().expect("a folder");
    let file = folder.path().join("access.toml");
    let token = |right: &str| {
        let mut create = Command::new(&binary);
        create.args(["token", "create", "ann", "--rights", right, "--file"]);
        let said = create.arg(&file).output().expect("it can be run");
        assert!(said.status.success(), "{said:?}");
        let path = folder.path().join(right.replace(':', "-"));
        // As an editor on Windows saves it.
        let secret = String::from_utf8_lossy(&said.stdout).into_owned();
        fs::write(&path, format!("\u{feff}{secret}\r\n")).expect("written");
        path.display().to_string()
    };
    let [admin, consume] = ["admin", "consume:mail"].map(token);
    let file = file.display().to_string();
    let settings = [
        ("TRELLIS_API_AUTH", "all"),
        ("TRELLIS_ADMIN_ACCESS", &*file),
    ];
    let cluster = Cluster::start_in(&binary, 1, &settings).expect("a cluster");
    let api = cluster.api_address(0).to_string();
    let asks = |words: &[&str]| queues(&api, &[words, &["--token-file", &admin]].concat(), None);
    for queue in ["mail", "orders"] {
        asks(&["create", queue]);
    }
    asks(&["send", "mail", "1"]);

    let works_for = |queue: &str| {
        let mut worker = Command::new(&binary);
        worker.args(["worker", "--queue", queue, "--exec", "true", "--api", &api]);
        let started = worker.args(["--token-file", &consume]).spawn();
        Worker(started.expect("it can be run"))
    };
    let worker = works_for("mail");
    wait_for("its work", || {
        let stats = asks(&["stats", "mail", "--json"]);
        (stats["totals"]["done"] == 1).then_some(()).ok_or(stats)
    });
    worker.ends();
    let ended = wait_for("a refusal", {
        let mut worker = works_for("orders");
        move || worker.0.try_wait().expect("a child").ok_or("it runs")
    });
    assert_eq!(ended.code(), Some(1));
}

struct Worker(Child);

impl Worker {
    fn hears(&self, signal: Signal) {
        let id = i32::try_from(self.0.id()).expect("a process id");
        let id = Pid::from_raw(id).expect("a process id");
        kill_process(id, signal).expect("it runs");
    }

    /// It finishes what runs, and ends as if all were well.
    fn ends(mut self) {
        self.hears(Signal::TERM);
        self.has_ended();
    }

    fn has_ended(&mut self) {
        let ended = wait_for("end of the worker", || {
            self.0.try_wait().expect("a child").ok_or("it runs")
        });
        assert!(ended.success(), "{ended}");
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
