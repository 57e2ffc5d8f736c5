//! Basic behavior of a cluster: serving through any node, file permissions, staying idle, and
//! replacing a lost disk.

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::{Signal, kill_process};
use serde_json::Value;
use trellis_testkit::{
    Client, Roles,
    admin::{get, status},
    process::{Cluster, Timers},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

/// Sends `lines` to a server with netcat and returns its replies. The last line must be `quit`, so
/// that the server closes the connection.
fn netcat(address: SocketAddr, lines: &str) -> String {
    use io::Write;

    let mut nc = Command::new("nc")
        .args([&address.ip().to_string(), &address.port().to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("nc is installed (make test installs it)");
    let mut input = nc.stdin.take().expect("a pipe");
    input
        .write_all(lines.replace('\n', "\r\n").as_bytes())
        .expect("nc reads");
    // nc does not exit while its standard input is open.
    drop(input);
    let output = nc
        .wait_with_output()
        .expect("nc ends when the server closes");
    String::from_utf8_lossy(&output.stdout).replace("\r\n", "\n")
}

mod smoke {
    use super::*;

    #[test]
    fn a_job_put_on_one_node_is_reserved_on_another_and_gone_on_the_third() {
        let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
        assert_eq!(
            netcat(cluster.address(1), "put 0 0 60 5\nhello\nquit\n"),
            "INSERTED 1\n"
        );
        let replies = netcat(
            cluster.address(2),
            "reserve-with-timeout 5\ndelete 1\nquit\n",
        );
        assert_eq!(replies, "RESERVED 1 5\nhello\nDELETED\n");
        assert_eq!(
            netcat(cluster.address(0), "peek 1\nquit\n"),
            "NOT_FOUND\n",
            "the delete is visible immediately"
        );
    }
}

/// A node also tightens the permissions of an existing data directory, which an older version or a
/// copy may have left readable.
#[test]
fn no_other_user_of_the_machine_can_read_jobs() {
    let mut cluster = Cluster::builder().start().expect("a cluster");
    let dir = cluster.data_dir().join("node-0");
    netcat(cluster.address(0), "put 0 0 60 6\nsecret\nquit\n");
    assert_eq!(accessible_to_others(&dir), [] as [PathBuf; 0]);

    fs::write(dir.join("FORMAT.new"), "").expect("a file that a crash could have left");
    // The node may rename a file while chmod runs.
    wait_until("chmod to reach every file", || {
        let chmod = Command::new("chmod")
            .args(["-R", "a+rX"])
            .arg(&dir)
            .status();
        let status = chmod.expect("chmod");
        status.success().then_some(()).ok_or(status)
    });
    assert_ne!(accessible_to_others(&dir), [] as [PathBuf; 0]);
    cluster.kill_all_and_restart().expect("the same cluster");
    assert_eq!(accessible_to_others(&dir), [] as [PathBuf; 0]);
}

/// Returns the files and directories under `path` that grant any permission to the group or to
/// others.
fn accessible_to_others(path: &Path) -> Vec<PathBuf> {
    // RocksDB may remove a file during the walk.
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return Vec::new();
    };
    let mut accessible = Vec::new();
    if metadata.permissions().mode() & 0o077 != 0 {
        accessible.push(path.to_owned());
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        accessible.extend(accessible_to_others(&entry.path()));
    }
    accessible
}

/// See design 4.5.
#[test]
fn an_idle_cluster_writes_nothing() {
    let cluster = Cluster::builder().nodes(3).start().expect("a cluster");
    // A blocked reserve must not cause further writes either.
    let tube = TubeName::parse(b"quiet").expect("a valid name");
    let mut worker = Client::for_tube(cluster.address(1), &tube).expect("a client");
    worker.send(&Request::Reserve).expect("sent");
    let write_counters = || -> Vec<String> {
        let is_write_counter = |line: &&str| {
            let counters = [
                "trellis_log_entries_total",
                "trellis_state_written_bytes_total",
            ];
            counters.iter().any(|counter| line.starts_with(counter))
        };
        (0..3)
            .flat_map(|node| {
                let metrics = get(cluster.admin_address(node), "/metrics").expect("metrics");
                metrics
                    .lines()
                    .filter(is_write_counter)
                    .map(str::to_owned)
                    .collect::<Vec<_>>()
            })
            .collect()
    };
    let settled = wait_until("two seconds without a write", || {
        let before = write_counters();
        thread::sleep(Duration::from_secs(2));
        let after = write_counters();
        if before == after {
            Ok(after)
        } else {
            Err((before, after))
        }
    });
    thread::sleep(Duration::from_secs(3));
    assert_eq!(write_counters(), settled);
    assert_eq!(settled.len(), 6, "{settled:?}");
}

/// A node with a known name and an empty disk gets a new ID (design 12.4).
#[test]
fn a_node_that_lost_its_data_directory_rejoins_as_a_new_member() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .auto_restart()
        .start()
        .expect("a cluster");
    let victim = Roles::discover(&cluster).followers[0];
    let survivor = Roles::discover(&cluster).leader;
    let tube = TubeName::parse(b"kept").expect("a valid name");
    let mut client = Client::for_tube(cluster.address(survivor), &tube).expect("a client");
    let jobs: Vec<_> = (0..100)
        .map(|n| client.put(&n.to_string(), 0).expect("a put"))
        .collect();
    let before = member(&cluster, survivor, victim);

    // Delete the node's data before killing it. `trellis local` restarts a node three seconds after
    // it exits, which could race with the deletion.
    let pid = cluster.pid(victim).expect("a process");
    cluster.freeze(victim).expect("the node was running");
    fs::remove_dir_all(cluster.data_dir().join(format!("node-{victim}")))
        .expect("the directory is removed");
    kill_process(pid, Signal::KILL).expect("the node was frozen");
    let after = wait_until("a new voter with the old name", || {
        let current = member(&cluster, survivor, victim);
        let is_new = current["node"] != before["node"]
            && current["voter"] == true
            && current["present"] == true;
        if is_new { Ok(current) } else { Err(current) }
    });
    println!("{} became {}", before["node"], after["node"]);

    let digests = wait_until("equal digests", || {
        let current: Vec<_> = (0..3)
            .map(|node| {
                status(cluster.admin_address(node))
                    .map(|value| value["digest"].clone())
                    .ok()
            })
            .collect();
        let equal = current
            .iter()
            .all(|value| value.is_some() && *value == current[0]);
        if equal { Ok(current) } else { Err(current) }
    });
    println!("{digests:?}");
    let mut client = Client::for_tube(cluster.address(victim), &tube).expect("it serves again");
    for job in jobs {
        let found = client.reserve(5).expect("a reserve").map(|value| value.0);
        assert_eq!(found, Some(job));
        client
            .expect_reply(&Request::Delete(job), &Reply::Deleted)
            .expect("a delete");
    }
}

/// Returns the entry for node `subject` in the member list that node `observer` reports.
fn member(cluster: &Cluster, observer: u16, subject: u16) -> Value {
    let status = status(cluster.admin_address(observer)).expect("the node is running");
    let name = Value::from(format!("trellis-{subject}"));
    let members = status["members"].as_array().cloned().unwrap_or_default();
    members
        .into_iter()
        .find(|entry| entry["name"] == name)
        .unwrap_or_default()
}
