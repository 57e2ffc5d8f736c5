//! Runs a test in a network namespace that has only loopback, because an AWS SDK must reach nothing
//! else.

use std::{env, fs, process::Command, thread};

use rustix::process::geteuid;
use trellis_testkit::process::temporary_dir;

/// Set for the re-executed test: the file that it creates when it has passed.
const DONE_FILE: &str = "TRELLIS_ISOLATED_TEST_DONE";

/// Executes the calling test again in a new namespace, where it runs `body`.
pub(super) fn isolated(body: impl FnOnce()) {
    if let Some(done) = env::var_os(DONE_FILE) {
        body();
        return fs::write(done, "").expect("a file");
    }
    let directory = temporary_dir().expect("a directory");
    let done = directory.path().join("done");
    let mut command = Command::new("unshare");
    // In a user namespace, root could not read a checkout that belongs to another user.
    if !geteuid().is_root() {
        command.arg("--map-root-user");
    }
    let status = command
        .args([
            "--net",
            "sh",
            "-c",
            r#"ip link set lo up && exec "$@""#,
            "sh",
        ])
        .arg(env::current_exe().expect("the test binary"))
        .args(["--exact", "--nocapture"])
        .arg(thread::current().name().expect("the name of the test"))
        .env(DONE_FILE, &done)
        .status()
        .expect("unshare runs");
    assert!(status.success(), "the test failed; see the output above");
    assert!(done.exists(), "the filter did not match this test's name");
}
