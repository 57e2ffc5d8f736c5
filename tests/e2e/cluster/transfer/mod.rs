//! Transfers jobs between Debian's beanstalkd and Trellis, in both directions, with
//! `trellis import` and `trellis export`.

mod attempts;
mod binlog;
mod crashes;
mod dry_run;
mod inventory;
mod live;
mod managed;
mod obstacles;
mod rights;
mod round_trip;

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;
use trellis_testkit::{
    process::{Server, ServerCommand, clean_command, trellis_binary},
    stats, wait_until,
};

/// Starts Debian's beanstalkd.
fn beanstalkd(flags: &[&str]) -> Server {
    Server::start(ServerCommand {
        program: "beanstalkd".into(),
        leading_args: Vec::new(),
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
        always_persistent: false,
        port_args: |_| Vec::new(),
    })
    .expect("beanstalkd is installed (make test installs it)")
}

/// Starts a single Trellis node.
fn node() -> Server {
    Server::start(ServerCommand {
        program: trellis_binary().expect("the binary was built"),
        leading_args: vec!["serve".into()],
        flags: Vec::new(),
        always_persistent: true,
        port_args: |port| {
            let listen = |offset: u16| format!("127.0.0.1:{}", port + offset).into();
            let (peers, admin) = (listen(1), listen(2));
            vec![
                "--peer-listen".into(),
                peers,
                "--admin-listen".into(),
                admin,
            ]
        },
    })
    .expect("a node")
}

/// Puts a server into drain mode, in which it rejects puts.
fn drain(server: &Server) {
    server.drain().expect("the process is running");
    wait_until("drain mode", || {
        let stats = stats(server.address()).expect("stats");
        if stats["draining"] == "true" {
            Ok(())
        } else {
            Err(stats)
        }
    });
}

/// Builds a `trellis` command.
fn trellis(args: &[&str]) -> Command {
    let mut command = clean_command(&trellis_binary().expect("the binary was built"));
    command.args(args).stdin(Stdio::null());
    command
}

/// Builds a `trellis import` command.
fn import_command(args: &[&str]) -> Command {
    let mut command = trellis(&["import"]);
    command.args(args);
    command
}

/// The result of a finished command.
#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    /// Standard output parsed as JSON, or null if it is not JSON.
    report: Value,
    stderr: String,
}

/// Runs `trellis import --json` and waits for it to exit.
fn run_import(args: &[&str]) -> Outcome {
    run_command(import_command(args).arg("--json"))
}

fn run_command(command: &mut Command) -> Outcome {
    let output = command.output().expect("the command starts");
    Outcome {
        code: output.status.code(),
        report: serde_json::from_slice(&output.stdout).unwrap_or_default(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Returns the arguments `--from ADDRESS --to ADDRESS`.
fn from_to_args(from: SocketAddr, to: SocketAddr) -> [String; 4] {
    [
        "--from".into(),
        from.to_string(),
        "--to".into(),
        to.to_string(),
    ]
}

/// Returns the arguments `--binlog DIR --to ADDRESS`.
fn binlog_to_args(dir: &Path, to: SocketAddr) -> [String; 4] {
    let dir = dir.display().to_string();
    ["--binlog".into(), dir, "--to".into(), to.to_string()]
}

/// Appends `extra` to the source and target arguments.
fn join_args<'a>(endpoints: &'a [String; 4], extra: &[&'a str]) -> Vec<&'a str> {
    endpoints
        .iter()
        .map(String::as_str)
        .chain(extra.iter().copied())
        .collect()
}
