//! The SQS protocol with boto3 and Celery. The Python suite in `tests/sqs` starts its own clusters.

use std::process::{Command, Stdio};

use trellis_testkit::{process::trellis_binary, repository_path};

/// Some tests are repeated with the roles of two shards or nodes exchanged. Only `tests/run sqs`
/// runs those repetitions.
#[test]
fn the_python_suite_passes_over_json() {
    let selection = "not (from-1-to-0 or hide_no_message[follower] or are_not_missing[1])";
    run_suite("json", &["-k", selection]);
}

/// The protocols differ only in their encoding, so only `tests/run sqs` repeats the other files
/// over this one.
#[test]
fn queues_and_messages_work_over_the_query_protocol() {
    let files = ["test_query.py", "test_queues.py", "test_messages.py"];
    run_suite("query", &files);
}

fn run_suite(protocol: &str, pytest_args: &[&str]) {
    // The suite's output is not captured here, so that it is shown even if the test runner kills a
    // hung suite.
    let status = Command::new("sh")
        .arg(repository_path("tests/sqs/run.sh"))
        .arg(trellis_binary().expect("the binary was built"))
        .arg("--verbose")
        .args(pytest_args)
        .env("SQS_PROTOCOL", protocol)
        .stdin(Stdio::null())
        .status()
        .expect("sh runs");
    assert!(status.success(), "tests/sqs/run.sh failed: {status}");
}
