//! The SQS protocol with boto3 and Celery. The Python suite in `tests/sqs` starts its own clusters.

use std::process::{Command, Stdio};

use trellis_testkit::{process::trellis_binary, repository_path};

#[test]
fn the_python_suite_passes_over_json() {
    run_suite("json", &[]);
}

/// These files send every action. The others test what happens after a request has been decoded,
/// so only `make sqs-check` repeats them over this protocol.
#[test]
fn every_action_works_over_the_query_protocol() {
    let files = [
        "test_query.py",
        "test_queues.py",
        "test_messages.py",
        "test_fifo.py",
        "test_moves.py",
    ];
    run_suite("query", &files);
}

fn run_suite(protocol: &str, files: &[&str]) {
    // The suite's output is not captured here, so that it is shown even if the test runner kills a
    // hung suite.
    let status = Command::new("sh")
        .arg(repository_path("tests/sqs/run.sh"))
        .arg(trellis_binary().expect("the binary was built"))
        .arg("--verbose")
        .args(files)
        .env("SQS_PROTOCOL", protocol)
        .stdin(Stdio::null())
        .status()
        .expect("sh runs");
    assert!(status.success(), "tests/sqs/run.sh failed: {status}");
}
