//! One draw of `tests/run memory`, which overloads nodes under a real memory limit.

use std::process::{Command, Stdio};

use trellis_testkit::{process::trellis_binary, repository_path};

/// One node of 256 MiB with a slow disk, and 150 producers of 512 KiB jobs.
const SEED: &str = "1";

#[test]
fn an_overloaded_node_answers_its_clients_within_its_memory() {
    let status = Command::new("python3")
        .arg("-B")
        .arg(repository_path("tests/memory/check.py"))
        .arg(trellis_binary().expect("the binary was built"))
        .arg(SEED)
        .stdin(Stdio::null())
        .status()
        .expect("python3 runs");
    assert!(status.success(), "the draw is not clean; see its output");
}
