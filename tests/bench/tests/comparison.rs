//! Tests that `trellis-bench peers` cleans up however it ends, and continues after a failed load.
//! The peer is beanstalkd, and a script that also runs beanstalkd stands in for Trellis.

use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// The timeout of [`wait_until`].
const TIMEOUT: Duration = Duration::from_secs(30);

/// A script that imitates `trellis local` with one node by running beanstalkd.
const FAKE_TRELLIS: &str = r#"#!/bin/sh
[ "$1" = local ] || { echo 'no trellis'; exit; }
while [ $# -gt 0 ]; do
    case $1 in
        --base-port) port=$2 ;;
        --data-dir) dir=$2 ;;
    esac
    shift
done
mkdir -p "$dir/node-0"
echo $$ >"$dir/node-0/pid"
exec beanstalkd -l 127.0.0.1 -p "$port" -b "$dir/node-0"
"#;

struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cluster = dir.path().join("trellis");
        std::fs::write(&cluster, FAKE_TRELLIS).expect("the script is written");
        std::fs::set_permissions(&cluster, std::fs::Permissions::from_mode(0o755))
            .expect("the script is made executable");
        Self { dir }
    }

    fn data_dir(&self) -> std::path::PathBuf {
        self.dir.path().join("data")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_trellis-bench"));
        command
            .args(["peers", "--peers", "beanstalkd-log", "--nodes", "1"])
            .args(["--no-syncs", "--warm-up", "0", "--rounds", "1"])
            .arg("--trellis")
            .arg(self.dir.path().join("trellis"))
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(args);
        command
    }

    /// Returns the command lines of the beanstalkd processes that use this fixture's working
    /// directories.
    fn running_servers(&self) -> Vec<String> {
        let work_dir_prefix = format!("{}/run-", self.data_dir().display());
        let processes = std::fs::read_dir("/proc").expect("/proc").flatten();
        processes
            .filter_map(|process| {
                let command_line = std::fs::read(process.path().join("cmdline")).ok()?;
                let command_line = String::from_utf8_lossy(&command_line).replace('\0', " ");
                (command_line.contains("beanstalkd") && command_line.contains(&work_dir_prefix))
                    .then_some(command_line)
            })
            .collect()
    }

    /// Returns the names of the working directories that exist in the data directory.
    fn work_dirs(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.data_dir()).into_iter().flatten();
        entries
            .flatten()
            .filter(|entry| entry.path().is_dir())
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect()
    }
}

fn wait_until(description: &str, mut check: impl FnMut() -> Result<(), String>) {
    let start = Instant::now();
    while let Err(last_state) = check() {
        assert!(
            start.elapsed() < TIMEOUT,
            "{description}; last seen: {last_state}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn wait_for_exit(child: &mut Child) {
    wait_until("the benchmark ends", || {
        match child.try_wait().expect("the child's status is readable") {
            Some(_) => Ok(()),
            None => Err("it runs".to_owned()),
        }
    });
}

#[test]
fn an_interrupted_or_killed_run_leaves_no_processes_or_directories() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::KILL] {
        let fixture = Fixture::new();
        let mut run = fixture
            .command(&["--loads", "put:2", "--seconds", "600"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the benchmark starts");
        wait_until("both servers run", || {
            let running = fixture.running_servers();
            (running.len() == 2)
                .then_some(())
                .ok_or(format!("{running:?}"))
        });

        kill_process(Pid::from_child(&run), signal).expect("the benchmark is still running");
        wait_for_exit(&mut run);
        let leftovers = || (fixture.running_servers(), fixture.work_dirs());
        if signal != Signal::KILL {
            let (servers, dirs) = leftovers();
            assert!(
                servers.is_empty() && dirs.is_empty(),
                "{signal:?}: {servers:?} {dirs:?}"
            );
        }
        wait_until("nothing is left", || match leftovers() {
            (servers, dirs) if servers.is_empty() && dirs.is_empty() => Ok(()),
            leftovers => Err(format!("{signal:?}: {leftovers:?}")),
        });
    }
}

#[test]
fn a_failed_load_has_no_ratio_and_the_next_load_runs() {
    let fixture = Fixture::new();
    // By default, beanstalkd rejects bodies above 65,535 bytes, so the first load fails.
    let output: Output = fixture
        .command(&["--loads", "put:2:1:70000 put:2", "--seconds", "0.3"])
        .output()
        .expect("the benchmark runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stdout}");
    assert!(
        stdout.contains("put:2:1:70000: Trellis is no ratio"),
        "{stdout}"
    );
    assert!(
        stdout.contains("2 loads measured, 1 of them without a failed operation; 0 not measured"),
        "{stdout}"
    );
    assert_eq!(fixture.work_dirs(), Vec::<String>::new());
}

#[test]
fn a_failed_server_start_is_reported_and_the_next_load_runs() {
    let fixture = Fixture::new();
    let script_path = fixture.dir.path().join("trellis");
    let marker = fixture.dir.path().join("tried");
    let script = FAKE_TRELLIS.replace(
        "mkdir -p",
        &format!(
            "[ -e {0} ] || {{ touch {0}; exit 3; }}\nmkdir -p",
            marker.display()
        ),
    );
    std::fs::write(script_path, script).expect("the script is written");
    let output = fixture
        .command(&["--loads", "put:1 put:2", "--seconds", "0.3"])
        .output()
        .expect("the benchmark runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stdout}");
    assert!(
        stdout.contains("not measured: put:1 of beanstalkd -b: trellis exited during startup"),
        "{stdout}"
    );
    assert!(
        stdout.contains("1 loads measured, 1 of them without a failed operation; 1 not measured"),
        "{stdout}"
    );
}

#[test]
fn scale_lists_its_experiments() {
    let output = Command::new(env!("CARGO_BIN_EXE_trellis-bench"))
        .args(["scale", "--only", "list"])
        .output()
        .expect("the benchmark runs");
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"tubes\nwaiting\n"), "{output:?}");
}
