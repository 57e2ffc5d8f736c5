//! Tests how the binary exits: the code and message for each cause, and the handling of signals,
//! for both `serve` and `local`. `docs/operations/troubleshooting.md#exit-codes` lists the exit
//! codes.

use std::{
    fs,
    io::Read,
    net::TcpStream,
    path::PathBuf,
    process::{Command, Output, Stdio},
    time::{Duration, Instant},
};

use rustix::process::{Signal, kill_process, test_kill_process};
use trellis_testkit::{
    assert_latency_below,
    process::{free_base_port, temporary_dir},
};

use crate::process::{
    Process, TRELLIS, expect_reply, run, running_pid, send, serve_command, serve_until_exit,
    wait_until,
};

#[test]
fn a_configuration_error_exits_with_78_and_one_line() {
    let (code, output) = run(&["config", "check", "--set", "reads=fast", "--name", "a"]);
    assert_eq!(code, 78);
    assert_eq!(
        output,
        "trellis: configuration: reads is \"fast\" (--set); expected linearizable or local\n"
    );
    let (code, output) = run(&["serve", "--set", "colour=red"]);
    assert_eq!(code, 78);
    assert!(
        output.starts_with("trellis: configuration: \"colour\" is not a setting (--set); "),
        "{output}"
    );
    let (code, output) = run(&["config", "check", "--set", "port"]);
    assert_eq!(code, 78);
    assert_eq!(
        output,
        "trellis: configuration: --set is \"port\"; expected KEY=VALUE, where KEY is a setting\n"
    );
    let (code, output) = run(&["member", "remove", ""]);
    assert_eq!(code, 64);
    assert!(
        output.contains("invalid MEMBER \"\"; expected a name"),
        "{output}"
    );
    let (code, output) = run(&["serve", "--config", "/nowhere/trellis.toml"]);
    assert_eq!(code, 78);
    assert_eq!(output.lines().count(), 1, "{output}");
}

#[test]
fn config_check_rejects_an_invalid_number_of_threads() {
    for (threads, code) in [("abc", 78), ("-1", 78), ("0", 0), ("", 0)] {
        let checked = Command::new(TRELLIS)
            .args(["config", "check", "--name", "a"])
            .env("TOKIO_WORKER_THREADS", threads)
            .output()
            .expect("the binary runs");
        assert_eq!(checked.status.code(), Some(code), "{checked:?}");
    }
}

#[test]
fn config_show_prints_a_valid_config_file() {
    let dir = temporary_dir().expect("a directory");
    let file = dir.path().join("trellis.toml");
    let printed = Command::new(TRELLIS)
        .args(["config", "show", "--name", "a", "--set", "heartbeat_ms=50"])
        .output()
        .expect("the binary runs");
    fs::write(&file, &printed.stdout).expect("it can be written");
    let (code, output) = run(&["config", "check", "--config", &file.display().to_string()]);
    assert_eq!((code, output.as_str()), (0, ""));
    assert!(String::from_utf8_lossy(&printed.stdout).contains("heartbeat_ms = 50"));
}

#[test]
fn a_usage_error_exits_with_64_and_an_unreachable_admin_port_with_69() {
    assert_eq!(run(&["serve", "--colour"]).0, 64);
    let port = free_base_port().expect("a port");
    let (code, output) = run(&["status", "--addr", &format!("127.0.0.1:{port}")]);
    assert_eq!(code, 69);
    assert!(
        output.contains("--addr"),
        "the message names the flag: {output}"
    );
}

#[test]
fn a_locked_dir_exits_with_73_a_used_address_with_71_and_a_newer_format_with_76() {
    let dir = temporary_dir().expect("a directory");
    let mut first = Process::serve(dir.path());
    let mut client = first.client(0);
    send(&mut client, "list-tube-used\r\n");
    expect_reply(&mut client, "USING default\r\n");

    let other = free_base_port().expect("a port");
    let address = |port: u16| format!("127.0.0.1:{port}");
    let (code, output) = run(&[
        "serve",
        "-l",
        &address(other),
        "--peer-listen",
        &address(other + 1),
        "--admin-listen",
        &address(other + 2),
        "-b",
        &dir.path().display().to_string(),
    ]);
    assert_eq!(code, 73, "{output}");
    assert!(
        output.contains(&format!("by process {}", first.child.id())),
        "{output}"
    );

    // A conflict on the client, peer or admin port produces the same message, and creates no data
    // directory.
    let new_dir = dir.path().join("begun");
    for (index, key) in [(0, "listen"), (1, "peer_listen"), (2, "admin_listen")] {
        let mut ports = [other, other + 1, other + 2];
        ports[index] = first.port + index as u16;
        let (code, output) = run(&[
            "serve",
            "-l",
            &address(ports[0]),
            "--peer-listen",
            &address(ports[1]),
            "--admin-listen",
            &address(ports[2]),
            "-b",
            &new_dir.display().to_string(),
        ]);
        assert_eq!(code, 71, "{output}");
        let last = output.lines().last().unwrap_or_default();
        assert_eq!(
            last,
            format!(
                "trellis: cannot listen on {}: another process is using the address ({key})",
                address(ports[index])
            )
        );
        assert!(!new_dir.exists(), "{key}");
    }

    first.send_signal(Signal::TERM);
    assert_eq!(first.wait().code(), Some(0));
    fs::write(dir.path().join("FORMAT"), "trellis 4000\n").expect("it can be written");
    let (code, output) = run(&[
        "serve",
        "-l",
        &address(other),
        "--peer-listen",
        &address(other + 1),
        "--admin-listen",
        &address(other + 2),
        "-b",
        &dir.path().display().to_string(),
    ]);
    assert_eq!(code, 76, "{output}");
}

