//! Tests that a node stops with the process that started it.

use std::{
    fs::{self, Permissions},
    net::TcpStream,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use trellis_testkit::{
    poll_until,
    process::{free_base_port, trellis_binary},
};

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[test]
fn a_node_that_switched_user_stops_with_its_parent() {
    assert!(geteuid().is_root(), "only root can switch to another user");
    // `TMPDIR` may be inaccessible to the other user.
    let dir = tempfile::tempdir_in("/tmp").expect("a directory");
    fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).expect("our directory");
    let (data_dir, port) = (dir.path().join("data"), free_base_port().expect("a port"));
    let mut parent = Command::new("sh")
        .args(["-c", r#""$@" -u nobody --die-with-parent $$ & read line"#])
        .arg("sh")
        .arg(trellis_binary().expect("the binary was built"))
        .args(["serve", "--listen", &format!("127.0.0.1:{port}")])
        .args(["--peer-listen", &format!("127.0.0.1:{}", port + 1)])
        .args(["--admin-listen", &format!("127.0.0.1:{}", port + 2)])
        .arg("--data-dir")
        .arg(&data_dir)
        .stdin(Stdio::piped())
        .spawn()
        .expect("the shell runs");
    // The node writes this file after it has switched user.
    let read_pid = || {
        let text = fs::read_to_string(data_dir.join("pid")).ok()?;
        Pid::from_raw(text.trim().parse().ok()?)
    };
    let pid = poll_until(TIMEOUT, POLL_INTERVAL, || read_pid().ok_or("no pid file"));
    // `wait` closes the shell's stdin, which makes the shell exit.
    parent.wait().expect("the shell exits");
    let pid = pid.expect("the node started");
    let is_refused = || TcpStream::connect(("127.0.0.1", port)).err().ok_or(());
    if poll_until(TIMEOUT, POLL_INTERVAL, is_refused).is_err() {
        kill_process(pid, Signal::KILL).expect("the node is running");
        panic!("the node outlived its parent");
    }
}
