//! Runs the dashboard's browser tests in `tests/dashboard` against real nodes.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use trellis_testkit::{
    admin::http_request,
    process::{Cluster, Timers},
    repository_path,
};

/// Allows webhook URLs on loopback.
const LOCAL_WEBHOOKS: [(&str, &str); 1] = [("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];

#[test]
fn the_browser_suite_passes() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .settings(&LOCAL_WEBHOOKS)
        .start();
    run_in_browser("suite.js", &cluster.expect("a cluster"));
}

#[test]
fn every_write_does_what_was_confirmed_once() {
    let cluster = Cluster::builder().settings(&LOCAL_WEBHOOKS).start();
    run_in_browser("writes.js", &cluster.expect("a node"));
}

#[test]
fn confirmations_forms_and_open_pages_are_exact() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .settings(&LOCAL_WEBHOOKS)
        .start();
    run_in_browser("edges.js", &cluster.expect("a cluster"));
}

#[test]
fn the_pages_are_truthful_while_a_shard_fails() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .groups(2)
        .nodes(3)
        .settings(&[("TRELLIS_API_AUTH", "remote")])
        .start()
        .expect("two shards");
    let rule = r#"{"pattern":"shop-far*","groups":[1]}"#;
    let timeout = Duration::from_secs(30);
    let placed = http_request(
        cluster.admin_address(0),
        "POST",
        "/v1/routing",
        rule,
        timeout,
    );
    let placed = placed.expect("a response");
    assert_eq!(placed.status, 200, "{}", placed.body);
    run_in_browser("outages.js", &cluster);
}

fn run_in_browser(program: &str, cluster: &Cluster) {
    let join_nodes = |describe: &dyn Fn(u16) -> String| {
        let all: Vec<String> = (0..cluster.nodes()).map(describe).collect();
        all.join(" ")
    };
    let pid = |node| cluster.pid(node).expect("a process").as_raw_nonzero();
    let output = Command::new("sh")
        .arg(repository_path("tests/dashboard/run.sh"))
        .arg(program)
        .env(
            "API",
            join_nodes(&|node| cluster.api_address(node).to_string()),
        )
        .env("PIDS", join_nodes(&|node| pid(node).to_string()))
        .env(
            "BEANSTALKD",
            cluster.address(cluster.nodes() / 2).to_string(),
        )
        .stdin(Stdio::null())
        .output()
        .expect("sh runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{stdout}\n{errors}\n{}",
        cluster.log()
    );
    println!("{stdout}");
}
