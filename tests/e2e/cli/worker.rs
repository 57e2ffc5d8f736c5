//! `trellis worker` and the processes that it starts.

use std::fs;

use serde_json::json;
use trellis_testkit::wait_until;

use super::{Shell, failover::Mock};

fn shell_with_a_message() -> Shell {
    let shell = Shell::new();
    shell.ok("queues create q --max-retries 0 --exhausted bury");
    shell.ok("queues send q 1");
    shell
}

fn wait_for_line(shell: &Shell, file: &str) -> String {
    wait_until(file, || match fs::read_to_string(shell.path(file)) {
        Ok(text) if text.ends_with('\n') => Ok(text.trim().to_owned()),
        other => Err(other),
    })
}

#[test]
fn commands_and_their_children_end_with_a_killed_worker() {
    let shell = shell_with_a_message();
    let worker =
        shell.spawn("worker --queue q --time-limit 0 --exec 'sleep 600 & echo $! > child; wait'");
    let child = wait_for_line(&shell, "child");
    let state = || fs::read_to_string(format!("/proc/{child}/stat"));
    assert!(state().is_ok());
    drop(worker);
    wait_until("the child process to exit", || match state() {
        Ok(state) if !state.contains(") Z") => Err(state),
        _ => Ok(()),
    });
}

#[test]
fn a_command_can_clean_up_after_its_time_limit() {
    let shell = shell_with_a_message();
    // The outer shell exits on SIGTERM while the inner one is still cleaning up.
    let script = "trap 'sleep 0.3; echo done > cleaned; exit' TERM; sleep 600 & wait";
    fs::write(shell.path("job.sh"), script).expect("a file");
    let _worker = shell.spawn("worker --queue q --time-limit 2s --exec 'sh job.sh; true'");
    wait_for_line(&shell, "cleaned");
    wait_until("the failure", || {
        let dead = shell.get("q/dead-letters");
        (dead["messages"][0]["error"] == "timed out after 2 s")
            .then_some(())
            .ok_or(dead)
    });
}

#[test]
fn a_worker_repeats_every_kind_of_request_after_a_proxy_error() {
    let shell = shell_with_a_message();
    let pulled = shell
        .api()
        .expect_ok("POST", "/queues/q/pull", json!({}))
        .to_string();
    let mut is_down = false;
    let proxy = Mock::start(move |_| {
        // Every other request fails, starting with the worker's initial check of the queue.
        is_down = !is_down;
        if is_down {
            (502, "<h1>no backend</h1>".to_owned())
        } else {
            (200, pulled.clone())
        }
    });
    let _worker = shell.spawn(&format!(
        "worker --queue q --exec true --api {}",
        proxy.address
    ));
    wait_until("the retries", || {
        let requests = proxy.requests.lock().expect("no panic");
        let kinds = requests
            .iter()
            .take(7)
            .map(|line| line.split(['/', '?', ' ']).nth(5));
        let kinds: Vec<_> = kinds
            .map(|kind| kind.unwrap_or_default().to_owned())
            .collect();
        (kinds == ["HTTP", "pull", "settle", "settle", "pull", "pull", "settle"])
            .then_some(())
            .ok_or(kinds)
    });
}
