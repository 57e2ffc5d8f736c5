//! The SQS protocol with boto3 and Celery. The Python suite in `tests/sqs` starts its own clusters.

use std::process::{Command, Stdio};

use trellis_testkit::{process::trellis_binary, repository_path};

#[test]
fn the_python_suite_passes_over_json() {
    run_suite("json");
}

#[test]
fn the_python_suite_passes_over_the_query_protocol() {
    run_suite("query");
}

fn run_suite(protocol: &str) {
    // The suite's output is not captured here, so that it is shown even if the test runner kills a
    // hung suite.
    let status = Command::new("sh")
        .arg(repository_path("tests/sqs/run.sh"))
        .arg(trellis_binary().expect("the binary was built"))
        .arg("--verbose")
        .env("SQS_PROTOCOL", protocol)
        .stdin(Stdio::null())
        .status()
        .expect("sh runs");
    assert!(status.success(), "tests/sqs/run.sh failed: {status}");
}