#[test]
fn serve_refuses_a_dir_with_unrelated_files() {
    let dir = temporary_dir().expect("a directory");
    let mut node = Process::serve(&dir.path().join("node-0"));
    drop(node.client(0));
    let (code, output) = serve_until_exit(dir.path());
    assert_eq!(code, 76, "{output}");
    assert!(output.contains("node-0"), "{output}");
    let entries: Vec<_> = fs::read_dir(dir.path()).expect("a directory").collect();
    assert_eq!(entries.len(), 1, "nothing was written: {entries:?}");
    node.send_signal(Signal::TERM);
    node.wait();
}

/// The host's name differs from the node's here, as it does after the host was renamed.
#[test]
fn a_node_without_a_configured_name_keeps_its_name_through_a_restore_and_a_rebuild() {
    let dir = temporary_dir().expect("a directory");
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    let assert_named = |data_dir: &str, name: &str| {
        let mut show = Command::new(TRELLIS);
        let output = show.args(["config", "show", "-b", data_dir]).output();
        let output = String::from_utf8(output.expect("it runs").stdout).expect("text");
        assert!(output.contains(&format!("name = \"{name}\"")), "{output}");
    };
    let succeed = |words: &[&str]| {
        let (code, output) = run(words);
        assert_eq!(code, 0, "{output}");
    };
    let (served, restored, backup) = (path_of("served"), path_of("restored"), path_of("backup"));
    let port = free_base_port().expect("a port");
    let mut serve = serve_command(served.as_ref(), port);
    let child = serve.args(["--name", "first"]).spawn().expect("it runs");
    let mut node = Process { child, port };
    drop(node.client(0));
    let admin = format!("http://127.0.0.1:{}", port + 2);
    succeed(&["backup", "save", &backup, "--addr", &admin]);
    node.send_signal(Signal::TERM);
    node.wait();
    assert_named(&served, "first");
    succeed(&["rebuild", "--force", "--data-dir", &served]);
    assert_named(&served, "first");
    succeed(&["restore", &backup, "-b", &restored, "--name", "second"]);
    assert_named(&restored, "second");
}

