//! Short runs of three disk scenarios. `tests/run disks` runs all scenarios with more rounds.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use trellis_testkit::process::trellis_binary;

/// Runs a scenario in a child process, and fails with that process's output unless it passes.
fn assert_passes(scenario: &str, rounds: u32) {
    let program = Path::new(env!("CARGO_BIN_EXE_trellis-chaos"));
    let output = Command::new(program)
        .args(["disks", scenario, "--rounds", &rounds.to_string()])
        .arg("--binary")
        .arg(trellis_binary().expect("a trellis binary"))
        .stdin(Stdio::null())
        .output()
        .expect("the scenario runner starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    assert!(
        output.status.success(),
        "{stdout}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn a_power_cut_of_all_nodes_loses_no_acknowledged_job() {
    assert_passes("power-cut", 2);
}

/// The error must be the last line of the node's log, and the node must work again after a restart.
#[test]
fn a_failed_sync_stops_the_node_with_one_error_line_and_exit_code_74() {
    assert_passes("sync-error", 1);
}

#[test]
fn a_damaged_log_of_one_node_loses_no_job_while_another_lags() {
    assert_passes("damaged-files", 1);
}
