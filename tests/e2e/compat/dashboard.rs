//! Runs the dashboard's browser tests, `tests/dashboard/suite.js`, against three real nodes.

use std::process::{Command, Stdio};

use trellis_testkit::{
    process::{Cluster, Timers},
    repository_path,
};

#[test]
fn the_browser_suite_passes() {
    // Allow webhook URLs on loopback.
    let settings = [("TRELLIS_PUSH_ALLOW", "127.0.0.0/8")];
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .settings(&settings)
        .start();
    let cluster = cluster.expect("a cluster");
    let join_nodes = |describe: &dyn Fn(u16) -> String| {
        let all: Vec<String> = (0..cluster.nodes()).map(describe).collect();
        all.join(" ")
    };
    let pid = |node| cluster.pid(node).expect("a process").as_raw_nonzero();
    let output = Command::new("sh")
        .arg(repository_path("tests/dashboard/run.sh"))
        .arg("suite.js")
        .env(
            "API",
            join_nodes(&|node| cluster.api_address(node).to_string()),
        )
        .env("PIDS", join_nodes(&|node| pid(node).to_string()))
        .env("BEANSTALKD", cluster.address(1).to_string())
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