/// A rebuilt node without peers would bootstrap an empty cluster where its jobs were expected.
#[test]
fn a_rebuilt_node_without_peers_refuses_to_start_at_every_rebuild_step() {
    let dir = temporary_dir().expect("a directory");
    let path_of = |name: &str| dir.path().join(name);
    let mut node = Process::serve(dir.path());
    let mut client = node.client(0);
    send(&mut client, "put 0 0 60 1\r\na\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");
    wait_until("the members are noted", || {
        path_of("members").exists().then_some(())
    });
    node.send_signal(Signal::TERM);
    node.wait();

    let data_dir = dir.path().display().to_string();
    let (code, output) = run(&["rebuild", "--data-dir", &data_dir]);
    assert_eq!(code, 1, "{output}");
    assert!(
        output.contains("only voter") && output.contains("--force"),
        "{output}"
    );
    assert!(path_of("log").exists(), "nothing was moved");
    let (code, output) = run(&["rebuild", "--force", "--data-dir", &data_dir]);
    assert_eq!(code, 0, "{output}");

    let evidence = fs::read_dir(path_of("evidence"))
        .expect("the directory exists")
        .next();
    let evidence = evidence.expect("one").expect("readable").path();
    // Simulate a crash after each step of the rebuild. The quarantine file is moved last.
    for step in [
        "",
        "FORMAT",
        "log",
        "state",
        "snapshots",
        "members",
        "quarantine",
    ] {
        if !step.is_empty() {
            let _ = fs::rename(path_of(step), evidence.join(step));
        } else {
            for name in fs::read_dir(&evidence).expect("a directory") {
                let name = name.expect("readable").file_name();
                fs::rename(evidence.join(&name), dir.path().join(&name))
                    .expect("the rename succeeds");
            }
        }
        let (code, output) = serve_until_exit(dir.path());
        assert_eq!(code, 78, "after {step:?}: {output}");
        assert!(
            output.contains("list no other node"),
            "after {step:?}: {output}"
        );
    }
    // The node also refuses if an earlier start has already created an empty log.
    fs::create_dir(path_of("log")).expect("a directory");
    fs::write(
        path_of("FORMAT"),
        fs::read(evidence.join("FORMAT")).expect("the file exists"),
    )
    .expect("a file");
    for _ in 0..2 {
        let (code, output) = serve_until_exit(dir.path());
        assert_eq!(code, 78, "{output}");
    }

    // Moving everything back restores the node and its job.
    fs::remove_dir_all(path_of("log")).expect("the removal succeeds");
    for name in ["FORMAT", "log", "state", "snapshots", "members"] {
        let _ = fs::remove_dir_all(path_of(name));
        fs::rename(evidence.join(name), path_of(name)).expect("the rename succeeds");
    }
    let node = Process::serve(dir.path());
    let mut client = node.client(0);
    send(&mut client, "reserve\r\n");
    expect_reply(&mut client, "RESERVED 1 1\r\na\r\n");
}

#[test]
fn admin_commands_print_their_result_first() {
    let dir = temporary_dir().expect("a directory");
    let node = Process::serve(dir.path());
    drop(node.client(0));
    let (code, output) = node.run_admin(&["status"]);
    assert_eq!(code, 0);
    assert!(
        output.starts_with("ready; 1 of 1 voters reachable; failure tolerance "),
        "{output}"
    );
    assert!(
        output.contains(concat!(" ", env!("CARGO_PKG_VERSION"), " ")),
        "{output}"
    );
    let (code, output) = node.run_admin(&["health"]);
    assert_eq!(code, 0);
    assert!(output.starts_with("ready\n  ok  runtime"), "{output}");
    let (code, output) = node.run_admin(&["snapshot"]);
    assert_eq!(code, 0);
    assert!(output.starts_with("wrote a snapshot"), "{output}");
    node.send_signal(Signal::USR1);
    wait_until("status says that puts are refused", || {
        let (_, output) = node.run_admin(&["status"]);
        output.contains("puts_refused_here: true").then_some(())
    });
}

/// After SIGTERM, a node closes its connections and exits promptly. The jobs that it acknowledged
/// survive the restart.
#[test]
fn sigterm_closes_connections_and_loses_no_jobs() {
    let dir = temporary_dir().expect("a directory");
    let mut node = Process::serve(dir.path());
    let mut producer = node.client(0);
    send(&mut producer, "use mail\r\nput 0 0 60 5\r\nhello\r\n");
    expect_reply(&mut producer, "USING mail\r\nINSERTED 1\r\n");
    let mut worker = node.client(0);
    send(&mut worker, "watch other\r\nignore default\r\nreserve\r\n");
    expect_reply(&mut worker, "WATCHING 2\r\nWATCHING 1\r\n");

    let started_at = Instant::now();
    node.send_signal(Signal::TERM);
    assert_eq!(node.wait().code(), Some(0));
    assert_latency_below(started_at.elapsed(), Duration::from_secs(15));
    let mut rest = Vec::new();
    worker.read_to_end(&mut rest).expect("a clean close");
    assert_eq!(
        String::from_utf8_lossy(&rest),
        "",
        "the blocked reserve gets no reply"
    );
    assert!(!dir.path().join("pid").exists());

    let node = Process::serve(dir.path());
    let mut worker = node.client(0);
    send(&mut worker, "watch mail\r\nreserve\r\n");
    expect_reply(&mut worker, "WATCHING 2\r\nRESERVED 1 5\r\nhello\r\n");
}

