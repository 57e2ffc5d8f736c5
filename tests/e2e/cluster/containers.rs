//! The commands that the Helm chart runs in hooks and init containers, and IPv6-only operation.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::Ipv6Addr,
    path::Path,
    process::{Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use trellis_store::{Quarantine, QuarantineKind};
use trellis_testkit::{
    Client,
    certificates::{CertificateAuthority, CertificateKind},
    process::{KillOnDrop, Nodes, Timers, clean_command, temporary_dir, trellis_binary},
    wait_until,
};
use trellis_types::TubeName;

/// Builds a `trellis` command that runs in `directory`, with `line` split at spaces as its
/// arguments.
fn command(directory: &Path, line: &str) -> Command {
    let mut command = clean_command(&trellis_binary().expect("the binary was built"));
    command.args(line.split(' ')).current_dir(directory);
    command
}

/// Runs `trellis`, and asserts its exit code and that its output contains `expected_text`. Returns
/// standard output.
#[track_caller]
fn expect_output(directory: &Path, line: &str, code: i32, expected_text: &str) -> Vec<u8> {
    let output = command(directory, line).output().expect("it runs");
    let text = [&output.stdout[..], &output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    assert!(text.contains(expected_text), "{line}: {text}");
    output.stdout
}

fn put(nodes: &Nodes) {
    let tube = TubeName::parse(b"kept").expect("a valid name");
    let mut client = Client::for_tube(nodes.address(0), &tube).expect("a client");
    client.put("job", 0).expect("a put");
}

#[test]
fn a_directory_argument_selects_its_latest_backup_and_fails_if_that_is_damaged() {
    let nodes = Nodes::start(1);
    let directory = temporary_dir().expect("a directory");
    let work_dir = directory.path();
    let backups = work_dir.join("backups");
    fs::create_dir(&backups).expect("a directory");
    expect_output(work_dir, "backup list backups", 0, "no backups");
    for line in ["restore backups -b data", "backup list backups --verify"] {
        expect_output(work_dir, line, 65, "no valid backup");
    }

    // The names sort in the opposite order to the backups' times.
    for name in ["d.trellis", "c", "b.trellis", "a.trellis"] {
        put(&nodes);
        let line = format!(
            "backup save backups/{name} --addr {}",
            nodes.admin_address(0)
        );
        expect_output(work_dir, &line, 0, "saved");
    }
    let read = |name: &str| fs::read(backups.join(name)).expect("a backup");
    let write = |name: &str, bytes: &[u8]| fs::write(backups.join(name), bytes).expect("a file");
    write("a.trellis.part", &read("a.trellis"));
    write(
        "a.trellis",
        &read("a.trellis")[..read("a.trellis").len() - 9],
    );
    let mut damaged = read("b.trellis");
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    write("b.trellis", &damaged);
    write("notes", b"not a backup");

    let advice = "the newest valid backup is backups/c";
    let listed = expect_output(work_dir, "backup list backups --verify --json", 65, advice);
    let listed: Value = serde_json::from_slice(&listed).expect("JSON");
    let listed = listed["backups"].as_array().expect("a list").iter();
    let listed: Vec<_> = listed
        .map(|backup| {
            (
                backup["file"].as_str().expect("a name"),
                backup["error"].is_null(),
            )
        })
        .collect();
    assert_eq!(
        listed,
        [
            ("backups/a.trellis", false),
            ("backups/b.trellis", false),
            ("backups/c", true),
            ("backups/d.trellis", true)
        ]
    );
    expect_output(work_dir, "backup list backups", 0, "truncated");
    for name in ["a.trellis", "b.trellis"] {
        for line in [
            "backup verify backups",
            "backup info backups",
            "backup copy backups -",
            "restore backups --if-empty -b data",
        ] {
            assert!(
                expect_output(work_dir, line, 65, advice).is_empty(),
                "{line}"
            );
        }
        fs::rename(backups.join(name), work_dir.join(name)).expect("a backup");
    }
    expect_output(work_dir, "backup list backups --verify", 0, "verified");
    expect_output(work_dir, "backup verify backups", 0, "backups/c is valid");
    expect_output(work_dir, "backup info backups", 0, "2 jobs");
    assert_eq!(
        expect_output(work_dir, "backup copy backups -", 0, "copied"),
        read("c")
    );

    expect_output(
        work_dir,
        "restore missing --if-empty -b data",
        74,
        "missing",
    );
    expect_output(
        work_dir,
        "restore backups --if-empty -b data",
        0,
        "restored 2 jobs",
    );
    expect_output(
        work_dir,
        "restore missing --if-empty -b data",
        0,
        "nothing to do",
    );

    fs::create_dir(work_dir.join("copies")).expect("a directory");
    for (name, code, files) in [("../b.trellis", 65, 0), ("c", 0, 1), ("c", 1, 1)] {
        let input = File::open(backups.join(name)).expect("a backup");
        let output = command(work_dir, "backup copy - copies")
            .stdin(input)
            .output();
        assert_eq!(output.expect("it runs").status.code(), Some(code), "{name}");
        let found = fs::read_dir(work_dir.join("copies")).expect("a directory");
        assert_eq!(found.count(), files, "{name}");
    }
    assert_eq!(
        expect_output(work_dir, "backup copy copies -", 0, ""),
        read("c")
    );
}

#[test]
fn the_upgrade_check_reports_each_lost_node_and_recovery_is_repeatable() {
    let mut nodes = Nodes::start(3);
    put(&nodes);
    let work_dir = nodes.data_dir(0).parent().expect("a parent").to_owned();
    let address = nodes.admin_address(0);
    let check = |flags: &str, code: i32, expected_text: &str| {
        expect_output(
            &work_dir,
            &format!("upgrade check --addr {address} {flags}"),
            code,
            expected_text,
        );
    };
    check("--replicas 3 --wait 30", 0, "all voters are available");
    check("--replicas 1 --allow-missing", 1, "trellis scale --to 1");

    let wait_for_present = |nodes: &Nodes, count: usize| {
        wait_until("the expected number of reachable voters", || {
            let status = nodes.status(0);
            let members = status["members"].as_array().into_iter().flatten();
            if members.filter(|member| member["present"] == true).count() == count {
                Ok(())
            } else {
                Err(status)
            }
        });
    };
    nodes.kill(2);
    wait_for_present(&nodes, 2);
    wait_until("the assessment to show the lost voter", || {
        let assessment = nodes.status(0)["assessment"].to_string();
        assessment
            .contains("is absent")
            .then_some(())
            .ok_or(assessment)
    });
    check("--allow-no-cluster", 1, "trellis-2 is absent");
    check("--replicas 3", 1, "add --allow-missing");
    check("--allow-missing", 0, "warning");

    nodes.kill(1);
    // A leader that loses its majority judges by reports again, so a dead node may briefly count as
    // present.
    wait_until("node 0 to stop leading", || {
        let status = nodes.status(0);
        (status["leads"] == false).then_some(()).ok_or(status)
    });
    wait_for_present(&nodes, 1);
    let mut scale = command(&work_dir, &format!("scale --to 1 --addr {address}"));
    let mut scale = KillOnDrop(scale.stderr(Stdio::piped()).spawn().expect("it runs"));
    let line = first_error_line(&mut scale);
    assert!(
        line.contains("no quorum") && line.contains("trellis-1, trellis-2"),
        "{line}"
    );
    drop(scale);

    let cluster = nodes.status(0)["cluster"].take();
    let cluster = cluster.as_str().expect("an ID");
    nodes.kill(0);
    check("--allow-missing", 69, "");
    check("--allow-no-cluster", 0, "no cluster");

    let recover = |flags: &str, code: i32, expected_text: &str| {
        expect_output(
            &work_dir,
            &format!("recover --if-needed --only-on trellis-0 {flags}"),
            code,
            expected_text,
        );
    };
    recover(
        &format!("--give-up {cluster} --name trellis-1 -b node-1"),
        0,
        "nothing to do",
    );
    recover(
        &format!("--give-up {cluster} --name trellis-0 -b empty"),
        0,
        "nothing to do",
    );
    recover("--give-up 0 --name trellis-0 -b node-0", 64, cluster);
    let flags = format!("--give-up {cluster} --name trellis-0 -b node-0");
    recover(&flags, 0, "first node");
    // Imitate a first run that was interrupted before it removed the node's quarantine.
    let quarantine = Quarantine {
        kind: QuarantineKind::Ahead,
        reason: "it has entries that the cluster has lost".to_owned(),
    };
    quarantine
        .write(&work_dir.join("node-0"))
        .expect("the quarantine file is written");
    recover(&flags, 0, "already replaced");
    nodes.start_node(0);
    expect_output(
        &work_dir,
        &format!("health --wait 30 --addr {address}"),
        0,
        "",
    );
    assert_eq!(nodes.status(0)["jobs"], 1);
}

fn first_error_line(child: &mut KillOnDrop) -> String {
    let mut line = String::new();
    let mut errors = BufReader::new(child.0.stderr.as_mut().expect("a pipe"));
    errors.read_line(&mut line).expect("a line");
    line
}

#[test]
fn settings_and_tokens_can_be_prepared_without_files() {
    let directory = temporary_dir().expect("a directory");
    let work_dir = directory.path();
    let check = "config check --set admin_access=access.toml";
    expect_output(work_dir, check, 78, "access.toml");
    expect_output(work_dir, &format!("{check} --skip-files"), 0, "");
    expect_output(
        work_dir,
        &format!("{check} --skip-files --set log_fromat=json"),
        78,
        "log_fromat",
    );

    let output = expect_output(work_dir, "token create ci --rights admin --file -", 0, "");
    assert_eq!(fs::read_dir(work_dir).expect("a directory").count(), 0);
    let output = String::from_utf8(output).expect("text");
    let (token, entry) = output.split_once('\n').expect("two parts");
    assert!(
        entry.contains("\"ci\"") && !entry.contains(token),
        "{output}"
    );
    fs::write(work_dir.join("access.toml"), entry).expect("a file");
    expect_output(work_dir, check, 0, "");
}

#[test]
fn idle_exits_cleanly_on_sigterm() {
    let idle = command(Path::new("."), "idle")
        .stderr(Stdio::piped())
        .spawn();
    let mut idle = KillOnDrop(idle.expect("it runs"));
    assert!(first_error_line(&mut idle).starts_with("idle"));
    kill_process(Pid::from_child(&idle.0), Signal::TERM).expect("it is running");
    assert_eq!(idle.0.wait().expect("it exits").code(), Some(0));
}

mod ipv6 {
    use super::*;

    #[test]
    fn a_cluster_runs_on_ipv6_addresses_with_tls_between_nodes() {
        let certificates = temporary_dir().expect("a directory");
        let authority = CertificateAuthority::new("test").expect("a CA");
        let written =
            authority.write_tls_dir(certificates.path(), &["::1"], CertificateKind::Server);
        written.expect("certificates");
        let mut nodes = Nodes::prepare(3, &trellis_binary().expect("the binary was built"));
        nodes.set_timers(Timers::Tolerant);
        for node in 0..3 {
            let launch = nodes.launch(node);
            for address in [&mut launch.clients, &mut launch.peers, &mut launch.admin] {
                address.set_ip(Ipv6Addr::LOCALHOST.into());
            }
            launch.flags = vec![
                "--set=peer_tls=required".to_owned(),
                "--set=admin_auth=remote".to_owned(),
                format!("--set=peer_tls_dir={}", certificates.path().display()),
            ];
        }
        nodes.start_all();
        nodes.put_and_reserve(0, 2, "over IPv6");
        for line in ["upgrade check --wait 30", "member transfer-leader"] {
            let line = format!("{line} --addr {}", nodes.admin_address(1));
            expect_output(certificates.path(), &line, 0, "");
        }
    }
}
