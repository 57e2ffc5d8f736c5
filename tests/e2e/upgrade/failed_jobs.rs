//! Failed jobs on a node that runs this build, before and after its feature level rises.

use std::process::Command;

use serde_json::{Value, json};
use trellis_testkit::{
    Release,
    process::{Nodes, trellis_binary},
    user::{User, text, user_at},
    wait_until,
};

use super::mixed_groups::api_address;

/// These take more than the MiB from which a refusal names them.
const JOBS: u64 = 12;
const BODY_BYTES: usize = 100_000;

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn is_upgraded_without_losing_a_failed_job_to_a_period_or_a_low_disk() {
        check_upgrade(Release::V0_9);
    }
}

fn check_upgrade(release: Release) {
    let mut node = Nodes::prepare(1, &release.binary());
    let address = api_address(&node);
    node.launch(0).variables = vec![("TRELLIS_API_LISTEN".into(), address.to_string())];
    node.start_all();
    node.stop(0);
    node.launch(0).binary = trellis_binary().expect("a binary");
    node.start_all();

    let api = user_at(address);
    let get = |path: &str| api.expect_ok("GET", path, Value::Null);
    let period =
        |queue: &str| get(&format!("/queues/{queue}"))["settings"]["failed_history_s"].take();
    assert!(run(&node, "tubes convert mail"));
    api.expect_ok("POST", "/queues/by-worker/convert", Value::Null);
    assert!(!run(
        &node,
        "queues set mail --failed-history unlimited --yes"
    ));
    assert_eq!([period("mail"), period("by-worker")], [604_800; 2]);
    for number in 0..=JOBS {
        fail_job(api, number);
    }
    assert!(run(&node, "queues retry mail 1"));
    assert_eq!(get("/queues/mail")["failed_jobs"], JOBS);

    // The smaller threshold applies, and no disk is entirely free.
    node.stop(0);
    node.launch(0).variables.extend([
        ("TRELLIS_DISK_LOW_BYTES".into(), (1_u64 << 60).to_string()),
        ("TRELLIS_DISK_LOW_PERCENT".into(), "90".into()),
    ]);
    node.start_all();
    wait_until("a refusal that names the failed jobs", || {
        let (_, refusal) = api.request("POST", "/queues/mail/messages", &json!({"body": 1}));
        let status = user_at(node.admin_address(0)).expect_ok("GET", "/status", Value::Null);
        let reasons = [text(&refusal["detail"]), text(&status["puts_refused_for"])];
        let are_named = reasons
            .iter()
            .all(|reason| reason.contains("failed jobs take"));
        are_named.then_some(()).ok_or(reasons)
    });
    assert!(run(&node, "upgrade finish"));
    assert!(run(&node, "tubes convert later"));
    assert!(run(&node, "queues set mail --failed-history unlimited"));
    assert_eq!(
        [period("mail"), period("later")],
        [Value::Null, Value::Null]
    );
    assert_eq!(get("/queues/mail")["failed_jobs"], JOBS);
    assert!(run(&node, "queues delete mail --yes"));
}

fn fail_job(api: User<'_>, number: u64) {
    let body =
        json!({"displayName": "Pay", "uuid": number.to_string(), "x": "x".repeat(BODY_BYTES)});
    api.expect_ok("POST", "/queues/mail/messages", json!({ "body": body }));
    let job = api.expect_ok("POST", "/queues/mail/pull", json!({}))["messages"][0].take();
    api.expect_ok(
        "POST",
        "/queues/mail/settle",
        json!({"ack": [job["lease_id"]]}),
    );
    let report = format!("/queues/mail/messages/{}/report", text(&job["id"]));
    api.expect_ok("POST", &report, json!({"error": "declined"}));
}

/// Returns whether the command of this build succeeds.
fn run(node: &Nodes, line: &str) -> bool {
    let mut command = Command::new(trellis_binary().expect("a binary"));
    command
        .args(line.split(' '))
        .env("TRELLIS_API", api_address(node).to_string())
        .env("TRELLIS_ADDR", node.admin_address(0).to_string());
    command.status().expect("a process").success()
}
