//! Runs unmodified beanstalkd workers in three languages (`tests/clients/README.md`) on managed
//! queues. Each worker fails its job on every attempt, in its own way. The cluster, not the worker,
//! must count the failures and dead-letter the job.

use std::{
    fs::{self, File},
    net::SocketAddr,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tempfile::TempDir;
use trellis_testkit::{
    Roles,
    process::{Cluster, Timers, temporary_dir, trellis_binary},
    repository_path, wait_until,
};

/// The client programs. They fail by releasing the job, by crashing, and by letting its TTR expire,
/// respectively.
const WORKERS: [&str; 3] = [
    "failing-laravel",
    "crashing-greenstalk",
    "hanging-go-beanstalk",
];

#[test]
fn a_job_that_always_fails_is_dead_lettered_after_three_failures_and_can_be_redriven() {
    let binary = trellis_binary().expect("the binary was built");
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .expect("a cluster");
    let roles = Roles::discover(&cluster);
    let [api_node, worker_node] = roles.followers[..] else {
        panic!("expected two followers: {roles:?}");
    };
    let try_trellis = |line: &str| trellis(&binary, cluster.api_address(api_node), line);
    let trellis = |line: &str| try_trellis(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    let workers: Vec<_> = WORKERS
        .iter()
        .map(|name| {
            trellis(&format!(
                "set {name} --max-retries 2 --retry-delay 1 --dead-letter-queue failed --create-dead-letter-queue"
            ));
            Worker::start(name, cluster.address(worker_node))
        })
        .collect();

    for worker in &workers {
        worker.wait_for_attempts(1);
    }
    cluster.kill(roles.leader).expect("the node was running");
    for worker in &workers {
        let dead = wait_until("a dead letter", || {
            // The command may fail while there is no leader.
            let dead =
                try_trellis(&format!("dead-letters {} --json", worker.name)).unwrap_or_default();
            match dead["messages"].as_array().map(Vec::as_slice) {
                Some([dead]) => Ok(dead.clone()),
                _ => Err((dead, worker.output())),
            }
        });
        assert_eq!(dead["died"]["failures"], 3, "{dead}");
        assert_eq!(dead["died"]["reason"], "attempts", "{dead}");
        let attempt_times = worker.attempt_times();
        let pauses: Vec<f64> = attempt_times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .collect();
        println!("{}: pauses of {pauses:.2?} s", worker.name);
        // The backoffs are 1 s and 2 s, minus up to 20% jitter, and a busy machine can lengthen
        // them. There may be extra attempts, because the election, the suspension and the expiry of
        // the dead node can each excuse a failure.
        let mut backoffs = pauses.iter();
        assert!(
            backoffs.any(|first| *first > 0.79)
                && backoffs.any(|second| *second > 1.59)
                && attempt_times.len() <= 10,
            "{}: {pauses:?}\n{}",
            worker.name,
            worker.output()
        );
    }

    let before: Vec<_> = workers
        .iter()
        .map(|worker| worker.attempt_times().len())
        .collect();
    let returned = trellis("redrive failed --yes --json");
    assert_eq!(returned["done"], workers.len(), "{returned}");
    for (worker, before) in workers.iter().zip(before) {
        worker.wait_for_attempts(before + 1);
    }
}

/// Runs `trellis queues` with these arguments. Returns its JSON output, or its standard error if it
/// fails.
fn trellis(binary: &Path, api: SocketAddr, line: &str) -> Result<Value, String> {
    let output = Command::new(binary)
        .arg("queues")
        .args(line.split_whitespace())
        .env("TRELLIS_API", api.to_string())
        .stdin(Stdio::null())
        .output()
        .expect("the command starts");
    if output.status.success() {
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// A client program that puts a job into the tube with its own name, and fails that job on every
/// attempt.
struct Worker {
    name: &'static str,
    child: Child,
    dir: TempDir,
}

impl Worker {
    fn start(name: &'static str, server: SocketAddr) -> Self {
        let dir = temporary_dir().expect("a directory");
        let out = File::create(dir.path().join("said")).expect("a file");
        let err = out.try_clone().expect("the same file");
        let child = Command::new("sh")
            .arg(repository_path("tests/clients/run.sh"))
            .arg(name)
            .env("ADDR", server.to_string())
            .env("TUBE", name)
            .env("WORK", dir.path())
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            // The program has child processes, which `drop` kills through the process group.
            .process_group(0)
            .spawn()
            .expect("sh runs");
        Self { name, child, dir }
    }

    fn output(&self) -> String {
        let path: PathBuf = self.dir.path().join("said");
        fs::read_to_string(path).unwrap_or_default()
    }

    /// Returns the time of each attempt, in seconds, as printed by the program.
    fn attempt_times(&self) -> Vec<f64> {
        let output = self.output();
        let times = output.lines().filter_map(|line| line.strip_prefix("try "));
        times.filter_map(|time| time.parse().ok()).collect()
    }

    fn wait_for_attempts(&self, count: usize) {
        wait_until("another attempt", || match self.attempt_times().len() {
            attempts if attempts >= count => Ok(()),
            _ => Err((self.name, self.output())),
        });
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.wait();
    }
}