#[test]
fn sighup_stops_a_node_gracefully_and_sigusr2_and_sigalrm_are_ignored() {
    let dir = temporary_dir().expect("a directory");
    let mut node = Process::serve(dir.path());
    let mut client = node.client(0);
    node.send_signal(Signal::USR2);
    node.send_signal(Signal::ALARM);
    send(&mut client, "put 0 0 60 1\r\na\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");
    node.send_signal(Signal::HUP);
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn a_local_cluster_writes_nothing_if_a_port_is_taken() {
    let dir = temporary_dir().expect("a directory");
    let dir = dir.path().join("cluster");
    let port = free_base_port().expect("a port");
    let taken = std::net::TcpListener::bind(("127.0.0.1", port + 11)).expect("the port is free");
    let (code, output) = run(&[
        "local",
        "--data-dir",
        &dir.display().to_string(),
        "--base-port",
        &port.to_string(),
    ]);
    assert_eq!(code, 71, "{output}");
    assert!(
        output.contains(&format!("127.0.0.1:{}", port + 11)),
        "{output}"
    );
    assert!(!dir.exists(), "no directory was created");
    drop(taken);
}

/// SIGUSR1 starts beanstalkd's drain mode (protocol 6.10).
#[test]
fn after_sigusr1_a_node_refuses_puts_but_serves_reserves() {
    let dir = temporary_dir().expect("a directory");
    let node = Process::serve(dir.path());
    let mut client = node.client(0);
    send(&mut client, "put 0 0 60 1\r\na\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");
    node.send_signal(Signal::USR1);
    wait_until_puts_are_refused(&mut client);
    send(&mut client, "reserve\r\n");
    expect_reply(&mut client, "RESERVED 1 1\r\na\r\n");
}

#[test]
fn a_server_under_nohup_survives_sighup() {
    for command in ["serve", "local"] {
        let dir = temporary_dir().expect("a directory");
        let port = free_base_port().expect("a port");
        let mut nohup = Command::new("nohup");
        if command == "serve" {
            nohup
                .arg(TRELLIS)
                .args(serve_command(dir.path(), port).get_args());
        } else {
            nohup
                .args([
                    TRELLIS,
                    "local",
                    "--nodes",
                    "1",
                    "--base-port",
                    &port.to_string(),
                    "--data-dir",
                ])
                .arg(dir.path());
        }
        let child = nohup.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child = child.expect("the binary runs");
        let server = Process { child, port };
        let mut client = server.client(0);
        // The kernel discards an ignored signal, so this does not depend on timing.
        let status = fs::read_to_string(format!("/proc/{}/status", server.child.id()));
        let status = status.expect("the process runs");
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = u64::from_str_radix(ignored.expect("a mask").trim(), 16);
        assert_eq!(ignored.expect("a mask") & 1, 1, "{command} handles SIGHUP");
        server.send_signal(Signal::HUP);
        send(&mut client, "put 0 0 60 1\r\na\r\n");
        expect_reply(&mut client, "INSERTED 1\r\n");
    }
}

fn wait_until_puts_are_refused(client: &mut TcpStream) {
    wait_until("puts are refused", || {
        // A put that arrives before the signal succeeds. The delay keeps its job from a later
        // reserve.
        send(client, "put 0 3600 60 1\r\nb\r\n");
        let mut reply = [0; 10];
        client.read_exact(&mut reply).expect("a reply");
        if &reply == b"DRAINING\r\n" {
            return Some(());
        }
        let mut rest = [0; 1];
        while rest != *b"\n" {
            client.read_exact(&mut rest).expect("the rest of the reply");
        }
        None
    });
}

#[test]
fn a_local_cluster_refuses_a_dir_with_unrelated_files() {
    let dir = temporary_dir().expect("a directory");
    fs::write(dir.path().join("passwd"), "theirs").expect("a file");
    let port = free_base_port().expect("a port").to_string();
    let path = dir.path().display().to_string();
    let (code, output) = run(&["local", "--data-dir", &path, "--base-port", &port]);
    assert_eq!((code, output.lines().count()), (76, 1), "{output}");
    assert!(
        output.contains("passwd") && output.contains("--data-dir"),
        "{output}"
    );
    let entries = fs::read_dir(dir.path()).expect("the directory exists");
    assert_eq!(entries.count(), 1, "nothing was added");
}

#[test]
fn a_local_cluster_restarts_dead_nodes_and_stops_them_when_it_exits() {
    let dir = temporary_dir().expect("a directory");
    let nodes: [PathBuf; 3] = [0, 1, 2].map(|index| dir.path().join(format!("node-{index}")));
    // Hidden files are tolerated, because mount points and home directories contain them.
    fs::write(dir.path().join(".hidden"), "theirs").expect("a file");
    let port = free_base_port().expect("a port");
    let mut cluster = Process::local(dir.path(), port);
    let pids = nodes
        .each_ref()
        .map(|node| wait_until("each node has a pid", || running_pid(node)));
    let mut client = cluster.client(10);
    send(&mut client, "put 0 0 60 1\r\na\r\n");
    expect_reply(&mut client, "INSERTED 1\r\n");

    kill_process(pids[2], Signal::KILL).expect("the process is running");
    let restarted = wait_until("it is started again", || {
        running_pid(&nodes[2]).filter(|pid| *pid != pids[2])
    });
    let mut client = cluster.client(20);
    send(&mut client, "reserve\r\n");
    expect_reply(&mut client, "RESERVED 1 1\r\na\r\n");

    let (code, output) = run(&[
        "local",
        "--data-dir",
        &dir.path().display().to_string(),
        "--base-port",
        &(port + 30).to_string(),
    ]);
    assert_eq!(code, 78, "{output}");
    assert!(output.contains(&format!("created with {port}")), "{output}");

    let (code, output) = run(&[
        "local",
        "--data-dir",
        &dir.path().display().to_string(),
        "--base-port",
        &port.to_string(),
    ]);
    assert_eq!((code, output.lines().count()), (73, 1), "{output}");
    assert!(output.contains("is already running"), "{output}");

    // `trellis local` forwards SIGUSR1 to its nodes.
    cluster.send_signal(Signal::USR1);
    for offset in [0, 10, 20] {
        wait_until_puts_are_refused(&mut cluster.client(offset));
    }

    // No node outlives `trellis local`, whether that gets SIGINT or SIGKILL.
    cluster.send_signal(Signal::INT);
    assert_eq!(cluster.wait().code(), Some(0));
    for pid in [pids[0], pids[1], restarted] {
        assert!(
            test_kill_process(pid).is_err(),
            "process {pid:?} is left behind"
        );
    }

    let mut cluster = Process::local(dir.path(), port);
    let mut client = cluster.client(0);
    send(&mut client, "reserve-job 1\r\n");
    expect_reply(&mut client, "RESERVED 1 1\r\na\r\n");
    let pids = nodes
        .each_ref()
        .map(|node| wait_until("each node has a pid", || running_pid(node)));
    cluster.send_signal(Signal::KILL);
    cluster.wait();
    for pid in pids {
        wait_until("the nodes end with it", || {
            test_kill_process(pid).is_err().then_some(())
        });
    }
}

/// A log collector parses every line as JSON, including the reason for the exit.
#[test]
fn the_exit_reason_is_json_if_the_log_is() {
    let dir = temporary_dir().expect("a directory");
    let (data, port) = (dir.path().join("data"), free_base_port().expect("a port"));
    let json_exit_reason = |mut command: Command| {
        let Output { status, stderr, .. } = command
            .args(["--set", "log_format=json"])
            .output()
            .expect("the binary runs");
        let output = String::from_utf8_lossy(&stderr).into_owned();
        let lines = output.lines().map(|line| {
            let line: serde_json::Value = serde_json::from_str(line)
                .unwrap_or_else(|error| panic!("{line:?} is no JSON ({error}) in:\n{output}"));
            assert!(
                line["timestamp"].is_string() && line["level"].is_string(),
                "{line}"
            );
            line
        });
        let lines: Vec<_> = lines.collect();
        let last = lines.last().expect("a reason");
        assert_eq!(last["exit_code"], status.code().expect("an exit code"));
        last["message"].as_str().expect("a message").to_owned()
    };
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    let message = json_exit_reason(serve_command(&data, port));
    assert!(
        message.contains("another process is using the address"),
        "{message}"
    );
    let mut misconfigured = serve_command(&data, port);
    misconfigured.args(["--set", "reads=never"]);
    let message = json_exit_reason(misconfigured);
    assert!(message.contains("linearizable or local"), "{message}");
}

/// systemd names its stream in a variable, which other processes inherit.
#[test]
fn only_the_journal_gets_the_priorities_of_lines() {
    use std::os::unix::fs::MetadataExt as _;

    let dir = temporary_dir().expect("a directory");
    std::fs::write(dir.path().join("foreign"), "").expect("a file");
    for is_journal in [true, false] {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let file = log.as_file().metadata().expect("a file");
        let inode = if is_journal { file.ino() } else { 1 };
        serve_command(dir.path(), free_base_port().expect("a port"))
            // The flag causes a warning, and the foreign file an error.
            .arg("-F")
            .env("JOURNAL_STREAM", format!("{}:{inode}", file.dev()))
            .stderr(log.reopen().expect("a file"))
            .status()
            .expect("the binary runs");
        let text = std::fs::read_to_string(log.path()).expect("a file");
        let has_line = |start| text.lines().any(|line| line.starts_with(start));
        assert_eq!(has_line("<4>"), is_journal, "{text}");
        assert_eq!(has_line("<3>trellis: "), is_journal, "{text}");
    }
}
