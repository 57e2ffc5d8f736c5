//! A backup's failed jobs survive a restore, and do not keep the previous release from using it.

use std::{path::Path, process::Command};

use serde_json::json;
use trellis_testkit::{
    Release,
    process::{Nodes, clean_command, temporary_dir, trellis_binary},
    user::{text, user_at},
};

use super::mixed_groups::{api_address, upgrade};

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

/// Prepares a node that runs `program` and has an HTTP API.
fn prepare_node(program: &Path) -> Nodes {
    let mut nodes = Nodes::prepare(1, program);
    let api = api_address(&nodes);
    nodes.launch(0).variables = vec![
        ("TRELLIS_API_LISTEN".into(), api.to_string()),
        ("TRELLIS_API_AUTH".into(), "remote".into()),
    ];
    nodes
}

/// Upgrades a node from `program` to the current build, without finishing the upgrade, and saves it
/// with `program`. Of its three jobs in `mail`, one is ready, one has failed, and one has failed
/// and was dismissed.
fn save(program: &Path, file: &Path) {
    let mut nodes = prepare_node(program);
    nodes.start_all();
    upgrade(&mut nodes);
    let client = user_at(api_address(&nodes));
    let settings = json!({"history_s": 3_600, "max_retries": null});
    client.expect_ok("PUT", "/queues/mail", settings);
    let post = |path: &str, body| client.expect_ok("POST", &format!("/queues/mail/{path}"), body);
    let ids = ["failed", "dismissed"].map(|uuid| {
        post(
            "messages",
            json!({"body": {"displayName": "Pay", "uuid": uuid}}),
        );
        let pulled = post("pull", json!({}));
        let message = &pulled["messages"][0];
        post("settle", json!({"ack": [message["lease_id"]]}));
        let id = text(&message["id"]);
        post(
            &format!("messages/{id}/report"),
            json!({"error": "declined"}),
        );
        id
    });
    post("failed-jobs/dismiss", json!({"ids": [ids[1]]}));
    post("messages", json!({"body": {"uuid": "ready"}}));
    let admin = nodes.admin_address(0).to_string();
    succeed(
        clean_command(program)
            .args(["backup", "save", "--addr", &admin])
            .arg(file),
    );
}

/// Restores `file` with `program`, retries the failed jobs, and returns the `uuid` of each job in
/// `mail`.
fn restore_and_retry(program: &Path, file: &Path) -> Vec<String> {
    succeed(clean_command(program).args(["backup", "verify"]).arg(file));
    let mut nodes = prepare_node(program);
    let api = api_address(&nodes);
    let launch = nodes.launch(0);
    let peers = launch.peers.to_string();
    succeed(
        clean_command(program)
            .args(["restore", "--name", &launch.name, "--peer-listen", &peers])
            .arg("--data-dir")
            .arg(&launch.data_dir)
            .arg(file),
    );
    nodes.start_all();
    nodes.wait_until_ready();
    let client = user_at(api);
    client.expect_ok(
        "POST",
        "/queues/mail/failed-jobs/retry",
        json!({"all": true}),
    );
    let listed = client.expect_ok("GET", "/queues/mail/messages", json!(null));
    let messages = listed["messages"].as_array().expect("messages").iter();
    messages
        .map(|message| text(&message["body"]["uuid"]))
        .collect()
}

mod release_01071ffd {
    use super::*;

    #[test]
    fn saves_failed_jobs_that_only_the_current_build_restores() {
        let directory = temporary_dir().expect("a directory");
        let file = directory.path().join("jobs.trellis");
        let previous = Release::V0_8.binary();
        save(&previous, &file);
        assert_eq!(restore_and_retry(&previous, &file), ["ready"]);
        let current = trellis_binary().expect("the binary was built");
        assert_eq!(restore_and_retry(&current, &file), ["ready", "failed"]);
    }
}
