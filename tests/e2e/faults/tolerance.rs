//! A few draws of `tests/run tolerance`, which compares the assessment with injected faults.

use std::process::{Command, Stdio};

use trellis_testkit::{process::trellis_binary, repository_path};

/// Three idle nodes each: without a fault, with a follower that is out of disk, with a certificate
/// that lacks its address, and with a drained follower. The script's `--list` describes the draw of
/// a seed.
const SEEDS: [&str; 4] = ["83", "90", "71", "55"];

#[test]
fn a_stop_is_allowed_only_if_service_continues() {
    let status = Command::new("python3")
        .arg("-B")
        .arg(repository_path("tests/tolerance/check.py"))
        .arg(trellis_binary().expect("the binary was built"))
        .args(SEEDS)
        .stdin(Stdio::null())
        .status()
        .expect("python3 runs");
    assert!(status.success(), "a draw is not clean; see its output");
}
